{{/* A StatefulSet's name is limited to 52 characters, and so is that of the drill's CronJob with its suffix. */}}
{{- define "kagami.name" -}}
{{ contains "kagami" .Release.Name | ternary .Release.Name (printf "%s-kagami" .Release.Name) | trunc 46 | trimSuffix "-" }}
{{- end }}

{{/* The DNS domain of the release's Services. */}}
{{- define "kagami.services" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "kagami.domain" -}}
{{ include "kagami.name" . }}-nodes.{{ include "kagami.services" . }}
{{- end }}

{{/* The DNS domain of the Services of single pods. */}}
{{- define "kagami.externalDomain" -}}
{{ .Values.external.domain | default (include "kagami.services" .) }}
{{- end }}

{{/* The labels that select the nodes' pods. */}}
{{- define "kagami.selector" -}}
{{ dict "app.kubernetes.io/name" "kagami" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}

{{/* The labels that select the other pods of the release: the drill, the drain, the rebuild and the test. */}}
{{- define "kagami.jobSelector" -}}
{{ dict "app.kubernetes.io/name" "kagami-job" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}

{{- define "kagami.labels" -}}
{{ merge (include "kagami.selector" . | fromJson) .Values.commonLabels | toJson }}
{{- end }}

{{- define "kagami.jobLabels" -}}
{{ merge (include "kagami.jobSelector" . | fromJson) .Values.commonLabels | toJson }}
{{- end }}

{{- define "kagami.image" -}}
{{ required "set image to an image built by make image" .Values.image | quote }}
{{- end }}

{{- define "kagami.secret" -}}
{{ required "set secretName to a Secret with KAGAMI_CLUSTER_PASSWORD and KAGAMI_ADMIN_PASSWORD" .Values.secretName | quote }}
{{- end }}

{{- define "kagami.authSecret" -}}
{{ .Values.auth.secretName | default (printf "%s-superuser" (include "kagami.name" .)) }}
{{- end }}

{{- define "kagami.clusterSecret" -}}
{{ .Values.tls.clusterSecretName | default (printf "%s-cluster-tls" (include "kagami.name" .)) }}
{{- end }}

{{- define "kagami.serverSecret" -}}
{{- if .Values.tls.certManager.enabled -}}
{{ .Values.tls.serverSecretName | default (printf "%s-server-tls" (include "kagami.name" .)) }}
{{- else -}}
{{ required "set tls.serverSecretName or tls.certManager.enabled, or tls.enabled=false on a trusted network" .Values.tls.serverSecretName }}
{{- end }}
{{- end }}

{{- define "kagami.adminUser" -}}
{{ get .Values.config "kagami.admin.user" | default "admin" }}
{{- end }}

{{/* The security protocol of the listeners for applications. */}}
{{- define "kagami.protocol" -}}
{{ ternary "SASL_" "" .Values.auth.enabled }}{{ ternary "SSL" "PLAINTEXT" .Values.tls.enabled }}
{{- end }}

{{/* The address of the listener OPERATORS on any pod. */}}
{{- define "kagami.operatorBootstrap" -}}
{{ include "kagami.domain" . }}:9093
{{- end }}

{{- define "kagami.rebuildJob" -}}
{{ include "kagami.name" . | trunc 36 }}-{{ ternary "rebuild" "plan" .Values.rebuild.execute }}-{{ join "-" .Values.rebuild.nodes }}
{{- end }}

{{/* The fields that all pods of the release share. */}}
{{- define "kagami.podSettings" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- end }}

{{/* The volumes with which a command connects to the listener OPERATORS. The mode 288 is 0440. */}}
{{- define "kagami.operatorVolumes" -}}
- name: config
  configMap: {name: {{ include "kagami.name" . }}}
- name: cluster-tls
  secret: {secretName: {{ include "kagami.clusterSecret" . | quote }}, defaultMode: 288}
{{- end }}

{{- define "kagami.operatorMounts" -}}
- {name: config, mountPath: /etc/kagami/config, readOnly: true}
- {name: cluster-tls, mountPath: /etc/kagami/cluster-tls, readOnly: true}
{{- end }}

{{/*
The settings that all nodes share, as a properties file. A change restarts the pods, so nothing here depends on replicas.

The listener OPERATORS is for the commands that run in the release's own pods. It admits the nodes' certificate as a super user,
and so needs no password that could be changed or lost.
*/}}
{{- define "kagami.properties" -}}
{{- $protocol := include "kagami.protocol" . }}
{{- $settings := dict
  "log.dirs" "/var/lib/kagami/data"
  "listeners" (print "CLIENTS://0.0.0.0:9094,OPERATORS://0.0.0.0:9093" (ternary ",EXTERNAL://0.0.0.0:9099" "" .Values.external.enabled))
  "listener.security.protocol.map" (printf "CLIENTS:%s,OPERATORS:SSL,EXTERNAL:%s" $protocol $protocol)
  "listener.name.operators.ssl.keystore.type" "PEM"
  "listener.name.operators.ssl.keystore.location" "/etc/kagami/cluster-tls/tls-combined.pem"
  "listener.name.operators.ssl.truststore.type" "PEM"
  "listener.name.operators.ssl.truststore.location" "/etc/kagami/cluster-tls/ca.crt"
  "listener.name.operators.ssl.client.auth" (ternary "required" "requested" .Values.auth.enabled)
  "listener.name.operators.ssl.principal.mapping.rules" "RULE:^.*$/kagami-pod/"
  "cluster.listen" "0.0.0.0:7094"
  "cluster.replication.listen" "0.0.0.0:7095"
  "cluster.user" "kagami"
  "cluster.tls.certificate.file" "/etc/kagami/cluster-tls/tls-combined.pem"
  "cluster.tls.key.file" "/etc/kagami/cluster-tls/tls-combined.pem"
  "cluster.tls.ca.file" "/etc/kagami/cluster-tls/ca.crt"
  "kagami.dns.cache.ms" "35000"
  "kagami.admin.listen" "0.0.0.0:9644"
  "kagami.mirrors.file" "/etc/kagami/config/mirrors.yaml"
  "kagami.log.format" "json" }}
{{- if .Values.tls.enabled }}
{{- $settings = merge $settings (dict
  "ssl.keystore.type" "PEM"
  "ssl.keystore.location" "/etc/kagami/server-tls/tls-combined.pem"
  "kagami.admin.security.protocol" "SSL") }}
{{- else }}
{{- $settings = set $settings "kagami.admin.allow.clear" "true" }}
{{- end }}
{{- if .Values.auth.enabled }}
{{- $settings = merge $settings (dict
  "sasl.enabled.mechanisms" "SCRAM-SHA-512"
  "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer") }}
{{- end }}
{{- $settings = mergeOverwrite $settings .Values.config }}
{{- if get $settings "authorizer.class.name" }}
{{- $settings = set $settings "super.users" (list (get $settings "super.users") (ternary "User:admin" "" .Values.auth.enabled) "User:kagami-pod" | compact | join ";") }}
{{- end }}
{{- range $key, $value := $settings }}
{{- /* Helm would print a large number as 6.048e+08, and toJson does not. */}}
{{ $key }}={{ kindIs "string" $value | ternary (toString $value) (toJson $value) | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}
{{- end }}
