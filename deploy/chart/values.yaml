# See docs/operations/kubernetes.md. The pods of the release `kyiv` are kyiv-1, kyiv-2 and kyiv-3.

# Required: the image from `make image` in your own registry, such as registry.example.org/vatra. The default tag is the
# chart's appVersion.
image: ""
imagePullSecrets: []

# The member's code, which is required, and the name of the site. Both must match the nodes' certificates.
member: ""
site: main

# 1 or 3. A site of two nodes has only one voter.
nodes: 3

# Required for each pod: its certificate from `vatra node show`, and the name of a Secret with its node.key, as in
# {kyiv-1: {certificate: glhEhmJV..., secret: kyiv-1-key}}.
identities: {}

# The public keys with which the member's root key opens the nodes' backups: `backup_recipient` from `vatra node show --json`,
# or the line that `vatra member backup-recipient` writes.
backupRecipient: ""

# Names of existing Secrets. The chart creates none, because Helm would keep a copy of the keys in its history.
secrets:
  # Required: charter.vatra, from which a node starts on an empty volume.
  charter: ""
  # Required: the site's tokens.toml.
  tokens: ""
  # Required: the member's sealing*.key files.
  sealing: ""
  # Required: tls.crt and tls.key for the API. The balancer also needs their CA as ca.crt.
  tls: ""
  # ca.crt, the CA of the clients' certificates. Setting it requires mutual TLS at the nodes and at the balancer.
  clientCa: ""
  # Other files that `config` or `env` names, as secrets/FILE.
  files: ""

# The settings of every node's node.toml, such as {log: {level: debug}}. See docs/reference/configuration.md.
config: {}

# The text of the site file, without its secrets. The nodes report the entries that the site lacks, and load a changed file
# without a restart. The chart does not apply it. See docs/operations/site-file.md.
siteFile: ""

# Environment variables of the node, such as {SSL_CERT_FILE: node/secrets/ca.pem}.
env: {}

# Declares that the site has never run, so that its empty volumes are not reported as lost. Pass it only with --set.
firstInstallation: false

# The name of a file in backup.claimName that its node restores at every start. Pass it only with --set.
restore: ""

# One volume for each node. Kubernetes does not allow changing these values after the installation.
storage:
  # For 2 million indicators. See "Recommended sizes" in docs/operations/sizing.md.
  size: 10Gi
  # Empty selects the cluster's default. Use encrypted block storage.
  className: ""

# One Service for each node, named POD, with UDP and TCP port 4100. Other members connect to it.
mesh:
  type: LoadBalancer
  # Annotations by pod, such as {kyiv-1: {metallb.io/loadBalancerIPs: 192.0.2.11}}.
  annotations: {}

# One Service for each node, named POD-api, with TCP port 4443.
api:
  type: ClusterIP
  annotations: {}

# One address for the site: HAProxy with deploy/haproxy.cfg, behind a Service with the release's name and TCP port 443.
balancer:
  # A host name in the API's certificate. Setting it creates the balancer.
  hostName: ""
  type: LoadBalancer
  annotations: {}
  replicas: 2
  image: docker.io/library/haproxy:2.6
  # A Secret with tls.crt and tls.key, which the balancer presents to the nodes. Required with secrets.clientCa.
  clientSecret: ""
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 1Gi}

# Restricts incoming connections to the nodes. Outgoing connections are not restricted.
networkPolicy:
  enabled: false
  # The NetworkPolicy peers that may reach the mesh port besides the site's nodes. The default is everybody.
  meshFrom:
    - ipBlock: {cidr: 0.0.0.0/0}
    - ipBlock: {cidr: "::/0"}
    - namespaceSelector: {}
  # The peers that may reach a node's API besides the balancer, such as Prometheus.
  apiFrom: []

# `required` leaves a pod pending rather than put two nodes in one failure domain. `preferred` is for test clusters.
antiAffinity: required
topologyKey: kubernetes.io/hostname

# These apply to all pods of the chart.
nodeSelector: {}
tolerations: []
priorityClassName: ""
# The IDs cannot change after the installation. Set them to null if the cluster assigns them.
podSecurityContext:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532

# These apply to the nodes and the balancer.
podAnnotations: {}
podLabels: {}

# The resources of a node, for 2 million indicators. See "Recommended sizes" in docs/operations/sizing.md.
resources:
  requests: {cpu: 250m, memory: 640Mi}
  limits: {memory: 3Gi}

backup:
  # An existing ReadWriteMany claim that the pods' user can write to. Setting it enables verified backups of every node.
  claimName: ""
  schedule: "17 3 * * *"
  keep: 14
  # An image whose entry point is kubectl, within one minor version of the cluster.
  image: registry.k8s.io/kubectl:v1.34.3

# Resources for the Prometheus Operator.
prometheus:
  # A Secret with `token`, a subscriber token, and `ca.crt`. With secrets.clientCa, it also needs tls.crt and tls.key.
  # The token needs the clearance of your firewall's token, or it misses the warning about the blocklist budgets.
  # Setting it creates a PodMonitor for the nodes, and a ScrapeConfig for the balancer.
  secret: ""
  # A host name in the API's certificate. Required with `secret`.
  serverName: ""
  # Creates a PrometheusRule. Pass --set-file prometheus.rules=deploy/vatra.rules.yml.
  rules: ""
  # The labels by which your Prometheus selects these resources.
  labels: {}
