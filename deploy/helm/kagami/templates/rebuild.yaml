{{- with .Values.rebuild.nodes }}
{{- $name := include "kagami.name" $ }}
{{- if lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
{{- range . }}
{{- if not (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%v" $name .)) }}
{{- fail (printf "rebuild.nodes lists node %v, which has no volume claim" .) }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kagami.rebuildJob" $ }}
  labels: {{ include "kagami.labels" $ }}
spec:
  # The command refuses a directory whose node is still stopping.
  backoffLimit: 3
  template:
    metadata:
      labels: {{ include "kagami.jobLabels" $ }}
    spec:
      {{- include "kagami.podSettings" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: rebuild
          image: {{ include "kagami.image" $ }}
          args:
            - cluster
            - rebuild
            {{- range . }}
            - --from=/mnt/node-{{ . }}/data
            {{- end }}
            {{- if $.Values.rebuild.execute }}
            - --replace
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
