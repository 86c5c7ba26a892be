# `helm` refuses values that aren't in this file; values.schema.json has their types.

# The image that `Dockerfile` makes, in a registry that your cluster reaches.
image: orbweb:0.6.0
# "" = what Kubernetes does by default.
imagePullPolicy: ""
# Such as: [{ name: registry }]
imagePullSecrets: []

# The number of nodes. With fewer than 3, one node is alone while the other one restarts.
replicas: 3

# A Secret with ORBWEB_SECRET, ORBWEB_TOKEN_HMAC_SECRET and ORBWEB_API_KEYS. It isn't made here, so that no
# secret stands in a file of values.
secret: orbweb

# The configuration file of the nodes, without secrets.
config: |
  [token]
  private_prefix = "$"       # clients need a subscription token for channels such as $orders
  [namespaces.chat]          # for channels such as chat:lobby
  history_size = 100
  history_ttl = "5m"
  recovery = true
  presence = true
  allow_subscribe = true
  allow_publish = true

# Further variables of the nodes, such as: [{ name: ORBWEB_LOG_LEVEL, value: debug }]
extraEnv: []
# And from Secrets or ConfigMaps, such as: [{ secretRef: { name: more } }]
extraEnvFrom: []

# Where the pods have only IPv6 addresses: "[::]".
listenIp: 0.0.0.0

# A port of its own for the server API, `/admin`, health checks and metrics, such as 9000; 0 = that of the clients.
adminPort: 0

# Ports for application processes, which the nodes open and the Service offers; 0 = closed.
ports:
  # Such as 6379. It needs ORBWEB_REDIS_PASSWORD in the Secret, or `redis.api_keys` in `config`.
  redis: 0
  # Workerman's Channel and GlobalData, such as 2206 and 2207. They need `workerman.listen_anywhere` in `config`.
  channel: 0
  globalData: 0
  # The clients of GatewayWorker, such as 8282.
  gatewayWorker: 0
  # The `registerAddress` of its workers. It is open only with `gatewayWorker`.
  register: 1236
# Further ports that the Service offers, such as those of `gatewayworker.listeners`: [{ name: devices, port: 7273 }]
extraPorts: []

# With `partition = "majority"` in `config`: how many pods must run before a new cluster serves. Keep it equal to `replicas`.
bootstrapExpect: 3

# Keeps what the nodes hold while all of them are down. Without it, everything is in their memory alone.
storage:
  enabled: false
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
  # "" = that of the release if it is created, else the default one.
  name: ""
  annotations: {}

# Lets clients in from outside, by the Ingress controller that your cluster has.
ingress:
  enabled: false
  # "" = the cluster's default.
  className: ""
  host: chat.example.org
  # The Secret with the certificate.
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
