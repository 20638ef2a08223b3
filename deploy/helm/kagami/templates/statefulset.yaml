{{- $name := include "kagami.name" . }}
{{- $labels := include "kagami.labels" . }}
{{- $host := printf "$(POD_NAME).%s" (include "kagami.domain" .) }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # No node becomes ready alone, so Kubernetes must start all pods at once.
  podManagementPolicy: Parallel
  updateStrategy: {type: {{ .Values.updateStrategy }}}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations: {{ merge (dict "checksum/config" (include "kagami.properties" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.zones }}
          labelSelector:
            matchLabels: {{ $labels }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.hosts }}
          labelSelector:
            matchLabels: {{ $labels }}
      containers:
        - name: kagami
          image: {{ required "set image to an image built by make image" .Values.image | quote }}
          args: [server, --config, /etc/kagami/config/node.properties]
          envFrom:
            - secretRef:
                name: {{ required "set secretName to a Secret with KAGAMI_CLUSTER_PASSWORD and KAGAMI_ADMIN_PASSWORD" .Values.secretName | quote }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: KAGAMI_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - {name: KAGAMI_CLUSTER_ADVERTISED_LISTEN, value: "{{ $host }}:7094"}
            - {name: KAGAMI_CLUSTER_REPLICATION_ADVERTISED_LISTEN, value: "{{ $host }}:7095"}
            {{- if .Values.auth.enabled }}
            - name: SUPERUSER_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ include "kagami.authSecret" . | quote }}, key: password}
            - {name: KAGAMI_BOOTSTRAP_SCRAM, value: "SCRAM-SHA-512=[name=admin,password=$(SUPERUSER_PASSWORD)]"}
            {{- end }}
            {{- $custom := list }}
            {{- range .Values.extraEnv }}{{ $custom = append $custom .name }}{{ end }}
            {{- if not (has "KAGAMI_ADVERTISED_LISTENERS" $custom) }}
            - {name: KAGAMI_ADVERTISED_LISTENERS, value: "CLIENTS://{{ $host }}:9094"}
            {{- end }}
            {{- if not (has "KAGAMI_BROKER_RACK" $custom) }}
            # This is empty unless Kubernetes copies the zone label from the host to the pod.
            - name: KAGAMI_BROKER_RACK
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: kafka, containerPort: 9094}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kagami}
            - {name: config, mountPath: /etc/kagami/config, readOnly: true}
            {{- range $index, $secret := .Values.mirrorSecrets }}
            - {name: mirror-secret-{{ $index }}, mountPath: "/etc/kagami/secrets/{{ $secret }}", readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: server-tls, mountPath: /etc/kagami/server-tls, readOnly: true}
            - {name: cluster-tls, mountPath: /etc/kagami/cluster-tls, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        {{- range $index, $secret := .Values.mirrorSecrets }}
        # The Secret is optional, because a node must start whatever is wrong with a mirror.
        - name: mirror-secret-{{ $index }}
          secret: {secretName: {{ quote $secret }}, optional: true, defaultMode: 288}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: server-tls
          secret:
            secretName: {{ required "set tls.serverSecretName, or tls.enabled=false on a trusted network" .Values.tls.serverSecretName | quote }}
            defaultMode: 288 # 0440
        - name: cluster-tls
          secret:
            secretName: {{ required "set tls.clusterSecretName, or tls.enabled=false on a trusted network" .Values.tls.clusterSecretName | quote }}
            defaultMode: 288 # 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
