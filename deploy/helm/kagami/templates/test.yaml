# "helm test" waits until all nodes are live and have caught up, and then logs in to the Kafka server.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "kagami.name" . }}-test
  labels: {{ include "kagami.jobLabels" . }}
  annotations: {helm.sh/hook: test}
spec:
  {{- include "kagami.podSettings" . | nindent 2 }}
  restartPolicy: Never
  initContainers:
    - name: nodes
      image: {{ include "kagami.image" . }}
      args: [cluster, wait, --timeout=4m]
      env:
        - {name: KAGAMI_ADMIN, value: "{{ include "kagami.name" . }}-0.{{ include "kagami.domain" . }}:9644"}
        - {name: KAGAMI_ADMIN_USER, value: {{ include "kagami.adminUser" . | quote }}}
        - name: KAGAMI_ADMIN_PASSWORD
          valueFrom:
            secretKeyRef: {name: {{ include "kagami.secret" . }}, key: KAGAMI_ADMIN_PASSWORD}
        {{- if .Values.tls.enabled }}
        - {name: KAGAMI_ADMIN_CA, value: /etc/kagami/server-tls/tls-combined.pem}
      volumeMounts:
        - {name: server-tls, mountPath: /etc/kagami/server-tls, readOnly: true}
        {{- end }}
      resources: &resources {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 128Mi}}
      securityContext: {{ toJson .Values.securityContext }}
  containers:
    - name: kafka
      image: {{ include "kagami.image" . }}
      args: [topic, list, "--bootstrap-server={{ include "kagami.operatorBootstrap" . }}", --command-config=/etc/kagami/config/operator.properties]
      resources: *resources
      securityContext: {{ toJson .Values.securityContext }}
      volumeMounts:
        {{- include "kagami.operatorMounts" . | nindent 8 }}
  volumes:
    {{- include "kagami.operatorVolumes" . | nindent 4 }}
    {{- if .Values.tls.enabled }}
    - name: server-tls
      secret: {secretName: {{ include "kagami.serverSecret" . | quote }}, defaultMode: 288}
    {{- end }}
