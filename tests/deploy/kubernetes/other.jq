# Takes the objects of other.yaml, and prints each expectation that fails.
def kind($kind): .[] | select(.kind == $kind);
def expect($what; found; $expected): [found] | select(. != $expected) | "\($what): \(tojson)";

(kind("StatefulSet").spec.template) as $broker
| map(select(.spec.template)) as $workloads
| def selected: . as $labels | [$workloads[] | select(.spec.template.metadata.labels | . + $labels == .).kind] | join("+");
  def peer: (.podSelector | values | .matchLabels | if . then selected else "namespace" end) // .ipBlock.cidr // "clients";

expect("common labels"; [.[], $workloads[].spec.template | .metadata.labels.cost] | unique[]; ["4711"]),
expect("common annotations"; map(.metadata.annotations.note) | unique[]; ["a: #b\n'c'"]),
expect("the brokers' pod"; $broker | .metadata.labels.tier, (.spec | .serviceAccountName, .terminationGracePeriodSeconds);
    ["true", "mine", 1000000]),
expect("containers"; $broker.spec | .initContainers[].name, .containers[].name; ["rack", "first", "broker", "sidecar"]),
expect("overrides"; $broker.spec.containers[0] | .securityContext.readOnlyRootFilesystem, .livenessProbe.failureThreshold; [false, 9]),
expect("sources"; $broker.spec.containers[0].env[] | "\(.name)=\(.value)" | scan("^QUIRE_MIRROR_SOURCES_(.*)")[];
    ["EU-1_BOOTSTRAP=a.example.com:1", "EU-1_CERTIFICATE_FILE=/run/quire-mirror/eu-1/tls.crt",
        "EU-1_KEY_FILE=/run/quire-mirror/eu-1/tls.key", "EU-1_PASSWORD_FILE=/run/quire-mirror/eu-1/password", "EU-1_USER=$$(POD_NAME)",
        "OPEN_BOOTSTRAP=a.example.com:1,b.example.com:2", "OPEN_BYTES_PER_SECOND=50000000", "OPEN_TLS=false"]),
expect("the sources' secrets";
    $broker.spec | .containers[0].volumeMounts[], .volumes[] | select(.name == "quire-mirror")
        | .mountPath // (.projected.sources[].secret | "\(.name) \(.items[].key) \(.items[].path)");
    ["/run/quire-mirror", "own tls.crt eu-1/tls.crt", "own tls.key eu-1/tls.key", "old pass eu-1/password"]),
expect("archive";
    $broker.spec.containers[0].env[] | "\(.name)=\(.value // .valueFrom.secretKeyRef.key)" | scan("^QUIRE_ARCHIVE_(.*)")[];
    ["CA_FILE=/run/quire-archive/ca.crt", "ENDPOINT=https://s3.example.com", "SECRET_ACCESS_KEY_FILE=/run/quire-archive/secret",
        "URL=s3://logs/quire", "ACCESS_KEY_ID=id"]),
expect("the archive's secrets";
    $broker.spec | .containers[0].volumeMounts[], .volumes[] | select(.name == "quire-archive")
        | .mountPath // (.projected.sources[].secret | "\(.name) \(.items[].key) \(.items[].path)");
    ["/run/quire-archive", "company ca.crt ca.crt", "s3 AWS_SECRET_ACCESS_KEY secret"]),
expect("groups"; kind("ConfigMap").data["values.json"] | values | fromjson.groups[];
    [{name: "mailers", config: {"share.delivery.count.limit": 3}}]),
expect("affinity"; $broker.spec.affinity.podAntiAffinity[][].podAffinityTerm.topologyKey;
    ["row", "topology.kubernetes.io/zone", "kubernetes.io/hostname"]),
expect("spread"; $broker.spec.topologySpreadConstraints[] | [.topologyKey, .whenUnsatisfiable, (.labelSelector.matchLabels | selected)];
    [["row", "ScheduleAnyway", "StatefulSet"], ["topology.kubernetes.io/zone", "DoNotSchedule", "StatefulSet"]]),
expect("accounts"; kind("ServiceAccount").metadata.name, kind("ClusterRoleBinding").subjects[].name; ["other-quire-apply", "mine"]),
expect("selectors"; kind("StatefulSet", "PodDisruptionBudget", "PodMonitor", "Deployment").spec.selector.matchLabels | selected;
    ["StatefulSet", "StatefulSet", "StatefulSet", "Deployment"]),
expect("the token for metrics";
    ($broker.spec.containers[0].env[] | select(.name == "QUIRE_ADMIN_TOKEN_FILE").value),
        kind("PodMonitor").spec.podMetricsEndpoints[].authorization.credentials;
    ["/run/quire/metrics-token", {name: "mine", key: "metrics-token"}]),
expect("Services"; kind("Service") | [.metadata.name, (.spec.selector | selected)] | select(.[1] != "");
    [["other-quire-console", "Deployment"], ["other-quire", "StatefulSet"], ["other-quire-outside-bootstrap", "StatefulSet"]]),
expect("load balancers";
    kind("Service") | select(.spec.type == "LoadBalancer") | [(.metadata.annotations | .host, .internal), .spec.loadBalancerSourceRanges[]];
    [(range(5) | "other-quire-\(.).example.org"), null | [., "true", "198.51.100.0/24"]]),
expect("policies";
    kind("NetworkPolicy").spec | (.podSelector.matchLabels | selected),
        (.ingress[] | [(.ports[] | "\(.port)/\(.protocol)"), (.from[]? | peer)] | join(" "));
    ["StatefulSet", "9441/UDP StatefulSet", "9440/TCP 9440/UDP StatefulSet Job Deployment clients", "9644/TCP namespace",
        "9093/TCP 192.0.2.0/24", "9094/TCP", "Deployment", "9640/TCP"]),
expect("the console's secrets"; kind("Deployment").spec.template.spec.volumes | [.. | .secret? | values | .name // .secretName] | unique[];
    ["client", "registry"])
