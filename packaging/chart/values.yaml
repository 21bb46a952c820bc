image:
  # Where you have pushed the image of 'cargo xtask dist'.
  repository: quorate
  # The default is the chart's appVersion. Quote a tag such as 1.0 or 0123, which YAML would change.
  tag: ""
  pullPolicy: IfNotPresent
  # Names, or entries with a name as in a pod.
  pullSecrets: []

# The number of pods. Before you lower it, remove their members.
replicas: 3

# The number of pods that found the cluster. It cannot be changed after the installation.
founders: 3

# Before Kubernetes 1.37, RollingUpdate may stop a pod while another is down. With OnDelete, a pod is
# updated only when you evict or delete it, and the disruption budget rejects an unsafe eviction.
updateStrategy: RollingUpdate

storage:
  # Kubernetes rejects a later change. See "Enlarge the volumes" in the manual.
  size: 8Gi
  # The default is the cluster's default storage class.
  className: ""

tls:
  # Use TLS on both ports, and require a certificate from every client. With false, any pod that
  # reaches the ports can read and change all data. If this is not set, a new release has TLS, and
  # an upgrade keeps the running mode. Argo CD and 'helm template' cannot see that, and need a value.
  enabled: null
  # The names of your own secrets, each with tls.crt, tls.key and ca.crt. Without one, the chart
  # generates it at the installation.
  serverSecret: ""
  peerSecret: ""

# Further flags for kv-server, such as --keep-time=1h.
extraArgs: []

# This covers IPv4 and IPv6. 0.0.0.0 is only IPv4.
listenAddress: "[::]"
clusterDomain: cluster.local

# Create a PodMonitor for the Prometheus Operator, with the labels that your Prometheus selects.
podMonitor:
  enabled: false
  labels: {}

# Run kv-backup, which archives every write for a point-in-time restore. Its pod shares image,
# podSecurityContext, nodeSelector, tolerations and priorityClassName with the nodes.
backup:
  enabled: false
  # s3://BUCKET/PREFIX, or with existingClaim /backup or a directory below it.
  url: ""
  # Encrypt to these age public keys (age1...), separated by commas. See 'kv-backup keygen'.
  # With TLS or users, a new archive needs either a recipient or plaintext: true.
  recipient: ""
  # Do not encrypt. Whoever can read the storage can then read all data.
  plaintext: false
  # Delete what is needed only for moments older than this, such as 7d or 1month (1m is a minute).
  # Set it in every new installation. The default keeps all, so that an upgrade deletes nothing.
  keep: ""

  # The URL of an S3-compatible server. The default is AWS, with the region us-east-1.
  s3Endpoint: ""
  s3Region: ""
  # The name of your secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Restart the pod after
  # you change the secret.
  s3Secret: ""
  # The name of your secret with ca.crt, if a private authority has certified the endpoint.
  s3CaSecret: ""
  # Instead of s3Secret, use the role of the service account, or else that of the machine.
  instanceCredentials: false
  serviceAccountName: ""

  # The name of your PersistentVolumeClaim, which is mounted at /backup.
  existingClaim: ""

  # With tls.serverSecret: the name of your secret with a client's tls.crt, tls.key and ca.crt.
  clientSecret: ""
  # With authentication, unless the certificate names a user with the privilege backup: such a
  # user, and the name of your secret that has the password under the key "password".
  user: root
  passwordSecret: ""

  # Further flags for 'kv-backup run', such as --full-interval=6h.
  extraArgs: []
  resources:
    requests:
      cpu: 50m
      memory: 192Mi

# Run a mirror, which makes this release a read-only standby of an etcd. Its pod shares the same
# values with the nodes as that of kv-backup.
mirror:
  enabled: false
  # A client URL of etcd, or a list of them.
  source: ""
  # If etcd requires a login: a user with the role root, and the secret and key of its password.
  user: root
  passwordSecret: ""
  passwordKey: etcd-root-password
  # If etcd uses TLS: the name of your secret with its ca.crt.
  caSecret: ""
  # If etcd requires a client certificate: the name of your secret with tls.crt and tls.key.
  certificateSecret: ""
  # With tls.serverSecret: the name of your secret with a client's tls.crt, tls.key and ca.crt for
  # this release.
  clientSecret: ""

  # Further flags for 'kv-cli migrate mirror', such as --compare-every=6h.
  extraArgs: []
  resources:
    requests:
      cpu: 50m
      memory: 128Mi

resources:
  requests:
    cpu: 100m
    memory: 256Mi

# Set these to null where the platform assigns the ids.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

# The default prefers another machine for each pod.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
