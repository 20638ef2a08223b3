# Partitions and journal streams have three replicas, so even a larger cluster can spare only one node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kagami.name" . }}
  labels: {{ include "kagami.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "kagami.labels" . }}
