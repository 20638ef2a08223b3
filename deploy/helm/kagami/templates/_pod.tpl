{{/* The affinity in the values, plus the rule that keeps the nodes on different hosts. */}}
{{- define "kagami.affinity" -}}
{{- $affinity := deepCopy .Values.affinity }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $kind := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "kagami.selector" . | fromJson)) }}
{{- if eq .Values.spread.hosts "ScheduleAnyway" }}
{{- $kind = "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $rule = dict "weight" 100 "podAffinityTerm" $rule }}
{{- end }}
{{- set $affinity "podAntiAffinity" (set $anti $kind (append (get $anti $kind | default list) $rule)) | toJson }}
{{- end }}

{{/* The environment of a node, and of the commands that "kubectl exec" runs beside it. */}}
{{- define "kagami.env" -}}
{{- $host := printf "$(POD_NAME).%s" (include "kagami.domain" .) -}}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
- name: KAGAMI_NODE_ID
  valueFrom:
    fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
# This is empty unless Kubernetes copies the zone label from the host to the pod.
- name: KAGAMI_BROKER_RACK
  valueFrom:
    fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
- {name: KAGAMI_CLUSTER_ADVERTISED_LISTEN, value: "{{ $host }}:7094"}
- {name: KAGAMI_CLUSTER_REPLICATION_ADVERTISED_LISTEN, value: "{{ $host }}:7095"}
- name: KAGAMI_ADVERTISED_LISTENERS
  value: CLIENTS://{{ $host }}:9094,OPERATORS://{{ $host }}:9093
    {{- if .Values.external.enabled }},EXTERNAL://$(POD_NAME).{{ include "kagami.externalDomain" . }}:9099{{ end }}
{{- if .Values.auth.enabled }}
- name: SUPERUSER_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "kagami.authSecret" . | quote }}, key: password}
- {name: KAGAMI_BOOTSTRAP_SCRAM, value: "SCRAM-SHA-512=[name=admin,password=$(SUPERUSER_PASSWORD)]"}
{{- end }}
# The second address is for a pod whose own node has not joined the cluster yet.
- {name: KAGAMI_BOOTSTRAP_SERVER, value: "{{ $host }}:9093,{{ include "kagami.operatorBootstrap" . }}"}
- {name: KAGAMI_COMMAND_CONFIG, value: /etc/kagami/config/operator.properties}
- {name: KAGAMI_ADMIN, value: "{{ $host }}:9644"}
- {name: KAGAMI_ADMIN_USER, value: {{ include "kagami.adminUser" . | quote }}}
{{- if .Values.tls.enabled }}
- {name: KAGAMI_ADMIN_CA, value: /etc/kagami/server-tls/tls-combined.pem}
{{- end }}
{{- end }}

{{/* The template of the nodes' pods. */}}
{{- define "kagami.pod" -}}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled -}}
metadata:
  labels: {{ merge (include "kagami.labels" . | fromJson) .Values.podLabels | toJson }}
  annotations: {{ merge (dict "checksum/config" (include "kagami.properties" . | sha256sum)) .Values.podAnnotations | toJson }}
spec:
  {{- include "kagami.podSettings" . | nindent 2 }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  terminationGracePeriodSeconds: 60
  affinity: {{ include "kagami.affinity" . }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ .Values.spread.zones }}
      labelSelector:
        matchLabels: {{ include "kagami.selector" . }}
  containers:
    - name: kagami
      image: {{ include "kagami.image" . }}
      args: [server, --config, /etc/kagami/config/node.properties]
      envFrom:
        - secretRef: {name: {{ include "kagami.secret" . }}}
      env:
        {{- $replaced := list }}
        {{- range .Values.extraEnv }}{{ $replaced = append $replaced .name }}{{ end }}
        {{- range include "kagami.env" . | fromYamlArray }}
        {{- if not (has .name $replaced) }}
        - {{ toJson . }}
        {{- end }}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      ports:
        - {name: kafka, containerPort: 9094}
        - {name: operators, containerPort: 9093}
        {{- if .Values.external.enabled }}
        - {name: external, containerPort: 9099}
        {{- end }}
        - {name: admin, containerPort: 9644}
        - {name: cluster, containerPort: 7094}
        - {name: replication, containerPort: 7095}
      # The admin port opens only after the node has joined a quorum and recovered its logs. A restart
      # would not speed that up, so the startup probe allows a day.
      startupProbe:
        httpGet: {path: /healthz, port: admin, scheme: {{ $scheme }}}
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: 17280
      livenessProbe:
        httpGet: {path: /healthz, port: admin, scheme: {{ $scheme }}}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
        periodSeconds: 5
        timeoutSeconds: 5
      resources: {{ toJson .Values.resources }}
      securityContext: {{ toJson .Values.securityContext }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/kagami}
        {{- include "kagami.operatorMounts" . | nindent 8 }}
        {{- if .Values.tls.enabled }}
        - {name: server-tls, mountPath: /etc/kagami/server-tls, readOnly: true}
        {{- end }}
        {{- range $index, $secret := .Values.mirrorSecrets }}
        - {name: mirror-secret-{{ $index }}, mountPath: "/etc/kagami/secrets/{{ $secret }}", readOnly: true}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    {{- include "kagami.operatorVolumes" . | nindent 4 }}
    {{- if .Values.tls.enabled }}
    - name: server-tls
      secret: {secretName: {{ include "kagami.serverSecret" . | quote }}, defaultMode: 288}
    {{- end }}
    {{- range $index, $secret := .Values.mirrorSecrets }}
    # The Secret is optional, because a node must start whatever is wrong with a mirror.
    - name: mirror-secret-{{ $index }}
      secret: {secretName: {{ quote $secret }}, optional: true, defaultMode: 288}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
