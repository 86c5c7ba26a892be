# `helm` refuses values that aren't in this file; values.schema.json has their types.

# The image that `Dockerfile` makes. One string works too, such as registry.example.org/orbweb:0.8.0
image:
  repository: orbweb
  # "" = the version of the chart.
  tag: ""
  # "" = what Kubernetes does by default.
  pullPolicy: ""
# Such as: [{ name: registry }]
imagePullSecrets: []

# Replace the chart's name, or the whole name of the objects: see docs/reference/chart.md#names. They can't change later.
nameOverride: ""
fullnameOverride: ""

# The number of nodes. With fewer than 3, one node is alone while the other one restarts.
replicas: 3

# A Secret with ORBWEB_SECRET, ORBWEB_TOKEN_HMAC_SECRET and ORBWEB_API_KEYS. It isn't made here, so that no
# secret stands in a file of values.
secret: orbweb

# The configuration file of the nodes, without secrets. This one grants nothing: tokens and your backend decide.
config: |
  [token]
  private_prefix = "$"       # clients need a subscription token for channels such as $orders
  [namespaces.chat]          # for channels such as chat:lobby
  history_size = 100
  history_ttl = "5m"
  recovery = true
  presence = true

# Further variables of the nodes, such as: [{ name: ORBWEB_LOG_LEVEL, value: debug }]
extraEnv: []
# And from Secrets or ConfigMaps, such as: [{ secretRef: { name: more } }]
extraEnvFrom: []

# Where the pods have only IPv6 addresses: "[::]".
listenIp: 0.0.0.0

# A port of its own for the server API, `/admin`, health checks and metrics, such as 9000.
# 0 = that of the clients, or 9000 if an external Service exposes that.
adminPort: 0

# Ports for application processes, which the nodes open and the Service offers; 0 = closed.
ports:
  # Such as 6379. It needs ORBWEB_REDIS_PASSWORD in the Secret, or `redis.api_keys` in `config`.
  redis: 0
  # Workerman's Channel and GlobalData, such as 2206 and 2207. They need `workerman.listen_anywhere` in `config`.
  channel: 0
  globalData: 0
  # The clients of GatewayWorker, such as 8282. It needs ORBWEB_GATEWAYWORKER_SECRET in the Secret: the workers' `secretKey`.
  gatewayWorker: 0
  # The `registerAddress` of its workers. It is open only with `gatewayWorker`.
  register: 1236
# Further ports that the Service offers, such as those of `gatewayworker.listeners`: [{ name: devices, port: 7273 }]
extraPorts: []

# How many pods must run before a new cluster serves values; 0 = all `replicas`.
bootstrapExpect: 0

# A volume for each node, which keeps its data while all pods are gone. Without it, the data is in an emptyDir, which ends
# with its pod. An upgrade keeps what is installed: see docs/reference/chart.md#persistent-volumes.
storage:
  enabled: true
  size: 10Gi
  # "" = the cluster's default.
  className: ""

# Further volumes of the pods, and where they are mounted, such as a Secret with certificates.
volumes: []
volumeMounts: []

# Without a limit of CPU, because a node that is held up is taken for dead. Of the memory, a node uses up to
# three quarters for its work.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 1Gi }

# Longer than `drain_timeout` (30 s), in which a node that stops hands over what it owns.
terminationGracePeriodSeconds: 90

# The timing of the probes. A node that starts reads its whole `data_dir` first, and a restart costs its replicas.
startupProbe: { periodSeconds: 2, failureThreshold: 900 }
readinessProbe: { periodSeconds: 2, failureThreshold: 2 }
livenessProbe: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }

# Of all pods, and of their containers. "" or `null` removes an entry.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

# Of all objects.
labels: {}
podLabels: {}
podAnnotations: {}

# On which machines the pods run.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# [] = in as many zones and on as many machines as possible.
topologySpreadConstraints: []
# The source of each node's `zone`. Data survives the loss of one zone.
# host: the name of its machine. label: the pod's label topology.kubernetes.io/zone. none: no zone is set.
zoneFrom: host

# Nodes don't need one, because they don't talk to Kubernetes.
serviceAccount:
  create: false
  # "" = that of the other objects if it is created, else the default one.
  name: ""
  annotations: {}

service:
  # LoadBalancer and NodePort add the Service NAME-external, which has only the ports in `expose`.
  type: ClusterIP
  # The port for clients.
  port: 8000
  # Of the external Service if there is one, else of the internal one.
  annotations: {}
  # The rest is for the external Service. The names of its ports, which may also be those of `extraPorts`.
  expose: [http, gatewayworker]
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []

# Lets clients in from outside, by the Ingress controller that your cluster has.
ingress:
  enabled: false
  # "" = the cluster's default.
  className: ""
  # It may be a wildcard, such as "*.example.org"; "" = any host.
  host: chat.example.org
  # The Secret with the certificate; "" = the controller's default one; false = no TLS.
  tls: chat-example-org-tls
  # The public paths: those of the Centrifuge protocol, and Pusher's WebSocket and HTTP API.
  paths: [/connection/, /emulation, /app/, /apps/]
  # For your controller: see docs/reference/chart.md.
  annotations: {}

# A CronJob that writes backups to a volume of its own.
backup:
  enabled: false
  schedule: "17 3 * * *"
  # The number of files to keep. Older ones are deleted after each complete backup.
  keep: 7
  # An existing PersistentVolumeClaim; "" = one is created with this size and class, and outlives the release.
  claimName: ""
  size: 10Gi
  className: ""
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  labels: {}
