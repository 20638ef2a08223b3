{{/* A StatefulSet's name is limited to 52 characters. */}}
{{- define "kagami.name" -}}
{{ contains "kagami" .Release.Name | ternary .Release.Name (printf "%s-kagami" .Release.Name) | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "kagami.domain" -}}
{{ include "kagami.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kagami.labels" -}}
{app.kubernetes.io/name: kagami, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{- define "kagami.authSecret" -}}
{{ .Values.auth.secretName | default (printf "%s-superuser" (include "kagami.name" .)) }}
{{- end }}

{{/* The security protocol of the Kafka listener. */}}
{{- define "kagami.protocol" -}}
{{ ternary "SASL_" "" .Values.auth.enabled }}{{ ternary "SSL" "PLAINTEXT" .Values.tls.enabled }}
{{- end }}

{{/* The settings that all nodes share, as a properties file. */}}
{{- define "kagami.properties" -}}
{{- $peers := list }}
{{- range $id := until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%d@%s-%d.%s:7094" $id (include "kagami.name" $) $id (include "kagami.domain" $)) }}
{{- end }}
{{- $settings := dict
  "log.dirs" "/var/lib/kagami/data"
  "listeners" "CLIENTS://0.0.0.0:9094"
  "listener.security.protocol.map" (printf "CLIENTS:%s" (include "kagami.protocol" .))
  "cluster.peers" (join "," $peers)
  "cluster.listen" "0.0.0.0:7094"
  "cluster.replication.listen" "0.0.0.0:7095"
  "cluster.user" "kagami"
  "kagami.admin.listen" "0.0.0.0:9644"
  "kagami.admin.user" "admin"
  "kagami.mirrors.file" "/etc/kagami/config/mirrors.yaml"
  "kagami.log.format" "json" }}
{{- $security := dict "cluster.allow.clear" "true" "kagami.admin.allow.clear" "true" }}
{{- if .Values.tls.enabled }}
{{- $security = dict
  "ssl.keystore.type" "PEM"
  "ssl.keystore.location" "/etc/kagami/server-tls/tls-combined.pem"
  "kagami.admin.security.protocol" "SSL"
  "cluster.tls.certificate.file" "/etc/kagami/cluster-tls/tls.crt"
  "cluster.tls.key.file" "/etc/kagami/cluster-tls/tls.key"
  "cluster.tls.ca.file" "/etc/kagami/cluster-tls/ca.crt" }}
{{- end }}
{{- if .Values.auth.enabled }}
{{- $security = merge $security (dict
  "sasl.enabled.mechanisms" "SCRAM-SHA-512"
  "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
  "super.users" "User:admin") }}
{{- end }}
{{- range $key, $value := mergeOverwrite $settings $security .Values.config }}
{{- /* Helm would print a large number as 6.048e+08, and toJson does not. */}}
{{ $key }}={{ kindIs "string" $value | ternary (toString $value) (toJson $value) | replace "\\" "\\\\" | replace "\n" "\\n" }}
{{- end }}
{{- end }}
