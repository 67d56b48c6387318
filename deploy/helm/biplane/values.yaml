# 1, 3 or 5. It cannot change once the volumes have data.
replicas: 3

# Built from deploy/Dockerfile.
image:
  repository: biplane
  tag: 0.8.0
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The chart makes up no secret: a node on an empty volume needs those of the first boot again.
auth:
  # A Secret with the keys root-username, root-password and, for 3 or 5 replicas, shared-secret.
  # Without it the chart makes one from the values below.
  existingSecret: ""
  rootUsername: iggy
  rootPassword: ""
  # At least 32 characters.
  sharedSecret: ""
  # A second secret that pods accept during a rotation; docs/kubernetes.md has the steps. In an
  # existing Secret its key is previous-shared-secret.
  previousSharedSecret: ""

# Encryption at rest. Choose it before the first message.
encryption:
  enabled: false
  # A Secret with the key encryption-key. Without it the chart makes one from `key`.
  existingSecret: ""
  # openssl rand -base64 32
  key: ""
  # Keys that only decrypt. An existing Secret has them as previous-encryption-keys: [KEY,KEY]
  previousKeys: []
  # Fingerprints of the keys that the nodes may start without. A key may leave previousKeys only if
  # its fingerprint is here. Clear the list once that change has reached all pods.
  retiredKeys: []

# Allows passwords and messages in clear text, for a private network or a service mesh. Without it
# the chart needs tls.existingSecret and, for 3 or 5 replicas, tls.replicas. It turns no TLS off.
insecureNetwork: false

tls:
  # A kubernetes.io/tls Secret for all client listeners. Its certificate names the Services and every
  # pod (*.NAME-headless.NAMESPACE.svc.CLUSTERDOMAIN). `biplane init --helm RELEASE` writes one. The
  # chart does not, since Argo CD would get a new certificate at each sync.
  existingSecret: ""
  # The key of that Secret that holds its CA, such as ca.crt. Pods then trust each other while a
  # renewed certificate reaches them one by one. A renewal needs no restart.
  caKey: ""
  # TLS between replicas, with certificates minted at boot; the shared secret proves membership.
  # Pods that differ in this or in ports.replica cannot talk, so a change stalls its rollout: delete
  # the other pods then, and force their stop.
  replicas: true

ports:
  tcp: 8090
  http: 3000
  # 0 turns WebSocket or QUIC off.
  websocket: 8092
  quic: 8080
  replica: 9090
# "::" is all addresses of IPv6 and IPv4. A kernel that runs without IPv6 needs 0.0.0.0.
listenAddress: "::"

# What clients are told, one address for each replica, if they cannot resolve the names of the pods.
# Clients connect to the primary, so each address must lead to its own pod.
advertisedAddresses: []
clusterDomain: cluster.local

service:
  type: ClusterIP
  annotations: {}
  # One stuck partition makes every pod unready, while all others are served. With false the Service
  # then has no endpoints; with true a client may reach a pod that is starting, and tries again.
  publishNotReadyAddresses: true

# The Service NAME-front, which leads TCP and WebSocket clients to the primary through HAProxy. They
# are then told no other address, and go on when the primary dies or freezes. For 3 or 5 replicas.
front:
  enabled: false
  # What clients are told, if they cannot resolve the name of that Service. Its ports are `ports`.
  host: ""
  replicas: 2
  # HAProxy 2.6 or later.
  image: docker.io/library/haproxy:2.6
  # Of each replica.
  maxConnections: 10000
  service:
    type: ClusterIP
    annotations: {}
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

persistence:
  # docs/kubernetes.md says how to enlarge the volumes.
  size: 20Gi
  # Empty for the cluster's default.
  storageClass: ""

# Any other key of the configuration, as its variable: { IGGY_LOGGING_LEVEL: debug }.
env: {}
envFrom: []

# A node takes half of its memory limit as its budget.
#
# Without a CPU limit, it starts a shard for each CPU of its host, up to 64, and uses them as its
# load grows. An idle shard costs a thread and about 0.3 MiB; 64 of them about double the CPU time
# of an idle node. A CPU limit also limits the shards. To limit only the shards, set both of these,
# since a number alone pins the threads to CPUs that other pods use too:
#   env: { IGGY_SHARDING_CPU_ALLOCATION: 4, IGGY_SHARDING_PIN_CORES: false }
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

# How long a start may read its partitions before the pod is restarted.
startupSeconds: 1800
# How long an updated pod must be ready before the next one stops.
minReadySeconds: 5
# For the stop itself, after the gate.
terminationGracePeriodSeconds: 60

# A deleted pod keeps running until a majority is ready without it, or this time is over.
# 0 turns the gate off. docs/kubernetes.md says how to force a stop.
stopGateSeconds: 86400

# For `biplane recover` and `biplane restore`; docs/kubernetes.md has the steps.
maintenance:
  # From their next start these pods, such as [0, 2], wait in the container `maintenance` until they
  # are taken off the list. A change of the list restarts no pod.
  pods: []
  # A PersistentVolumeClaim that all pods can read, mounted there at /backup.
  backupClaim: ""
  # For a restore from a bucket: gives that container the variables, Secret and volumes of `backup`,
  # and the pods its service account, also while backup.enabled is false. A change restarts the pods.
  bucketAccess: false
  # Makes a new release the standby of this backup: s3://BUCKET/PREFIX, or /backup with backupClaim.
  # Each pod follows it in that container, and starts its node once `biplane restore --generation`
  # has finished the folder. Clear it then, or a pod with a new volume follows instead of refilling.
  # Clearing it restarts no pod.
  follow: ""

# A CronJob that runs `biplane backup`; docs/backup.md explains its flags and variables. It
# reaches the pods as clients do, so advertisedAddresses must work inside the cluster too.
backup:
  enabled: false
  # s3://BUCKET/PREFIX
  destination: ""
  schedule: "0 3 * * *"
  # A number of generations, or `default` for those of the last 14 days and the last one before each
  # deletion or purge. If this is empty, a new backup gets `default` and an existing one keeps its rule.
  keep: ""
  # Such as 10s: adds a Job that feeds a standby at this interval, with or without the CronJob. It
  # ends after a final generation, and each upgrade starts it anew.
  every: ""
  # More flags, such as [--quick].
  args: []
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # Such as AWS_REGION and AWS_ENDPOINT_URL.
  env: {}
  # An account that your platform gives a web identity or an EKS Pod Identity, in place of keys.
  serviceAccountName: ""
  # A Secret with a personal access token under the key `token`. Without it the job logs in as root.
  tokenSecret: ""
  # For files that variables name, such as AWS_CA_BUNDLE.
  volumes: []
  volumeMounts: []
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 512Mi }

# For the Prometheus Operator. It scrapes each pod once, ready or not.
serviceMonitor:
  enabled: false
  # A Secret with a personal access token under the key `token`; see docs/monitoring.md.
  tokenSecret: ""
  # Empty for that of Prometheus.
  interval: ""
  # Those by which your Prometheus selects monitors.
  labels: {}

podDisruptionBudget:
  enabled: true

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Whether a host for each pod is `required` or `preferred`. A test cluster with fewer hosts than
# replicas needs `preferred`. If this is empty, a new release requires them, and an existing one
# keeps its rule. `helm template` and Argo CD cannot tell the two apart, so they render a cluster
# only with a value.
separateHosts: ""
# A podAntiAffinity here replaces the rule of separateHosts.
affinity: {}
topologySpreadConstraints: []
