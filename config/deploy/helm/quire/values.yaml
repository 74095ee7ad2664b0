# docs/kubernetes.md in Quire's sources describes this chart.

# The image, with its tag or digest. Required: build it from config/deploy/Containerfile, and push it to your registry.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Brokers: 1, or at least 3. A change restarts all pods, one at a time. Empty and remove a broker before you lower it.
replicas: 3

# One volume for each broker. Kubernetes does not let an upgrade change these.
storage:
  size: 20Gi
  # Empty: the default class.
  className: ""

# A broker sizes its memory budgets and threads by the limits. The page cache counts towards the memory limit.
# Kubernetes sets the memory request to the limit, unless you give one.
resources:
  requests: {cpu: "1"}
  limits: {memory: 2Gi}

# A Secret whose key "secret" has at least 32 random characters. It admits brokers to the cluster, so its readers are administrators.
# Empty: the chart generates one. Name your own if a tool applies the output of 'helm template', which generates a new one each time.
existingSecret: ""

clusterDomain: cluster.local
# "[::]" for pods with IPv6 addresses.
listenAddress: 0.0.0.0

kafka:
  # By name, of up to 9 characters; null removes a listener. Each has:
  #   port
  #   security        sasl_tls, mtls or tls; without encryption sasl_plaintext or plaintext
  #   advertisedHost  optional, for clients outside Kubernetes; must contain $(POD_NAME)
  #   service         optional: {type: LoadBalancer, annotations: {}} gives each pod a Service; annotations may contain $(POD_NAME)
  listeners:
    internal:
      port: 9092
      security: sasl_tls

# Options of config/quire.toml by section, such as {cluster: {session_ms: 3s}}. The chart sets the addresses and the data directory.
config: {}
# Further variables, volumes and mounts, such as QUIRE_CA_PASSPHRASE or the files of tls.certificate.
env: []
volumes: []
volumeMounts: []
# Brokers need their pod's token only for oauth.jwks_token_file, if Kubernetes is the OAuth issuer.
automountServiceAccountToken: false

monitoring:
  # A PodMonitor of the Prometheus Operator.
  podMonitor: false
  # A PrometheusRule with the alerts. The rules cover all clusters, so enable them in one release for each Prometheus.
  rules: false
  # A ConfigMap with the dashboard, labelled for Grafana's sidecar. The dashboard needs the rules.
  dashboard: false
  # Labels by which your Prometheus selects these objects.
  labels: {}

# required: never two brokers on one node. preferred: allowed if nodes are short, and one node can then take the quorum down.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# The image's user. Set the three ids to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise every start walks all segments, and opens the keys to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
