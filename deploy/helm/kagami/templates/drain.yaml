{{- $name := include "kagami.name" . }}
{{- $installed := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if and (lt (int .Values.replicas) (int $installed)) (not .Values.rebuild.nodes) }}
# An upgrade removes the last pod only once no partition and no journal stream depends on it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-drain
  labels: {{ include "kagami.labels" . }}
  annotations: {helm.sh/hook: pre-upgrade, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ include "kagami.jobLabels" . }}
    spec:
      {{- include "kagami.podSettings" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: drain
          image: {{ include "kagami.image" . }}
          args: [cluster, drain, "{{ .Values.replicas }}", "--bootstrap-server={{ include "kagami.operatorBootstrap" . }}", --command-config=/etc/kagami/config/operator.properties]
          resources: {requests: {cpu: 50m, memory: 256Mi}, limits: {memory: 256Mi}}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts:
            {{- include "kagami.operatorMounts" . | nindent 12 }}
      volumes:
        {{- include "kagami.operatorVolumes" . | nindent 8 }}
{{- end }}
