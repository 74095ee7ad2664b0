# shellcheck shell=bash
# A Kubernetes cluster of four nodes in three zones, in namespaces that reach no other network. Nothing in it enforces a NetworkPolicy,
# or serves a load balancer or an Ingress. The caller sets $work and $repository.
#
#   10.99.0.1     the test, the control plane, DNS, and the only kube-proxy
#   10.99.0.1N    node N, whose pods are in 10.97.N.0/24
#   10.98.0.0/24  Services
: "${work:?}" "${repository:?}"

zones=(a b c a)

# Creates a cgroup in each hierarchy, and lists it with the hierarchy's mount.
create_cgroups() {
    local target type options own cgroup
    while read -r target type options; do
        own=''
        [ "$type" = cgroup2 ] || own=$(grep -E "[:,=]${target##*/}:" /proc/self/cgroup | cut -d: -f3)
        cgroup=$target$own/quire-chart-$$
        mkdir "$cgroup"
        echo "$cgroup $target $type $options" >>"$work/cgroups"
        if [ "$type" = cgroup2 ]; then
            sed -E 's/\w+/+&/g' "$cgroup/cgroup.controllers" >"$cgroup/cgroup.subtree_control"
        elif [ -e "$cgroup/cpuset.cpus" ]; then
            cp "$cgroup"/../cpuset.{cpus,mems} "$cgroup"
            echo 1 >"$cgroup/cgroup.clone_children"
        fi
    done < <(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET,FSTYPE,FS-OPTIONS)
}

remove_cgroups() {
    local cgroup
    while read -r cgroup _; do find "$cgroup" -depth -type d -delete; done <"$work/cgroups"
}

isolate() {
    local path
    mount -t tmpfs tmpfs /run
    mount -t tmpfs tmpfs /var/lib
    # These settings belong to the whole machine, and a kubelet changes them. It gets copies.
    for path in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}}; do
        cat "$path" >"/run/${path##*/}"
        mount --bind "/run/${path##*/}" "$path"
    done
    echo 'nameserver 10.99.0.1' >"$work/resolv.conf"
    mount --bind "$work/resolv.conf" /etc/resolv.conf
    ip link set lo up
    ip link add nodes address 02:00:00:00:00:01 type bridge
    ip address add 10.99.0.1/24 dev nodes
    ip link set nodes up
    ip route add 10.98.0.0/24 dev nodes
    echo 1 >/proc/sys/net/ipv4/ip_forward
}

# build_image NAME CONTAINERFILE FILES
build_image() {
    local buildah=(buildah --root "$work/buildah" --runroot /run/buildah --storage-driver vfs)
    mkdir -p "$work/images"
    "${buildah[@]}" build --quiet --pull=never --format docker --file "$2" --build-context "files=$3" --tag "$1" "$3" >/dev/null
    "${buildah[@]}" push --quiet "$1" "docker-archive:$work/images/${1/:/-}.tar:localhost/$1"
}

# write_image_files TAG BINARY: before isolate, because the licences come from cargo and dpkg.
write_image_files() {
    strip -o "$work/quire-$1" "$2"
    "$repository/config/deploy/image-root" "$work/quire-$1" "$work/files-$1"
}

# It has kcat, and sleeps. It is also each pod's sandbox.
build_application_image() {
    local programs=("$(type -P kcat)" "$(type -P sleep)") file
    for file in $(ldd "${programs[@]}" | grep -o '/[^ :]*' | sort -u); do install -D "$file" "$work/application$file"; done
    printf 'FROM scratch\nCOPY . /\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]\n' >"$work/Containerfile"
    build_image application:test "$work/Containerfile" "$work/application"
}

start_control_plane() {
    local token kind key=$work/apiserver.key certificate=$work/apiserver.crt
    token=$(openssl rand -hex 16)
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=authority -keyout "$work/ca.key" -out "$work/ca.crt" 2>/dev/null
    sign apiserver IP:10.99.0.1,IP:10.98.0.1,DNS:kubernetes.default.svc
    echo "$token,admin,admin,system:masters" >"$work/tokens"
    etcd --data-dir /run/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
        --listen-peer-urls http://127.0.0.1:2380 &>"$work/etcd.log" &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.99.0.1 --service-cluster-ip-range 10.98.0.0/24 \
        --tls-cert-file "$certificate" --tls-private-key-file "$key" --token-auth-file "$work/tokens" --authorization-mode RBAC \
        --kubelet-client-certificate "$certificate" --kubelet-client-key "$key" --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$key" \
        --service-account-signing-key-file "$key" &>"$work/apiserver.log" &
    {
        kubectl config set-cluster test --server https://10.99.0.1:6443 --certificate-authority "$work/ca.crt"
        kubectl config set-credentials admin --token "$token"
        kubectl config set-context test --cluster test --user admin --namespace logs
        kubectl config use-context test
    } >/dev/null
    await "the API server starts" kubectl get --raw /readyz
    kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 --root-ca-file "$work/ca.crt" \
        --flex-volume-plugin-dir /var/lib/plugins &>"$work/controllers.log" &
    kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 &>"$work/scheduler.log" &
    kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override node-0 --masquerade-all --conntrack-max-per-core 0 --oom-score-adj 0 \
        &>"$work/proxy.log" &
    printf '. {\n kubernetes cluster.local {\n kubeconfig %s test\n }\n}\n' "$KUBECONFIG" >"$work/Corefile"
    coredns -conf "$work/Corefile" &>"$work/dns.log" &
    kubectl create namespace logs
    kubectl label namespace logs pod-security.kubernetes.io/enforce=restricted
    # The Prometheus Operator's own schemas are not at hand.
    for kind in PodMonitor PrometheusRule; do
        jq -n --arg kind "$kind" --arg plural "${kind,,}s" '{
            apiVersion: "apiextensions.k8s.io/v1", kind: "CustomResourceDefinition", metadata: {name: "\($plural).monitoring.coreos.com"},
            spec: {group: "monitoring.coreos.com", scope: "Namespaced", names: {$kind, $plural}, versions: [{
                name: "v1", served: true, storage: true,
                schema: {openAPIV3Schema: {type: "object", "x-kubernetes-preserve-unknown-fields": true}}}]}}'
    done | kubectl create -f -
    await "the definitions are served" kubectl get podmonitors,prometheusrules
}

# sign NAME ALTERNATIVE_NAMES: writes NAME.key, and NAME.crt with the whole chain.
sign() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj "/CN=$1" -CA "$work/ca.crt" -CAkey "$work/ca.key" -keyout "$work/$1.key" \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=$2" 2>/dev/null | cat - "$work/ca.crt" >"$work/$1.crt"
}

start_nodes() {
    local number name
    for number in "${!zones[@]}"; do
        name=node-$number
        ip netns add "$name"
        ip link add "$name" master nodes up type veth peer name eth0 netns "$name"
        ip -n "$name" -batch - <<END
address add 10.99.0.1$number/24 dev eth0
link set eth0 up
link set lo up
route add default via 10.99.0.1
END
        ip route add "10.97.$number.0/24" via "10.99.0.1$number"
        nsenter "--net=/run/netns/$name" "$repository/tests/deploy/kubernetes/node" "$work" "$number" "${zones[number]}" \
            &>"$work/$name.log" &
    done
    await "the nodes are ready" kubectl wait --for condition=Ready node/node-{0..3}
}

# Each node has enough directories for all claims of a run.
create_volumes() {
    local volume
    kubectl create -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
END
    for volume in node-{0..3}-{0..7}; do
        mkdir -p "$work/volumes/$volume"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $volume}
spec:
  storageClassName: local
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $work/volumes/$volume}
  nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [${volume%-*}]}]]}}
END
    done | kubectl create -f -
}

# await WHAT COMMAND...
await() {
    local deadline=$((SECONDS + 300))
    until "${@:2}" &>"$work/awaited"; do
        ((SECONDS < deadline)) || fail "timed out: $1: $(tail -n 5 "$work/awaited")"
        sleep 2
    done
}
