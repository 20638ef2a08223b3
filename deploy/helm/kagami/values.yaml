# docs/how-to/run-in-containers.md explains how to install this chart.

# Required. An image built by `make image`, as REPOSITORY:TAG.
image: ""
imagePullSecrets: []

# Number of nodes, at least 3. The ID of a node is the index of its pod.
replicas: 3

# Required. Each key of this Secret becomes an environment variable. It must have KAGAMI_CLUSTER_PASSWORD
# and KAGAMI_ADMIN_PASSWORD. Put other secret settings here too, such as KAGAMI_SECRETS_KEY.
secretName: ""

tls:
  # If false, all traffic is unencrypted, including passwords.
  enabled: true
  # Secret for the Kafka listener and the admin server. Its tls-combined.pem holds the key and the certificate chain.
  serverSecretName: ""
  # Secret for mutual TLS between nodes, with tls.crt, tls.key and ca.crt. Use a CA that signs nothing else.
  clusterSecretName: ""

auth:
  # Clients authenticate with SCRAM-SHA-512 and need ACLs. The user "admin" is a super user.
  # If false, every client that can connect is an administrator.
  enabled: true
  # Secret whose key "password" is admin's initial password, without commas or quotes. If empty, the chart generates one.
  # Set it if you deploy with "helm template", as Argo CD does, which would generate another password every time.
  secretName: ""

networkPolicy:
  # Only the nodes can reach the ports between nodes. Outgoing connections are not restricted.
  enabled: true
  # Who can reach the Kafka port, as the "from" list of an ingress rule. The default is the release's namespace.
  # Add every application that must connect after a failover.
  clients:
    - podSelector: {}
  # Who can reach the admin server, such as Prometheus.
  monitoring:
    - podSelector: {}
  # Additional ingress rules, for example for a handback's guest.port.
  extraIngress: []

# Node settings, which override those of the chart. The Kafka listener is named CLIENTS.
# They are stored in a ConfigMap, so do not put passwords here.
# For advertised.listeners and broker.rack, which differ between pods, use extraEnv.
config: {}

# Mirrors by name, as in docs/how-to/declare-mirrors.md. The nodes apply a change without a restart.
mirrors: {}
# Secrets that the mirrors refer to. Each is mounted at /etc/kagami/secrets/NAME, and may be created later.
mirrorSecrets: []

# Additional environment variables. A value can refer to $(POD_NAME) and $(KAGAMI_NODE_ID).
extraEnv: []

storage:
  size: 100Gi
  # Empty selects the default storage class.
  className: ""

resources:
  requests: {cpu: "1", memory: 4Gi}
  # A node sizes its heap and buffers from the memory limit.
  limits: {memory: 4Gi}

spread:
  # DoNotSchedule enforces an even spread. ScheduleAnyway only prefers it.
  # With DoNotSchedule, every Kubernetes node needs the corresponding topology label.
  zones: ScheduleAnyway
  hosts: DoNotSchedule

# RollingUpdate, or OnDelete to restart each pod yourself.
updateStrategy: RollingUpdate
# Time for which a restarted pod must have been caught up before a rolling update continues.
minReadySeconds: 30

clusterDomain: cluster.local
podAnnotations: {}
nodeSelector: {}
tolerations: []
