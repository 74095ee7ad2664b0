# docs/kubernetes.md in Quire's sources describes this chart.

# For a parent chart whose dependency has 'condition: quire.enabled'.
enabled: true
# Replace "quire" in names and labels, or the objects' whole name. Set them only at the install: other names make a new, empty cluster.
# Two clusters in one release need different values of nameOverride.
nameOverride: ""
fullnameOverride: ""
# On every object. The labels are also on every pod.
commonLabels: {}
commonAnnotations: {}

# The image, with its tag or digest. Required: build it from config/deploy/Containerfile, and push it to your registry.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Brokers: 1, or at least 3. A change restarts all pods, one at a time. Empty and remove a broker before you lower it.
replicas: 3

# One volume for each broker. Kubernetes does not let an upgrade change these; the manual shows how to grow a volume.
storage:
  size: 20Gi
  # Empty: the default class.
  className: ""
  labels: {}
  annotations: {}

# A broker sizes its memory budgets and threads by the limits. The page cache counts towards the memory limit.
# Kubernetes sets the memory request to the limit, unless you give one.
resources:
  requests: {cpu: "1"}
  limits: {memory: 2Gi}

# A Secret whose key "secret" has at least 32 random characters. It admits brokers to the cluster, so its readers are administrators.
# Its key "metrics-token" has other random characters, which Prometheus sends as a bearer token. Without that key, no client gets metrics.
# Empty: the chart generates one. Name your own if a tool applies the output of 'helm template', which generates a new one each time.
existingSecret: ""

# Each broker's rack is a label of its node, so a partition's replicas are in different zones. It needs a ClusterRole that gets nodes,
# and a storage class with volumeBindingMode: WaitForFirstConsumer. If an existing cluster's volumes are not spread evenly, set
# spread: preferred, or its pods cannot be scheduled. Then run 'quire cluster rebalance --execute'.
racks:
  enabled: false
  nodeLabel: topology.kubernetes.io/zone
  # required: a pod waits unless it keeps the racks even. preferred: it starts anyway.
  spread: required

clusterDomain: cluster.local
# "[::]" for pods with IPv6 addresses.
listenAddress: 0.0.0.0

kafka:
  # By name, of up to 9 characters; null removes a listener. Each has:
  #   port
  #   security        sasl_tls, mtls or tls; without encryption sasl_plaintext or plaintext
  #   advertisedHost  optional, for clients outside Kubernetes; must contain $(POD_NAME)
  #   service         optional: {type: LoadBalancer, annotations: {}} gives each pod a Service; annotations may contain $(POD_NAME)
  #                   also labels, loadBalancerSourceRanges, loadBalancerClass and externalTrafficPolicy
  #   bootstrap       optional: {host: kafka.example.com} adds one Service for all pods, with the settings of service, and puts the host
  #                   in the brokers' certificates; also annotations and labels of its own
  #   allowFrom       optional: the NetworkPolicy's peers for this port
  listeners:
    internal:
      port: 9092
      security: sasl_tls

tls:
  # A kubernetes.io/tls Secret. Clients that connect by one of its names are shown it. tls.crt must end with the root.
  existingSecret: ""
  # Writes the certificates that clients must trust to the ConfigMap NAME-authority. Declarations and the console imply it.
  publishAuthority: false

# Tokens on listeners with sasl_tls: see docs/security.md. Further options go in config.oauth.
oauth:
  issuer: ""
  audiences: []
  # The URL of the issuer's keys.
  jwks: ""
  # In place of jwks: the issuer is this Kubernetes cluster, and clients present tokens of their service accounts.
  # Their principal is system:serviceaccount:NAMESPACE:NAME. 'kubectl get --raw /.well-known/openid-configuration' shows the issuer.
  kubernetes: false
  # Empty: "sub".
  principalClaim: ""
  # {name: SECRET, key: ca.crt} with a private authority for jwks.
  authoritySecret: {}

mirror:
  # The clusters that 'quire mirror' copies from, by name. Only bootstrap is required; config/quire.toml describes the options.
  # A changed source restarts the brokers. A changed Secret applies to the next connection.
  # kafka:
  #   bootstrap: ["kafka-1.example.com:9093"]
  #   tls: true
  #   authoritySecret: {name: SECRET, key: ca.crt}
  #   certificateSecret: SECRET, with a client certificate in tls.crt and tls.key
  #   saslMechanism: SCRAM-SHA-512
  #   user: mirror
  #   passwordSecret: {name: SECRET, key: password}
  #   bytesPerSecond: 50MiB
  sources: {}

# The bucket for archived records; config/quire.toml describes the options. Run 'quire archive enable' once it is set.
archive:
  # s3://BUCKET/PREFIX, or the path of a volume that all brokers share.
  url: ""
  # Empty: AWS.
  endpoint: ""
  region: ""
  # {name: SECRET, idKey: AWS_ACCESS_KEY_ID, secretKey: AWS_SECRET_ACCESS_KEY} with an access key.
  # Restart the brokers after you change the Secret.
  keySecret: {}
  # "instance" uses the role of the service account or the node instead.
  credentials: ""
  # {name: SECRET, key: ca.crt} with a private authority for the endpoint.
  authoritySecret: {}

# Declarations in the format of docs/apply.md. A Job applies them at each install and upgrade.
# - {name: orders, partitions: 6, config: {retention.ms: 7d}}
topics: []
# - {name: shop, passwordSecret: {name: shop-kafka, key: password}, may: ["produce:orders"]}
users: []
# - {principal: ann, operation: consume, topic: orders}
permissions: []
# - {user: shop, produce: 10MiB}
quotas: []
# - {name: mailers, config: {share.auto.offset.reset: earliest}}
groups: []

# The Job. It also takes podLabels, podAnnotations, nodeSelector, tolerations, affinity, priorityClassName, schedulerName,
# runtimeClassName, hostAliases and dnsConfig, and does not inherit those of the brokers.
apply:
  # Deletes what is not declared, of these kinds: permissions, quotas, settings, users, topics.
  # A declared user always loses the grants that are not declared.
  prune: []
  # Needed to delete a topic, lower its retention or change its cleanup policy.
  allowDataLoss: false
  # Needed to take a permission or a password from a client that is connected.
  allowAccessLoss: false
  # Needed to open existing topics to all clients, or by a prefix such as "orders" that also covers "orders-private".
  allowWiderAccess: false
  # Only logs the difference.
  dryRun: false
  # How long each step waits for the brokers.
  wait: 30m
  # Empty: 50m of a processor, and a limit of 512Mi.
  resources: {}

# One console for a team: each person signs in as a Quire user. Its pod takes the same further values as the Job's, and args, env,
# volumes and volumeMounts. Without ingress.host, tlsSecret or publicUrl it serves only 'kubectl port-forward'.
console:
  enabled: false
  readOnly: false
  # With a host, the chart adds an Ingress, which must serve it over HTTPS.
  ingress: {host: "", className: "", tlsSecret: "", annotations: {}}
  # A kubernetes.io/tls Secret, with which the console serves HTTPS itself.
  tlsSecret: ""
  # The https URL of a proxy or Gateway of your own.
  publicUrl: ""
  # As a listener's service. Empty: ClusterIP.
  service: {}
  schemaRegistry:
    url: ""
    user: ""
    # Each is {name: SECRET, key: KEY}. The default keys are password, token and ca.crt.
    passwordSecret: {}
    tokenSecret: {}
    authoritySecret: {}
    # A kubernetes.io/tls Secret with a client certificate.
    tlsSecret: ""
  # Empty: 50m of a processor, and a limit of 512Mi.
  resources: {}

# Limits incoming connections. Each list holds a NetworkPolicy's peers; an empty one admits the pods of this namespace.
networkPolicy:
  enabled: false
  # Native clients, and Kafka's listeners without allowFrom. Listeners with load balancers rely on their source ranges instead.
  clients: []
  # Port 9644. Name your Prometheus.
  monitoring: []
  # Empty admits every address if the console has an Ingress, a publicUrl or a load balancer.
  console: []

# Options of config/quire.toml by section, such as {cluster: {session_ms: 3s}}. The chart sets the addresses and the data directory.
config: {}
# Further variables, volumes and mounts, such as QUIRE_CA_PASSPHRASE or the files of tls.certificate.
env: []
envFrom: []
volumes: []
volumeMounts: []
# Further flags of 'quire broker', such as --log-json, and further containers.
args: []
initContainers: []
sidecars: []
# Further objects of the release. They may use templates.
extraObjects: []

# The brokers' account. Empty: one of the chart's with serviceAccount.create or racks, otherwise the namespace's default.
serviceAccountName: ""
serviceAccount: {create: false, annotations: {}}
# false: you create the roles and bindings of templates/accounts.yaml yourself.
rbac: {create: true}
# Racks and oauth.kubernetes do not need it.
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
# Added to the rules of antiAffinity.
affinity: {}
# A constraint without a labelSelector selects the brokers. One for racks.nodeLabel replaces that of racks.spread.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
schedulerName: ""
runtimeClassName: ""
hostAliases: []
dnsConfig: {}
podLabels: {}
podAnnotations: {}
# Of the StatefulSet, and of its headless Service.
annotations: {}
service: {labels: {}, annotations: {}}

# A stop waits for up to broker.drain_ms, and then syncs the logs.
terminationGracePeriodSeconds: 60
updateStrategy: {type: RollingUpdate}
minReadySeconds: 0
podDisruptionBudget: {enabled: true}
# Other periods, timeouts and thresholds.
startupProbe: {}
livenessProbe: {}
readinessProbe: {}

# The image's user. Set the three ids to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise every start walks all segments, and opens the keys to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# Merged into each container's: no privilege escalation, no capabilities, a read-only root.
containerSecurityContext: {}
