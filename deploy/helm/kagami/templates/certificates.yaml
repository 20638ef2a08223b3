{{- $name := include "kagami.name" . }}
{{- $pods := printf "*.%s" (include "kagami.domain" .) }}
{{- $clusterNames := list $pods (include "kagami.domain" .) }}
{{- if .Values.tls.certManager.enabled }}
{{- /* The names of each certificate that cert-manager issues. */}}
{{- $wanted := dict }}
{{- if not .Values.tls.clusterSecretName }}
{{- $wanted = set $wanted "cluster" $clusterNames }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.serverSecretName) }}
{{- $names := concat (list $pods (printf "%s.%s" $name (include "kagami.services" .)) "localhost") .Values.tls.certManager.dnsNames }}
{{- range $id := until (ternary (int .Values.replicas) 0 .Values.external.enabled) }}
{{- $names = append $names (printf "%s-%d.%s" $name $id (include "kagami.externalDomain" $)) }}
{{- end }}
{{- $wanted = set $wanted "server" $names }}
{{- end }}
{{- range $use, $names := $wanted }}
{{- $issuer := ternary $.Values.tls.certManager.issuerRef dict (eq $use "server") }}
{{- if not $issuer }}
{{- $ca := printf "%s-%s-ca" $name $use }}
{{- $issuer = dict "name" $ca }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $ca }}-signer
  labels: {{ include "kagami.labels" $ }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $ca }}
  labels: {{ include "kagami.labels" $ }}
spec:
  secretName: {{ $ca }}
  isCA: true
  commonName: {{ $ca }}
  duration: 87600h
  # Whoever trusts the CA must also accept the certificates that it issues after its renewal.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: {{ $ca }}-signer}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $ca }}
  labels: {{ include "kagami.labels" $ }}
spec:
  ca: {secretName: {{ $ca }}}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $use }}-tls
  labels: {{ include "kagami.labels" $ }}
spec:
  secretName: {{ $name }}-{{ $use }}-tls
  commonName: {{ $name }}
  dnsNames: {{ toJson $names }}
  usages: [digital signature, key encipherment, server auth{{ if eq $use "cluster" }}, client auth{{ end }}]
  privateKey: {encoding: PKCS8}
  additionalOutputFormats: [{type: CombinedPEM}]
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- else if not .Values.tls.clusterSecretName }}
{{- $secret := include "kagami.clusterSecret" . }}
{{- $data := dig "data" dict (lookup "v1" "Secret" .Release.Namespace $secret) }}
{{- if not $data }}
{{- $ca := genCA (printf "%s-cluster-ca" $name) 3650 }}
{{- $node := genSignedCert $name nil $clusterNames 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls-combined.pem" (print $node.Key $node.Cert | b64enc) }}
{{- end }}
# The CA's key is not stored, so the CA signs nothing else. An upgrade keeps the certificate.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{ include "kagami.labels" . }}
data: {{ toJson $data }}
{{- end }}
