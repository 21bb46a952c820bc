image:
  # Where you have pushed the image of 'cargo xtask dist'.
  repository: quorate
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of pods. Further ones join by themselves. Before you lower it, remove their members.
replicas: 3

# The number of pods that found the cluster. It cannot be changed after the installation.
founders: 3

storage:
  size: 8Gi
  # The default is the cluster's default storage class.
  className: ""

tls:
  # Use TLS on both ports, and require a certificate from every client.
  enabled: false
  # The names of your own secrets, each with tls.crt, tls.key and ca.crt. Without one, the chart
  # generates it at the installation.
  serverSecret: ""
  peerSecret: ""

# Further flags for kv-server, such as --keep-time=1h.
extraArgs: []

# Use "[::]" where pods have IPv6 addresses.
listenAddress: 0.0.0.0
clusterDomain: cluster.local

# Create a PodMonitor for the Prometheus Operator, with the labels that your Prometheus selects.
podMonitor:
  enabled: false
  labels: {}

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
