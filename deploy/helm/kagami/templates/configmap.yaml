apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kagami.name" . }}
  labels: {{ include "kagami.labels" . }}
data:
  node.properties: |
    {{- include "kagami.properties" . | trim | nindent 4 }}
  mirrors.yaml: |
    {{- toYaml (dict "mirrors" (.Values.mirrors | default dict)) | nindent 4 }}
