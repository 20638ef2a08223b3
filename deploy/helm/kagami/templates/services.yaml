# Gives each pod a DNS name. A node becomes ready only after it has reached its peers, so the names must resolve before that.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kagami.name" . }}-nodes
  labels: {{ include "kagami.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "kagami.selector" . }}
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
  selector: {{ include "kagami.selector" . }}
  ports:
    - {name: kafka, port: 9094}
    - {name: admin, port: 9644}
{{- if .Values.external.enabled }}
{{- range $id := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "kagami.name" $) $id }}
{{- $annotations := deepCopy $.Values.external.annotations }}
{{- with $.Values.external.domain }}
{{- $annotations = merge $annotations (dict "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $pod .)) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  labels: {{ include "kagami.labels" $ }}
  annotations: {{ toJson $annotations }}
spec:
  type: {{ $.Values.external.type }}
  {{- if eq $.Values.external.type "LoadBalancer" }}
  # This keeps the client's address, which the NetworkPolicy and ACLs for hosts need.
  externalTrafficPolicy: Local
  {{- end }}
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: {{ $pod }}}
  ports:
    - {name: kafka, port: 9099}
    {{- range $.Values.guestPorts }}
    - {name: guest-{{ . }}, port: {{ . }}}
    {{- end }}
{{- end }}
{{- end }}
