# The number of members and of pods. Use three or five.
replicas: 3

# For the `condition` of a chart that depends on this one.
enabled: true
# The name of the Service and the StatefulSet, called NAME below. Empty for RELEASE-quorate. It cannot change later.
fullnameOverride: ""

image:
  # `make image` builds it. Push it to your registry.
  repository: quorate
  # Empty for the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Flags of the members, without their dashes (docs/flags.md).
settings:
  auto-compaction-retention: 1h

# Compacts when old revisions fill the quota (docs/maintenance.md).
compactWhenFull: true

storage:
  # Kubernetes refuses to change the size or the class of an installed release.
  size: 8Gi
  # Empty for the default class.
  className: ""
  # What happens to the claims of pods that a smaller StatefulSet no longer has. The cluster can grow again with either.
  # With Delete, a StatefulSet that is set to 0 replicas deletes all data.
  whenScaled: Retain

tls:
  # Clients and members need certificates. This cannot change after the installation.
  enabled: true
  # The chart makes a CA and certificates, and keeps them over upgrades. To renew a certificate, delete its Secret and upgrade.
  days: 3650
  # The CA also stays when the release is uninstalled.
  caDays: 36500
  # Clients show no certificate, and log in with passwords.
  passwordsOnly: false
  clusterDomain: cluster.local
  # Further host names by which clients reach the members.
  extraNames: []
  # Your own Secrets instead, each with tls.crt, tls.key and ca.crt, as cert-manager writes them. Tools that use
  # `helm template` need them, because the chart would make a new CA each time.
  # The members' certificate is for servers and clients, and for NAME.NAMESPACE.svc and *.NAME-members.NAMESPACE.svc.
  memberSecret: ""
  # A client certificate with the common name root, for commands in the pods.
  rootSecret: ""

auth:
  # Switches authentication on. A user logs in by the common name of a certificate, or by a password. To switch it off, set
  # this to false, and then run `quoratectl auth disable`.
  enabled: false
  # The prefixes of each user, with read, write or readwrite. A user who is taken off the list is deleted, but
  # `helm upgrade --reuse-values` never takes one off: use --reset-then-reuse-values.
  # Unless you bring your own Secrets, each user gets a certificate in the Secret NAME-user-USER.
  #   shop:
  #     /shop/: readwrite
  users: {}
  # Passwords by user, root included. The other users have no password. Without TLS, root's password is also the credential
  # with which members join and repair each other.
  passwords: {}
  # Your own Secret instead, with a key for each of these users.
  passwordSecret: ""

# Keeps all changes outside the members' volumes (docs/backup.md). Give either `url` or `claim`.
archive:
  # Such as s3://backups/etcd?region=eu-west-1
  url: ""
  # A Secret whose key `credentials` is AWS's file of credentials. On EKS, annotate the service account instead.
  secret: ""
  # An existing claim that all members can mount (ReadWriteMany).
  claim: ""
  # Public keys of age, to which the archive is encrypted.
  recipients: []

# Restores a backup if all volumes are empty. Without `url` and `claim`, that is the archive above. With `enabled` alone, an
# empty archive gives an empty cluster.
restore:
  enabled: false
  # The private key of an encrypted backup. To keep it out of Helm's history, make the Secret NAME-restore with the key
  # `identity` yourself.
  identity: ""
  # Such as 2026-12-30T08:00:00Z. Empty for the last state.
  toTime: ""
  # A series or a cluster's id, if several clusters have written to the archive.
  series: ""
  # Another archive in S3.
  url: ""
  # An existing claim that all members can mount. It has an archive, or the file `snapshot`. Give it at the installation.
  claim: ""
  snapshot: ""

# If the quorum is lost, the cluster continues with the data of this pod. Each token counts once.
continueFrom:
  member: ""
  token: ""

# Objects for the Prometheus Operator.
monitoring:
  enabled: false
  # The rules cover all clusters that a Prometheus sees. So one release with them is enough.
  alerts: true
  # Labels by which your Prometheus selects the objects.
  labels: {}

# Only members reach each other's port for peers. This needs a network plugin with policies.
networkPolicy: true

# A rollout waits while a pod is down, and `kubectl scale` is refused. This needs Kubernetes 1.30, and the permission to create
# ValidatingAdmissionPolicies and their bindings, which belong to no namespace.
admissionPolicies: true

resources:
  requests:
    cpu: 100m
    memory: 256Mi

# null leaves a number to the platform, as OpenShift wants it.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

serviceAccount:
  create: false
  # Empty for NAME if it is created, and otherwise for the namespace's default.
  name: ""
  annotations: {}

# Further entries of the container's env and volumeMounts, and of the pod's volumes.
extraEnv: []
extraVolumeMounts: []
extraVolumes: []

podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
# If empty, members prefer different nodes.
affinity: {}
