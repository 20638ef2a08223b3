{{- if and .Values.auth.enabled (not .Values.auth.secretName) }}
{{- $name := include "kagami.authSecret" . }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
# The nodes read this password only once, and store it on their volumes. So an upgrade must not replace it,
# and it must outlive the release, as the volumes do.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "kagami.labels" . }}
  annotations: {helm.sh/resource-policy: keep}
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $existing | quote }}
{{- end }}
