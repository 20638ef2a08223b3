{{- with .Values.rebuild.nodes }}
{{- $name := include "kagami.name" $ }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-rebuild{{ if not $.Values.rebuild.to }}-plan{{ end }}
  labels: {{ include "kagami.labels" $ }}
spec:
  template:
    metadata:
      labels: {{ include "kagami.jobLabels" $ }}
    spec:
      {{- include "kagami.podSettings" $ | nindent 6 }}
      # The command refuses a directory whose node is still stopping.
      restartPolicy: OnFailure
      containers:
        - name: rebuild
          image: {{ include "kagami.image" $ }}
          args:
            - cluster
            - rebuild
            {{- range . }}
            - --from=/mnt/node-{{ . }}/{{ $.Values.storage.directory }}
            {{- end }}
            {{- if $.Values.rebuild.to }}
            - --to=/mnt/node-{{ first . }}/{{ $.Values.rebuild.to }}
            - --execute
            {{- end }}
          resources: {{ toJson $.Values.resources }}
          securityContext: {{ toJson $.Values.securityContext }}
          volumeMounts:
            {{- range . }}
            - {name: node-{{ . }}, mountPath: /mnt/node-{{ . }}}
            {{- end }}
      volumes:
        {{- range . }}
        - name: node-{{ . }}
          persistentVolumeClaim: {claimName: data-{{ $name }}-{{ . }}}
        {{- end }}
{{- end }}
