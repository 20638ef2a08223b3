apiVersion: v2
name: kagami
description: A Kafka-compatible cluster that mirrors topics with identical offsets
version: 0.1.0
# The node ID comes from the pod index label, which Kubernetes sets from version 1.28.
kubeVersion: ">=1.28.0-0"
