{{- $name := include "kagami.name" . }}
{{- $peers := list }}
{{- range $id := until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%d@%s-%d.%s:7094" $id $name $id (include "kagami.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{ include "kagami.labels" . }}
data:
  # A new node connects to the others by itself, so they need not restart when cluster.peers changes.
  node.properties: |
    cluster.peers={{ join "," $peers }}
    {{- include "kagami.properties" . | trim | nindent 4 }}
  operator.properties: |
    security.protocol=SSL
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/kagami/cluster-tls/ca.crt
    {{- if or .Values.auth.enabled (hasKey .Values.config "authorizer.class.name") }}
    ssl.keystore.type=PEM
    ssl.keystore.location=/etc/kagami/cluster-tls/tls-combined.pem
    {{- end }}
  mirrors.yaml: |
    {{- toYaml (dict "mirrors" (.Values.mirrors | default dict)) | nindent 4 }}
