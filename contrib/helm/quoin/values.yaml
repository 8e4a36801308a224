# docs/guides/helm.md explains the procedures. values.schema.json rejects unknown keys.

image:
  # Required, for example registry.example.com/quoin.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  # sha256:..., which takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The prefix of all object names. The default is RELEASE-quoin, or RELEASE if that contains "quoin".
# To change either of these two values after the install, restore a backup into a new release.
fullnameOverride: ""
clusterDomain: cluster.local

# The number of member pods.
replicaCount: 3
# The number of voters, or 0 for replicaCount. To scale, change this first and replicaCount second.
voters: 0
# Whether pods with empty volumes may bootstrap a cluster: new allows it, and existing forbids it.
# auto allows it once, for an install on new volumes or its retry, and waits for the cluster.
clusterState: auto
# The Helm revision that may upgrade although some pods are not ready. The error names the number.
repairRevision: 0

persistence:
  # An upgrade that raises this fails, and prints the commands to run first. It cannot shrink.
  size: 8Gi
  # Empty selects the default class. To change it, restore a backup into a new release.
  storageClass: ""

auth:
  # Enables authentication when the cluster is founded. To enable it later, add the user root, run
  # `etcdctl auth enable`, and set existingSecret. Clearing this does not disable authentication.
  enabled: true
  # The first password of root. Empty generates one. To change it, run `etcdctl user passwd root`
  # and use existingSecret instead. Do not edit the Secret NAME-auth, because rollbacks revert it.
  # If that Secret is lost, supply the old password.
  rootPassword: ""
  # A Secret that holds the password instead.
  existingSecret: ""
  existingSecretKey: password

# A source is none, generated (by Helm), certManager or existingSecret. An existing Secret has the
# keys tls.crt, tls.key and ca.crt. Generated certificates are created once, for ten years.
#
# Your own certificates must cover *.NAME-headless.NAMESPACE.svc.cluster.local, and the server's
# also the names that clients use. Peer certificates need both server and client usage. Because your
# CA may be shared, members check a peer's address against its certificate. To avoid a reverse DNS
# lookup for that, also add the name without "*.".
tls:
  peer:
    # With none, any pod that reaches the peer port can join the cluster and read all data.
    # An upgrade can change the source only to an existingSecret with the same CA. Otherwise,
    # uninstall and install again without restore, which interrupts service. If that changes the
    # scheme of the witness's URL, run `etcdctl witness set`.
    source: generated
    existingSecret: ""
  client:
    # Empty means generated, unless the release already runs with none. With none, passwords and
    # values travel unencrypted.
    source: ""
    existingSecret: ""
    # For certManager: an issuer that fills in ca.crt. Empty creates a CA for this release.
    issuerRef: {}
    # Further DNS names of the server certificate.
    extraNames: []
    # Requires clients to present a certificate from the same CA. Its common name selects the user,
    # so with a shared issuer or CA, anyone who can obtain CN=root is root.
    requireCertificate: false

backup:
  # s3://bucket/path, or file:///mnt/backup/path with existingClaim. Empty disables backups.
  to: ""
  # A ReadWriteMany claim, mounted at /mnt/backup.
  existingClaim: ""
  # A Secret with the encryption keys under backup.key.
  keySecret: ""
  snapshotInterval: 6h
  retention: 168h

# Only `helm install` restores. Set either from or snapshot.
restore:
  # A continuous backup: s3://bucket/path, or file:///mnt/restore/path with existingClaim.
  from: ""
  # latest, a revision or an RFC 3339 time.
  at: latest
  timeline: ""
  # A Secret with the encryption keys under backup.key.
  keySecret: ""
  # A snapshot of quoin or etcd: /mnt/restore/file, with existingClaim.
  snapshot: ""
  # A claim, mounted read-only at /mnt/restore.
  existingClaim: ""

readReplicas:
  # They serve behind the Service NAME-replica. After lowering this, run `etcdctl member remove`.
  count: 0

# A witness lets half of an even number of voters continue. Set either deploy or url.
witness:
  # Runs a witness pod on a node that has no member. To keep the members on separate nodes too, set
  # topologySpread.nodes to DoNotSchedule.
  deploy: false
  # s3://bucket/path, or the URL of another witness.
  url: ""
  size: 1Gi
  resources:
    requests: {cpu: 10m, memory: 32Mi}

service:
  type: ClusterIP
  annotations: {}

podDisruptionBudget:
  # Allows one eviction at a time, or none for two members without a witness.
  enabled: true

monitoring:
  # These two need the Prometheus operator. The alerts cover all clusters, so enable them once.
  # The job is NAMESPACE/NAME, plus "/etcd" unless that contains "etcd", so that etcd's standard
  # alerts and dashboard select it. Those count read replicas as members.
  serviceMonitor: false
  alerts: false
  # A ConfigMap for Grafana's dashboard sidecar. The dashboard covers all clusters too.
  dashboard: false
  # Labels by which Prometheus selects the ServiceMonitor and the alerts.
  labels: {}

# Further server flags, as --name=value.
extraArgs: []
# These also apply to the restore job. Use them for the AWS_* variables.
extraEnv: []
# The chart overrides ETCD_FORCE_NEW_CLUSTER, ETCD_READ_REPLICA, ETCD_CONFIG_FILE and ETCD_WAL_DIR.
# The server logs a harmless "unrecognized environment variable" for the last two.
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

resources:
  requests: {cpu: 100m, memory: 256Mi}
# An existing service account, for example one with access to S3.
serviceAccountName: ""
# On OpenShift, set the three IDs to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# Whether to spread over nodes and zones strictly (DoNotSchedule) or if possible (ScheduleAnyway).
# Strict zones exclude nodes without a zone label. The witness takes a zone of its own if possible.
topologySpread:
  nodes: ScheduleAnyway
  zones: ScheduleAnyway
# How long a restarted pod must be ready before a rolling upgrade stops the next one. Kubernetes
# before 1.34 ignores it for these pods.
minReadySeconds: 10

# The values of Bitnami's chart translate as follows:
#
#   replicaCount (default 1)                      replicaCount (default 3)
#   image.registry                                part of image.repository
#   auth.rbac.create                              auth.enabled
#   auth.rbac.rootPassword, .existingSecret       auth.rootPassword, .existingSecret
#   auth.rbac.existingSecretPasswordKey           auth.existingSecretKey
#   auth.client, auth.peer                        tls.client, tls.peer
#   cert.pem and key.pem in their Secrets         tls.crt and tls.key
#   auth.token (JWT)                              simple tokens, or --auth-token and extraVolumes
#   autoCompaction*, logLevel, configuration      extraArgs
#   extraEnvVars*                                 extraEnv, extraEnvFrom
#   disasterRecovery                              backup; restores are never automatic
#   initialClusterToken, preUpgradeJob, defrag    not needed
