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
expect("affinity"; $broker.spec.affinity.podAntiAffinity[][].podAffinityTerm.topologyKey;
    ["row", "topology.kubernetes.io/zone", "kubernetes.io/hostname"]),
expect("spread"; $broker.spec.topologySpreadConstraints[] | [.topologyKey, .whenUnsatisfiable, (.labelSelector.matchLabels | selected)];
    [["row", "ScheduleAnyway", "StatefulSet"], ["topology.kubernetes.io/zone", "DoNotSchedule", "StatefulSet"]]),
expect("accounts"; kind("ServiceAccount").metadata.name, kind("ClusterRoleBinding").subjects[].name; ["other-quire-apply", "mine"]),
expect("selectors"; kind("StatefulSet", "PodDisruptionBudget", "PodMonitor", "Deployment").spec.selector.matchLabels | selected;
    ["StatefulSet", "StatefulSet", "StatefulSet", "Deployment"]),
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
