# See docs/operations/containers.md. The pods of the release `kyiv` are kyiv-1, kyiv-2 and kyiv-3.

# Required: the image from `make image` in your own registry, such as registry.example.org/vatra:0.1.0.
image: ""
imagePullSecrets: []

# 1 or 3. A site of two nodes has only one voter.
nodes: 3

# Names of existing Secrets. The chart creates none, because Helm would keep a copy of the keys in its history.
secrets:
  # Required: charter.vatra, and POD.toml and POD.key for each pod. Restart the pods after a change.
  nodes: ""
  # Required: the member's sealing*.key files. Mounted at sealing/ in the node directory.
  sealing: ""
  # Required: tls.crt and tls.key for the API. Mounted at tls/.
  tls: ""
  # Other files that node.toml names, such as api.oidc.client_secret_file. Mounted at secrets/.
  files: ""

# One volume for each node. Kubernetes does not allow changing these values after the installation.
storage:
  size: 10Gi
  # Empty selects the cluster's default. Use encrypted block storage.
  className: ""

# One Service for each node, named POD, with UDP and TCP port 4100. Other members connect to it.
mesh:
  type: LoadBalancer
  # Annotations by pod, such as {kyiv-1: {metallb.io/loadBalancerIPs: 192.0.2.11}}.
  annotations: {}

# One Service for each node, named POD-api, with TCP port 4443. These are the servers in haproxy.cfg.
api:
  type: ClusterIP
  annotations: {}

# `required` leaves a pod pending rather than put two nodes in one failure domain. `preferred` is for test clusters.
antiAffinity: required
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []

# See docs/operations/sizing.md.
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 2Gi}

# Environment variables of the node, such as {SSL_CERT_FILE: /var/lib/vatra/node/secrets/ca.pem}.
env: {}

backup:
  # An existing ReadWriteMany claim that user 65532 can write to. Setting it enables verified backups of every node.
  claimName: ""
  schedule: "17 3 * * *"
  keep: 14
  # An image whose entry point is kubectl, within one minor version of the cluster.
  image: registry.k8s.io/kubectl:v1.34.3

# Resources for the Prometheus Operator.
prometheus:
  # A Secret with `token`, a subscriber token that every node accepts, and `ca.crt`. Setting it creates a PodMonitor.
  secret: ""
  # A host name in the API's certificate. Required with `secret`.
  serverName: ""
  # Creates a PrometheusRule. Pass --set-file prometheus.rules=deploy/vatra.rules.yml.
  rules: ""
  # The labels by which your Prometheus selects both resources.
  labels: {}
