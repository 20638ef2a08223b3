{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kagami.name" . }}
  labels: {{ include "kagami.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "kagami.selector" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "kagami.selector" . }}
      ports: [{port: 7094}, {port: 7095}, {port: 9093}, {port: 9644}]
    - from:
        - podSelector:
            matchLabels: {{ include "kagami.jobSelector" . }}
      ports: [{port: 9093}, {port: 9644}]
    {{- /* A rule with an empty "from" would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports: [{port: 9094}{{ if $.Values.external.enabled }}, {port: 9099}{{ end }}]
    {{- end }}
    {{- if and .Values.networkPolicy.guest .Values.guestPorts }}
    - from: {{ toJson .Values.networkPolicy.guest }}
      ports:
        {{- range .Values.guestPorts }}
        - port: {{ . }}
        {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 9644}]
    {{- end }}
    {{- range .Values.networkPolicy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
