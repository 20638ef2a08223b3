# docs/how-to/kubernetes.md explains how to install and operate this chart.

# Required. An image built by `make image`, as REPOSITORY:TAG.
image: ""
imagePullSecrets: []

# Number of nodes, at least 3. The ID of a node is the index of its pod. Lower it by one at a time.
replicas: 3

# Required. Each key of this Secret becomes an environment variable. It must have KAGAMI_CLUSTER_PASSWORD
# and KAGAMI_ADMIN_PASSWORD. Put other secret settings here too, such as KAGAMI_SECRETS_KEY.
secretName: ""

tls:
  # If false, the traffic of clients and of the admin server is unencrypted, including passwords.
  # The nodes use mutual TLS among themselves in either case.
  enabled: true
  # Secret for the Kafka listeners and the admin server. Its tls-combined.pem holds the key and the certificate chain.
  # The PodMonitor also needs its ca.crt. It is required unless cert-manager issues the certificate.
  serverSecretName: ""
  # Secret for mutual TLS between nodes, with tls-combined.pem and ca.crt. The certificate must be valid for
  # NAME-nodes.NAMESPACE.svc.cluster.local and the names below it. Its CA must sign nothing else, because
  # every certificate from it makes its holder an administrator. If this is empty, cert-manager or the chart creates one.
  # Without cert-manager, set it if you deploy with "helm template", which would create another one every time.
  clusterSecretName: ""
  certManager:
    # cert-manager issues the certificates for which no Secret is named above.
    enabled: false
    # Issuer of the server certificate, such as {kind: ClusterIssuer, name: corporate}. The default is a new, self-signed CA.
    issuerRef: {}
    # Further names for the server certificate.
    dnsNames: []

auth:
  # Clients authenticate with SCRAM-SHA-512 and need ACLs. The users "admin" and "kagami-pod" are super users,
  # besides those in config. The second name is reserved for the commands that run in the pods.
  # If false, every client that can connect is an administrator.
  enabled: true
  # Secret whose key "password" is admin's initial password, without commas or quotes. If empty, the chart generates one.
  # Set it if you deploy with "helm template", as Argo CD does, which would generate another password every time.
  secretName: ""

external:
  # Gives each pod a Service of its own, with the listener EXTERNAL on port 9099 and with the guestPorts.
  enabled: false
  # LoadBalancer, or ClusterIP for addresses that survive a restart of the pod.
  type: LoadBalancer
  # A pod advertises POD.DOMAIN, which must resolve to its Service. If this is empty, it advertises the Service's own name.
  domain: ""
  # Annotations for these Services, such as those that make a load balancer internal.
  annotations: {}

# The ports in guest.port and guest.client.listeners, for a target or a return.
guestPorts: [9095, 9096, 9097, 9098]

networkPolicy:
  # Only the nodes can reach the ports between nodes. Outgoing connections are not restricted.
  enabled: true
  # Who can reach the Kafka ports, as the "from" list of an ingress rule. The default is the release's namespace.
  # Add every application that must connect after a failover.
  clients:
    - podSelector: {}
  # Who can reach the guestPorts: the brokers of a target, and its clients.
  guest:
    - podSelector: {}
  # Who can reach the admin server, such as Prometheus.
  monitoring:
    - podSelector: {}
  # Additional ingress rules.
  extraIngress: []

# These need the Prometheus Operator.
monitoring:
  podMonitor: false
  # A PrometheusRule with Kagami's alerts.
  alerts: false
  # The labels by which your Prometheus selects both, such as {release: kube-prometheus-stack}.
  labels: {}

# Node settings, which override those of the chart. The listener for applications is named CLIENTS.
# They are stored in a ConfigMap, so do not put passwords here. For broker.rack, which differs between pods, use extraEnv.
config: {}

# Mirrors by name, as in docs/how-to/declare-mirrors.md. The nodes apply a change without a restart.
mirrors: {}
# Secrets that the mirrors refer to. Each is mounted at /etc/kagami/secrets/NAME, and may be created later.
mirrorSecrets: []

# Runs "kagami drill" as a CronJob, with a temporary volume. The test runs in the same container, so it can read a
# certificate that makes it an administrator of the standby.
drill:
  # A cron schedule, such as "0 3 * * 0". If this is empty, there is no CronJob.
  schedule: ""
  # The test. It finds the copy in $KAGAMI_BOOTSTRAP_SERVER, with SASL_PLAINTEXT, or with PLAINTEXT if auth.enabled is false.
  command: []
  # An image that has the test, and kagami in its PATH. The default is the nodes' image.
  image: ""
  # Options of "kagami drill", such as [--topics, "orders.*", --since, 1h].
  options: []
  # Secret for the test, such as its login. It is mounted at /etc/kagami/drill.
  secretName: ""
  # The volume must hold one replica of the topics. The default is storage.size.
  storageSize: ""
  # The default is the nodes' resources.
  resources: {}

storage:
  # Raising this takes further steps, which the guide describes.
  size: 100Gi
  # Empty selects the default storage class.
  className: ""

# Stops all nodes and runs "kagami cluster rebuild" as a Job.
rebuild:
  # The IDs of the nodes whose volumes have survived.
  nodes: []
  # If true, the result replaces the data directory on the first of those volumes. Otherwise the Job only prints the plan.
  execute: false

resources:
  requests: {cpu: "1", memory: 4Gi}
  # A node sizes its heap and buffers from the memory limit.
  limits: {memory: 4Gi}

spread:
  # DoNotSchedule enforces an even spread, and needs a zone label on every host. ScheduleAnyway only prefers it.
  zones: ScheduleAnyway
  # DoNotSchedule gives each pod a host of its own. ScheduleAnyway is only for trials, because one host can then lose all data.
  hosts: DoNotSchedule

# RollingUpdate, or OnDelete to restart each pod yourself.
updateStrategy: RollingUpdate
# Time for which a restarted pod must have been ready before a rolling update continues.
minReadySeconds: 5

clusterDomain: cluster.local
# An existing ServiceAccount, for example one with an IAM role for MSK. The nodes do not use the Kubernetes API.
serviceAccountName: ""
priorityClassName: ""
# Labels for all objects except the volume claims, and further ones for the nodes' pods.
commonLabels: {}
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
# The rule for spread.hosts is added to this.
affinity: {}
# Additional environment variables, which replace the chart's of the same name. A value can refer to $(POD_NAME) and $(KAGAMI_NODE_ID).
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
# If the platform assigns user IDs, as OpenShift does, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
