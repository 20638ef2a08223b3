{{- if .Values.drill.schedule }}
{{- $login := or .Values.auth.enabled (hasKey .Values.config "authorizer.class.name") }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "kagami.name" . }}-drill
  labels: {{ include "kagami.labels" . }}
spec:
  schedule: {{ quote .Values.drill.schedule }}
  concurrencyPolicy: Forbid
  # A pod keeps its volume until its Job is deleted.
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: {{ include "kagami.jobLabels" . }}
        spec:
          {{- include "kagami.podSettings" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: drill
              image: {{ .Values.drill.image | default .Values.image | quote }}
              command: [kagami, drill]
              # The connection is not in the environment, which the test inherits.
              args:
                - --bootstrap-server={{ include "kagami.operatorBootstrap" . }}
                - --command-config=/etc/kagami/config/operator.properties
                - --listen={{ if $login }}SASL_{{ end }}PLAINTEXT://127.0.0.1:9094
                - --report=/dev/stdout
                {{- range .Values.drill.options }}
                - {{ quote . }}
                {{- end }}
                - --
                {{- range .Values.drill.command }}
                - {{ quote . }}
                {{- else }}
                {{- fail "set drill.command to the test that the drill runs" }}
                {{- end }}
              resources: {{ .Values.drill.resources | default .Values.resources | toJson }}
              securityContext: {{ toJson .Values.securityContext }}
              volumeMounts:
                - {name: copy, mountPath: /tmp}
                {{- include "kagami.operatorMounts" . | nindent 16 }}
                {{- if .Values.drill.secretName }}
                - {name: test, mountPath: /etc/kagami/drill, readOnly: true}
                {{- end }}
          volumes:
            - name: copy
              ephemeral:
                volumeClaimTemplate:
                  spec:
                    accessModes: [ReadWriteOnce]
                    {{- with .Values.storage.className }}
                    storageClassName: {{ quote . }}
                    {{- end }}
                    resources:
                      requests: {storage: {{ .Values.drill.storageSize | default .Values.storage.size | quote }}}
            {{- include "kagami.operatorVolumes" . | nindent 12 }}
            {{- with .Values.drill.secretName }}
            - name: test
              secret: {secretName: {{ quote . }}, defaultMode: 288}
            {{- end }}
{{- end }}
