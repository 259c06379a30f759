# The settings of the chart. See docs/operations/kubernetes.md.

# The name of the cluster, and the prefix of all object names. It is permanent, and must be the same in all releases that form one
# cluster. The default is the name of the release.
cluster: ""

image:
  repository: meridian
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# All zones of the cluster, including those of other releases. The order is permanent: add new zones at the end.
#   name          the name of the zone
#   nodes         the number of nodes (default 3). With fewer than three, the zone keeps one replica of each shard
#   nodeSelector  the Kubernetes nodes to run on, such as {topology.kubernetes.io/zone: us-east-1a}
#   storageClass  overrides storage.class
#   local         false if another release runs the zone (default true)
#   domain        the DNS domain in which the zone's pods have their names (default: that of the zone's headless Service)
#   initial       false for a zone that was added after the cluster was created (default true)
#   id            the position that the zone had when the cluster was created. Set it if you remove an earlier entry
zones:
  - name: zone-a
  - name: zone-b
  - name: zone-c

clusterDomain: cluster.local

tls:
  # Where certificates come from: certManager, secrets, or none. With none, anyone who can connect has full access.
  source: certManager
  # Also accept plain text, while TLS is being turned on or off.
  allowPlaintext: false
  # The CA certificates to trust instead of the issuer's, in PEM format. It holds the old and the new CA while the issuer changes.
  trustBundle: ""
  certManager:
    # An existing issuer, such as {kind: ClusterIssuer, name: company-ca}. Without one, the chart creates a CA of its own.
    issuerRef: {}
    duration: 2160h
    # The largest number of nodes that a zone can have. Changing it restarts all pods.
    nodesPerZoneMax: 16

storage:
  size: 20Gi
  # The default is the default storage class.
  class: ""

# The node sizes its caches and buffers to the memory limit.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# Further settings of node.toml, such as {log_format: json, store: {reserve_bytes: 1073741824}}. Changing them restarts all pods.
config: {}

# How long a stopping pod keeps serving, while Services and load balancers stop routing to it.
stopDelaySeconds: 5
# The user and group id of all pods, or `auto` if the platform assigns them, as OpenShift does.
userId: 65532
# Whether to create the admission policy that keeps `helm upgrade --force-replace` from stopping pods. It needs Kubernetes 1.30 and
# cluster-wide permissions. `auto` does not create it, but keeps it in a release that has it.
replicaGuard: auto

podAnnotations: {}
priorityClassName: ""
tolerations: []
# Whether two nodes of the cluster may share a Kubernetes node: `preferred` avoids it, and `required` forbids it.
antiAffinity: preferred
# What the zones never share. `failureDomain`: a Kubernetes node, or a topology.kubernetes.io/zone unless a nodeSelector places them.
# `machine`: a Kubernetes node. `none` is for trials.
zoneSeparation: failureDomain

redis:
  enabled: true

console:
  # The node whose console the Service leads to, because each node has its own sessions. The default is the first node of this release.
  node: ""
  # The host names under which browsers open the console, such as that of an Ingress.
  hosts: []

controller:
  nodeSelector: {}
  resources:
    requests:
      cpu: 10m
      memory: 64Mi
    limits:
      memory: 128Mi

networkPolicy:
  enabled: true
  # Each list holds NetworkPolicy peers. The pods of this release always have access.
  # Access to the gRPC, Redis and console ports. The default is all pods of the namespace.
  clients:
    - podSelector: {}
  # Access to the peer and gRPC ports, for the pods of other releases of this cluster.
  peers: []
  # Access to the metrics port. The default is all pods of all namespaces.
  monitoring:
    - namespaceSelector: {}

# Needs the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

backup:
  enabled: false
  schedule: "17 * * * *"
  # An s3:// URL, or /backups if claimName is set.
  destination: ""
  # An existing volume claim to mount at /backups.
  claimName: ""
  # An existing Secret with environment variables, such as AWS_ACCESS_KEY_ID.
  envSecret: ""
  # An existing ServiceAccount with a workload identity that may use the bucket.
  serviceAccountName: ""
  # An existing Secret whose entry `key` is a file from `kv backup keygen`.
  encryptionKeySecret: ""
  # Copy a keyspace that has no quorum or no home zone from what is left of it, instead of failing the Job.
  allowStale: false
  # The time after which a Job is stopped.
  deadlineSeconds: 21600
  # The number of backups to keep.
  keep: 48
  resources:
    requests:
      cpu: 100m
      memory: 512Mi
