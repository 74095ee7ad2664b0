# The values that no pod of the test runs with. The API server validates their objects.
image: quire
replicas: 5
existingSecret: mine
listenAddress: "[::]"
antiAffinity: preferred
storage: {className: fast, labels: {backup: daily}}
imagePullSecrets: [{name: registry}]
nodeSelector: {disk: ssd}
tolerations: [{key: dedicated, operator: Exists}]
priorityClassName: high
schedulerName: other
hostAliases: [{ip: 192.0.2.1, hostnames: [login.example.com]}]
dnsConfig: {options: [{name: ndots, value: "2"}]}
commonLabels: {cost: "4711"}
commonAnnotations: {note: "a: #b\n'c'"}
podLabels: {tier: "true"}
podAnnotations: {team: logs}
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
containerSecurityContext: {readOnlyRootFilesystem: false}
serviceAccountName: mine
terminationGracePeriodSeconds: 1000000
minReadySeconds: 5
updateStrategy: {type: OnDelete}
livenessProbe: {failureThreshold: 9}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: row, labelSelector: {}}}]
topologySpreadConstraints: [{topologyKey: row, maxSkew: 2, whenUnsatisfiable: ScheduleAnyway}]
racks: {enabled: true}
args: [--log-json]
env: [{name: RUST_LOG, value: debug}]
envFrom: [{secretRef: {name: more}}]
sidecars: [&sidecar {name: sidecar, image: other, securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]
initContainers: [{<<: *sidecar, name: first}]
volumes: [{name: tls, secret: {secretName: tls}}]
volumeMounts: [{name: tls, mountPath: /tls}]
archive: {url: "s3://logs/quire", endpoint: "https://s3.example.com", keySecret: {name: s3, idKey: id}, authoritySecret: {name: company}}
mirror:
  sources:
    eu-1: {bootstrap: "a.example.com:1", certificateSecret: own, user: "$(POD_NAME)", passwordSecret: {name: old, key: pass}}
    open: {bootstrap: ["a.example.com:1", "b.example.com:2"], tls: false, bytesPerSecond: 50000000}
oauth: {issuer: "https://login.example.com", audiences: [a, b], jwks: "https://login.example.com/keys", authoritySecret: {name: company}}
monitoring: {podMonitor: true}
networkPolicy:
  enabled: true
  clients: [{namespaceSelector: {matchLabels: {kafka: client}}}]
groups: [{name: mailers, config: {share.delivery.count.limit: 3}}]
apply: {prune: [users, quotas], dryRun: true, podLabels: {mesh: "off"}}
console:
  enabled: true
  ingress: {host: console.example.com, className: public, tlsSecret: console}
  schemaRegistry: {url: "https://registry.example.com", tokenSecret: {name: registry}, tlsSecret: client}
kafka:
  listeners:
    internal: null
    near: {port: 9093, security: tls, allowFrom: [{ipBlock: {cidr: 192.0.2.0/24}}]}
    outside:
      port: 9094
      security: plaintext
      advertisedHost: $(POD_NAME).example.org
      service:
        type: LoadBalancer
        annotations: {host: $(POD_NAME).example.org, internal: "true"}
        loadBalancerSourceRanges: [198.51.100.0/24]
        externalTrafficPolicy: Local
      bootstrap: {host: kafka.example.org}
