{{- $name := include "kagami.name" . }}
{{- $pod := include "kagami.pod" . }}
{{- $replicas := int .Values.replicas }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size := (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- if ne (dig "metadata" "annotations" "kagami/storage-size" $size .) $.Values.storage.size }}
{{- fail (printf "Kubernetes cannot change storage.size from %s in place; see \"Grow the volumes\" in docs/how-to/kubernetes.md" $size) }}
{{- end }}
{{- /* Kubernetes would stop all surplus pods at once, and would not hold back an update for them. */}}
{{- if and (lt $replicas (int .spec.replicas)) (not $.Values.rebuild.nodes) }}
{{- if gt (sub (max .spec.replicas .status.replicas) $replicas) 1 }}
{{- fail "lower replicas by one at a time; see \"Scale\" in docs/how-to/kubernetes.md" }}
{{- else if ne (dig "metadata" "annotations" "checksum/pod" "" .) (sha256sum $pod) }}
{{- fail "this upgrade would restart a pod while it removes another; lower replicas in an upgrade of its own" }}
{{- else if and (eq $.Values.updateStrategy "RollingUpdate") (ne (dig "status" "currentRevision" "" .) (dig "status" "updateRevision" "" .)) }}
{{- fail "a rolling update is in progress; lower replicas once it has finished" }}
{{- end }}
{{- range $id := until $replicas }}
{{- $ready := false }}
{{- $existing := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $id) }}
{{- range dig "status" "conditions" list $existing }}{{ $ready = or $ready (and (eq .type "Ready") (eq .status "True")) }}{{ end }}
{{- if or (not $ready) (dig "metadata" "deletionTimestamp" "" $existing) }}
{{- fail (printf "pod %s-%d is not ready; lower replicas once all pods that remain are" $name $id) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "kagami.labels" . }}
  annotations:
    checksum/pod: {{ sha256sum $pod | quote }}
    # Kubernetes rewrites the size below, for example from 1024Gi to 1Ti.
    kagami/storage-size: {{ quote .Values.storage.size }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ ternary $replicas 0 (empty .Values.rebuild.nodes) }}
  # No node becomes ready alone, so Kubernetes must start all pods at once.
  podManagementPolicy: Parallel
  updateStrategy: {type: {{ .Values.updateStrategy }}}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{ include "kagami.selector" . }}
  template:
    {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
