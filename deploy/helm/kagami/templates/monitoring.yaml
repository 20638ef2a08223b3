{{- $name := include "kagami.name" . }}
{{- $labels := merge (deepCopy .Values.monitoring.labels) (include "kagami.labels" . | fromJson) | toJson }}
{{- if .Values.monitoring.podMonitor }}
---
# A PodMonitor reads even the user name from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-monitor
  labels: {{ include "kagami.labels" . }}
data:
  user: {{ include "kagami.adminUser" . | b64enc | quote }}
---
# The job is named after the PodMonitor, so it contains "kagami", as the alerts expect.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{ include "kagami.selector" . }}
  podMetricsEndpoints:
    - port: admin
      basicAuth:
        username: {name: {{ $name }}-monitor, key: user}
        password: {name: {{ include "kagami.secret" . }}, key: KAGAMI_ADMIN_PASSWORD}
      # A pod's address changes with each restart, and would start new time series.
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ include "kagami.services" . }}
        ca:
          secret: {name: {{ include "kagami.serverSecret" . | quote }}, key: ca.crt}
      {{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
