# Gives each pod a DNS name. A node becomes ready only after it has reached its peers, so the names must resolve before that.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kagami.name" . }}-nodes
  labels: {{ include "kagami.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "kagami.labels" . }}
  ports:
    - {name: kafka, port: 9094}
    - {name: cluster, port: 7094}
    - {name: replication, port: 7095}
---
# The bootstrap address for clients. A node that is copying replicas is not ready but serves clients, and in a degraded
# cluster no node may be ready. The name therefore resolves to all pods, and clients skip those that do not respond.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kagami.name" . }}
  labels: {{ include "kagami.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "kagami.labels" . }}
  ports:
    - {name: kafka, port: 9094}
    - {name: admin, port: 9644}
