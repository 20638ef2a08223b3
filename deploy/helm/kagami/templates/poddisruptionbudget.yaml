# Partitions and journal streams have three replicas, so even a larger cluster can spare only one node.
# A pod is ready, and so counts as available, only while its copies of both are complete and clients can find it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kagami.name" . }}
  labels: {{ include "kagami.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "kagami.selector" . }}
