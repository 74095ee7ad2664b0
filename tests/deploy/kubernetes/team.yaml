# A team's values. The test installs them as a subchart's.
image: localhost/quire:new
resources: {requests: {cpu: 100m}, limits: {memory: 1Gi}}
config: {broker: {shards: 1}, cluster: {session_ms: 3s}, audit: {enabled: true}}
racks: {enabled: true}
networkPolicy: {enabled: true}
tls: {existingSecret: company}
oauth: {kubernetes: true, issuer: "https://kubernetes.default.svc", audiences: [quire]}
kafka:
  listeners:
    outside:
      port: 9094
      security: sasl_tls
      bootstrap: {host: team-quire-outside-bootstrap.logs.svc.cluster.local}
topics:
  - {name: orders, partitions: 6, config: {retention.bytes: 10000000000}}
users:
  - {name: shop, passwordSecret: {name: passwords}, may: ["produce:orders", "consume:orders"]}
  - {name: ann, passwordSecret: {name: passwords, key: ann}}
permissions:
  - {principal: ann, operation: consume, topic: orders}
  - {principal: "system:serviceaccount:logs:default", operation: consume, topic: orders}
quotas:
  - {user: shop, produce: 10MiB}
console:
  enabled: true
  tlsSecret: company
  schemaRegistry:
    url: https://10.99.0.1:8081
    user: console
    passwordSecret: {name: passwords}
    authoritySecret: {name: company, key: tls.crt}
# An application that is ready only once it has written a record.
extraObjects:
  - apiVersion: v1
    kind: Pod
    metadata: {name: shop}
    spec:
      terminationGracePeriodSeconds: 0
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      initContainers:
        - name: produce
          image: localhost/application:test
          command: [kcat, -P, -t, orders, -p0, -k, first, -b, "{{ .Release.Name }}-quire.logs.svc:9092", -X, security.protocol=SASL_SSL,
            -X, sasl.mechanism=SCRAM-SHA-512, -X, sasl.username=shop, -X, sasl.password=$(PASSWORD), -X, ssl.ca.location=/quire/ca.crt,
            -X, message.timeout.ms=20000, /quire/ca.crt]
          env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: passwords, key: password}}}]
          volumeMounts: [{name: authority, mountPath: /quire}]
          securityContext: &restricted {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      containers: [{name: sleep, image: "localhost/application:test", securityContext: *restricted}]
      volumes: [{name: authority, configMap: {name: team-quire-authority, items: [{key: ca.crt, path: ca.crt}]}}]
