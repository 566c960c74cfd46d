#!/bin/bash
# Runs a real Kubernetes (control plane, kubelets, containerd, cluster DNS, volumes) in namespaces
# of this machine. It has no route to the outside, and needs no image registry. Run it as root.
#
#   cluster.sh up DIR                    install missing tools into DIR/tools, and start Kubernetes
#   cluster.sh run DIR COMMAND…          run a command inside, with kubectl and helm on the PATH
#   cluster.sh image DIR NAME:TAG [OPTION…] FILE…
#                                        make an image of programs and their libraries
#       FILE is PATH (becomes /usr/bin/NAME) or PATH=PATH_IN_IMAGE
#       --entrypoint PATH   --env NAME=VALUE   --user UID:GID   --shell (adds busybox)
#   cluster.sh node DIR stop|start NAME  cut the power of a node, or boot it again
#   cluster.sh down DIR                  stop everything; only DIR/tools and DIR/images are kept
#
# Variables for "up": NODES (3), DOMAIN (cluster.local), VOLUMES (24), DNS_CACHE (30 seconds, or 0),
# STORE (a command that serves etcd's API at 127.0.0.1:2379, in place of etcd).
#
# The "hub" is the set of namespaces that runs the control plane and DNS. Each Kubernetes node has
# its own namespaces inside the hub's.

# Below, $dir is DIR, $tools is DIR/tools, and $state is DIR/cluster.
set -euo pipefail
# shellcheck source=scripts/fixtures/cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/../fixtures/cluster.sh"

version=1.34.3
# The hub's address. Node N is 10.200.0.(10+N), and its pods are in 10.244.N.0/24.
hub=10.200.0.1

# init_pid PID_FILE: prints the pid of the init process of the hub or of a node. The file has the
# pid of its parent, `unshare`, and a start time, so that a reused pid is never mistaken for ours.
init_pid() {
    local pid started # Field 22 of /proc/PID/stat is the start time.
    [ -f "$1" ] && read -r pid started <"$1" || return 1
    [ "$(cut -d' ' -f22 "/proc/$pid/stat" 2>/dev/null)" = "$started" ] || return 1
    pgrep -P "$pid"
}

# spawn NAME UNSHARE_OPTIONS ARGUMENT…: runs this script as the init process of new namespaces.
spawn() {
    local name=$1 options=$2
    shift 2
    # shellcheck disable=SC2086
    env -i PATH="$PATH" HOME="$state/home" setsid unshare --net --mount --uts --ipc --pid --fork \
        --kill-child --mount-proc $options "$SCRIPT" "$@" >>"$state/log/$name" 2>&1 </dev/null &
    echo "$! $(cut -d' ' -f22 "/proc/$!/stat")" >"$state/$name.pid"
}

# daemon COMMAND…: starts the command in the background. Its log is named after $node and the
# command.
daemon() { "$@" >>"$state/log/${node:+$node-}$1" 2>&1 & }

# Succeeds if this process runs in the hub's namespaces.
is_inside() { [ "${KUBECONFIG:-}" = "$state/kubeconfig" ] && [ "$(uname -n)" = hub ]; }

# inside COMMAND…: runs the command in the hub's namespaces.
inside() {
    local pid
    if is_inside; then "$@"; return; fi
    pid=$(init_pid "$state/hub.pid") || fail "no cluster runs in $dir"
    nsenter -t "$pid" -n -m -p -u -i --wdns="$PWD" env -u http_proxy -u https_proxy -u HTTP_PROXY \
        -u HTTPS_PROXY KUBECONFIG="$state/kubeconfig" HOME="$state/home" "$@"
}

install_tools() {
    local missing=() pair
    for pair in ip:iproute2 nft:nftables openssl:openssl pgrep:procps gcc:gcc strip:binutils \
        jq:jq; do
        command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    if ((${#missing[@]})); then
        apt-get update -qq
        apt-get install -qq -y --no-install-recommends libc6-dev "${missing[@]}"
    fi
    if [ ! -x "$tools/conda/bin/kubelet" ]; then
        command -v micromamba >/dev/null || fail "install micromamba, which fetches Kubernetes"
        micromamba create -q -y -p "$tools/conda" --override-channels -c conda-forge \
            kubernetes-{server,node,client}=$version kubernetes-helm coredns
    fi
    if [ ! -x "$tools/debian/usr/bin/etcdctl" ]; then
        # Only unpack the packages, because installing them would start servers on the machine.
        local packages=(containerd runc containernetworking-plugins etcd-{server,client}
            busybox-static) file
        rm -rf "$tools/new" "$tools/debian" && mkdir -p "$tools/new"
        (cd "$tools/new" && { apt-get download -qq "${packages[@]}" ||
            { apt-get update -qq && apt-get download -qq "${packages[@]}"; }; }) \
            2>"$tools/apt.log" || fail "could not download packages; see $tools/apt.log"
        for file in "$tools"/new/*.deb; do dpkg -x "$file" "$tools/new/root"; done
        mv "$tools/new/root" "$tools/debian" && rm -r "$tools/new"
    fi
    mkdir -p "$tools/bin"
    ln -sf "$tools"/conda/bin/{kube*,helm,coredns} "$tools"/debian/usr/bin/{containerd*,ctr,etcd} \
        "$tools"/debian/usr/{bin/etcdctl,sbin/runc} "$tools/bin"
    # The program of each pod's sandbox container, which only waits.
    [ -x "$tools/pause" ] || gcc -static -Os -s -x c -o "$tools/pause" - <<'END'
#include <signal.h>
#include <unistd.h>
static void leave(int number) { (void)number; _exit(0); }
int main(void) {
    signal(SIGTERM, leave);
    signal(SIGINT, leave);
    signal(SIGCHLD, SIG_IGN); /* The kernel then reaps orphans. */
    for (;;) pause();
}
END
}

make_credentials() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
    local signed=(-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE)
    (
        cd "$state/pki"
        "${new[@]}" -subj /CN=test-ca -keyout ca.key -out ca.crt
        "${new[@]}" "${signed[@]}" -subj /CN=apiserver -keyout api.key -out api.crt \
            -addext "subjectAltName=IP:$hub,IP:10.96.0.1,DNS:kubernetes.default.svc"
        "${new[@]}" "${signed[@]}" -subj /O=system:masters/CN=admin -keyout admin.key -out admin.crt
        openssl genrsa -out accounts.key 2048
    ) 2>"$state/log/openssl"
    cat >"$state/kubeconfig" <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters:
- name: test
  cluster: {server: "https://$hub:6443", certificate-authority: $state/pki/ca.crt}
users:
- name: admin
  user: {client-certificate: $state/pki/admin.crt, client-key: $state/pki/admin.key}
END
    chmod 600 "$state/kubeconfig"
}

# Creates cgroups below those of the caller, so that the caller's limits also apply to Kubernetes.
make_cgroups() {
    local controller path group name
    name=kubernetes-$(cksum <<<"$dir" | cut -d' ' -f1)
    [ -d /sys/fs/cgroup/memory ] || fail "only cgroup v1 is supported"
    while IFS=: read -r _ controller path; do
        [ -n "$controller" ] || continue
        group=/sys/fs/cgroup/${controller#name=}${path%/}/$name
        mkdir -p "$group"
        echo "$controller $group" >>"$state/cgroups"
        # By default, the whole cgroup would get only as much CPU as a single process.
        [ "$controller" != cpu ] || echo 4096 >"$group/cpu.shares"
        if [ "$controller" = cpuset ]; then
            cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
            cat "$group/../cpuset.mems" >"$group/cpuset.mems"
            echo 1 >"$group/cgroup.clone_children"
        fi
    done </proc/self/cgroup
}

# join_cgroups NAME: moves this shell into a child cgroup NAME of each cgroup from make_cgroups.
join_cgroups() {
    local group
    while read -r _ group; do
        mkdir -p "$group/$1"
        echo "$BASHPID" >"$group/$1/cgroup.procs"
    done <"$state/cgroups"
}

# Starts the control plane's store, at 127.0.0.1:2379.
start_store() {
    if [ -n "$STORE" ]; then
        (cd "$state" && node=store daemon bash -c "$STORE")
        return
    fi
    daemon etcd --data-dir "$state/etcd" --unsafe-no-fsync --logger zap --log-level warn \
        --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
        --listen-peer-urls http://127.0.0.1:2380
}

# The hub's init process: sets up the network, and runs the control plane and DNS.
hub_init() {
    local pki=$state/pki
    local client=(--kubeconfig "$state/kubeconfig" --leader-elect=false --secure-port 0)
    join_cgroups hub
    hostname hub
    ip link set lo up
    ip link add nodes type bridge
    ip address add $hub/24 dev nodes
    ip link set nodes up
    echo 1 >/proc/sys/net/ipv4/ip_forward
    cat >"$state/Corefile" <<END
$DOMAIN:53 {
    bind $hub
    errors
    kubernetes $DOMAIN {
        kubeconfig $state/kubeconfig test
        ttl 30
    }
    $( ((DNS_CACHE == 0)) || echo "cache $DNS_CACHE")
}
.:53 {
    bind $hub
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    start_store
    await 60 "the store listens" bash -c ': </dev/tcp/127.0.0.1/2379'
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 \
        --bind-address $hub --advertise-address $hub --service-cluster-ip-range 10.96.0.0/16 \
        --authorization-mode RBAC --client-ca-file "$pki/ca.crt" \
        --tls-cert-file "$pki/api.crt" --tls-private-key-file "$pki/api.key" \
        --kubelet-client-certificate "$pki/admin.crt" --kubelet-client-key "$pki/admin.key" \
        --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$pki/accounts.key" \
        --service-account-signing-key-file "$pki/accounts.key"
    await 180 "the API server is ready" kubectl --kubeconfig "$state/kubeconfig" get --raw /readyz
    daemon kube-controller-manager "${client[@]}" --root-ca-file "$pki/ca.crt" \
        --service-account-private-key-file "$pki/accounts.key" \
        --flex-volume-plugin-dir "$state/flex"
    daemon kube-scheduler "${client[@]}"
    daemon coredns -conf "$state/Corefile"
    # `up` waits for this file. Then stay alive, because the namespaces end with their init process.
    touch "$state/hub.ready"
    while :; do sleep 3600 & wait $!; done
}

# start_node NAME: boots a node, and connects it to the hub. Runs in the hub's namespaces.
start_node() {
    local number=${1#node} pid
    init_pid "$state/$1.pid" >/dev/null && fail "$1 runs already"
    (join_cgroups "$1" && spawn "$1" --cgroup node-init "$dir" "$1")
    await 20 "$1 runs" init_pid "$state/$1.pid"
    pid=$(init_pid "$state/$1.pid")
    ip link delete "$1" 2>/dev/null || true
    ip link add "$1" type veth peer name eth0 address "02:00:00:00:00:$((10 + number))" netns "$pid"
    ip link set "$1" master nodes up
    ip route replace "10.244.$number.0/24" via "10.200.0.$((10 + number))"
}

# node_init NAME: a node's init process. Sets up its mounts and network, and runs its kubelet.
node_init() {
    node=$1
    local number=${1#node} own=$state/$1 controller setting other file
    local address=10.200.0.$((10 + number))
    hostname "$node"
    mkdir -p "$own"/{lib,log,cni}
    mount -n -t tmpfs tmpfs /run
    mount --bind "$own/lib" /var/lib
    mount --bind "$own/log" /var/log
    mount -t sysfs -o ro sysfs /sys
    # Mount each cgroup hierarchy again, so that the node sees its own cgroup as the root.
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r controller _; do
        mkdir "/sys/fs/cgroup/${controller#name=}"
        mount -t cgroup -o "${controller/#name=/none,name=}" cgroup \
            "/sys/fs/cgroup/${controller#name=}"
    done <"$state/cgroups"
    # A kubelet writes these kernel settings, which would affect the whole machine. Mount an
    # ordinary file over each, with the value that the kubelet wants.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=/run/$(basename "${setting%=*}")
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    mount --bind /dev/null /dev/kmsg # Hide the kernel's log too.
    mount --make-rshared /

    ip link set lo up
    await 20 "the network is connected" ip link set eth0 up
    ip address add "$address/24" dev eth0
    ip route add default via $hub
    for other in $(seq "$NODES"); do
        ((other == number)) || ip route add "10.244.$other.0/24" via "10.200.0.$((10 + other))"
    done
    echo 1 >/proc/sys/net/ipv4/ip_forward

    # The record of assigned addresses survives a reboot, so that a new pod gets a new address.
    cat >"$own/cni/10-pods.conflist" <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "pods", "isGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24",
    "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
    cat >"$own/containerd.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$tools/debian/usr/lib/cni"
conf_dir = "$own/cni"
END
    if [ -e "$own/has-booted" ]; then give_pods_new_boot_id "$own"; fi
    touch "$own/has-booted"
    cat >"$own/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {x509: {clientCAFile: $state/pki/ca.crt}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$hub]
clusterDomain: $DOMAIN
resolvConf: ""
cgroupDriver: cgroupfs
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
volumePluginDir: /var/lib/flex
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
    daemon containerd --config "$own/containerd.toml"
    await 60 "containerd runs" ctr version
    for file in "$dir"/images/*.tar; do ctr -n k8s.io images import "$file"; done
    daemon kubelet --config "$own/kubelet.yaml" --kubeconfig "$state/kubeconfig" \
        --node-ip "$address" --node-labels "topology.kubernetes.io/zone=zone$number"
    # The zeroes keep kube-proxy from changing the machine's connection tracking settings.
    daemon kube-proxy --kubeconfig "$state/kubeconfig" --proxy-mode nftables \
        --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
    while :; do sleep 3600 & wait $!; done
}

# give_pods_new_boot_id NODE_FOLDER: all nodes share one kernel, whose boot ID never changes. To
# imitate a reboot, a hook mounts a new ID into the /proc of each container on this node.
give_pods_new_boot_id() {
    local hook="mount --bind $1/boot_id proc/sys/kernel/random/boot_id"
    cat /proc/sys/kernel/random/uuid >"$1/boot_id"
    ctr oci spec | jq --arg hook "$hook" 'del(.process.rlimits) | .hooks.createContainer =
        [{path: "/bin/sh", args: ["sh", "-c", $hook], env: ["PATH=/usr/bin:/bin"]}]' >"$1/spec.json"
    cat >>"$1/containerd.toml" <<END
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "$1/spec.json"
END
}

# Prints the manifests of the volumes. Their type is "local", so the kubelet applies fsGroup. All
# nodes see the same folders, so a volume follows its pod as a cloud disk does. Each volume is used
# only once, and its size is not enforced.
volumes() {
    local number
    cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: standard, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    for number in $(seq "$VOLUMES"); do
        mkdir -p "$state/volumes/volume$number/lost+found"
        chmod 700 "$state/volumes/volume$number/lost+found"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume$number}
spec:
  storageClassName: standard
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $state/volumes/volume$number}
  nodeAffinity:
    required:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]
END
    done
}

# make_image NAME:TAG [OPTION…] FILE…: writes an image archive, and sets `archive` to its path.
make_image() {
    local name=$1 work root entrypoint='' user='' variables='"PATH=/usr/bin"' from to library sum
    shift
    work=$(mktemp -d "$dir/image.XXXXXX")
    root=$work/root
    mkdir -p "$root/usr/bin" "$dir/images"
    ln -s usr/bin "$root/bin"
    while (($#)); do
        case $1 in
        --entrypoint) entrypoint="\"$2\"" && shift ;;
        --env) variables+=",\"$2\"" && shift ;;
        --user) user=$2 && shift ;;
        --shell)
            cp "$tools/debian/bin/busybox" "$root/usr/bin"
            for to in $("$root/usr/bin/busybox" --list); do
                [ -e "$root/usr/bin/$to" ] || ln -s busybox "$root/usr/bin/$to"
            done
            ;;
        *)
            from=${1%%=*} to=/usr/bin/${1##*/}
            [[ $1 != *=* ]] || to=${1#*=}
            install -D -m 755 "$from" "$root$to"
            strip "$root$to" 2>/dev/null || true
            # Copy the shared libraries and the dynamic loader. readelf finds the loader of a
            # program that has no libraries, such as kubectl, for which ldd does not list it.
            for library in $({ ldd "$from"; readelf -l "$from" | grep interpreter:; } 2>/dev/null |
                grep -o '/[^] ]*' || true); do
                install -D -m 755 "$library" "$root$library"
            done
            ;;
        esac
        shift
    done
    chmod -R a+rX "$root"
    tar -C "$root" --owner 0 --group 0 -cf "$work/layer.tar" .
    sum=$(sha256sum <"$work/layer.tar")
    cat >"$work/config.json" <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux",
 "config": {"User": "$user", "Env": [$variables], "Entrypoint": [$entrypoint]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:${sum%% *}"]}}
END
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$name\"], \"Layers\": [\"layer.tar\"]}]" \
        >"$work/manifest.json"
    archive=$dir/images/${name//[\/:]/_}.tar
    tar -C "$work" -cf "$archive" manifest.json config.json layer.tar
    rm -r "$work"
}

# import_image ARCHIVE: loads the image on all running nodes. Runs in the hub's namespaces.
import_image() {
    local file pid
    for file in "$state"/node*.pid; do
        pid=$(init_pid "$file") || continue
        nsenter -t "$pid" -n -m -p ctr -n k8s.io images import "$1" >/dev/null
    done
}

power_off() {
    local pid
    pid=$(init_pid "$state/$1.pid") || return 0
    kill -KILL "$pid" # The kernel then kills all other processes in its namespace.
    await 60 "$1 has stopped" test ! -e "/proc/$pid"
}

up() {
    local number
    # Each node mounts its own /run, /var/lib and /var/log, which would hide a DIR below them.
    case $dir/ in
    /run/* | /var/lib/* | /var/log/* | *[[:space:]]*) fail "nodes cannot use $dir" ;;
    esac
    init_pid "$state/hub.pid" >/dev/null && fail "a cluster runs in $dir already"
    down
    mkdir -p "$tools" "$state"/{log,pki,home}
    install_tools
    echo "NODES=${NODES:-3} DOMAIN=${DOMAIN:-cluster.local} VOLUMES=${VOLUMES:-24}" \
        "DNS_CACHE=${DNS_CACHE:-30} STORE=${STORE:+$(printf %q "$STORE")}" >"$state/settings"
    # shellcheck source=/dev/null
    . "$state/settings"
    make_credentials
    make_image localhost/pause:1 --entrypoint /usr/bin/pause --user 65535:65535 "$tools/pause"
    make_cgroups
    spawn hub '' hub-init "$dir"
    await 200 "the control plane runs" test -e "$state/hub.ready"
    for number in $(seq "$NODES"); do inside "$SCRIPT" start-node "$dir" "node$number"; done
    volumes | inside kubectl create -f - >/dev/null
    for number in $(seq "$NODES"); do
        await 200 "node$number is ready" \
            inside kubectl wait --for condition=Ready --timeout 20s "node/node$number"
    done
    await 60 "the controllers run" inside kubectl get serviceaccount default
    echo "Kubernetes $version with $NODES nodes is ready after $SECONDS s"
}

down() {
    local group
    power_off hub
    if [ -f "$state/cgroups" ]; then
        while read -r _ group; do
            [ ! -d "$group" ] || await 30 "$group is deleted" find "$group" -depth -type d -delete
        done <"$state/cgroups"
    fi
    [ ! -d "$state/pki" ] || rm -rf --one-file-system "$state"
}

(($# >= 2)) || usage
((EUID == 0)) || fail "this script needs root"
action=$1 dir=$(realpath -m "$2")
shift 2
tools=$dir/tools state=$dir/cluster LOGS=$dir/cluster/log
export PATH=$tools/bin:$PATH:/usr/sbin:/sbin
# shellcheck source=/dev/null
[ ! -f "$state/settings" ] || [ "$action" = up ] || . "$state/settings"

case $action in
up | down)
    ! is_inside || fail "$action does not work from inside the cluster"
    "$action"
    ;;
run) inside "$@" ;;
image)
    make_image "$@"
    if is_inside || init_pid "$state/hub.pid" >/dev/null; then
        inside "$SCRIPT" import-image "$dir" "$archive"
    fi
    ;;
node) inside "$SCRIPT" "${1:?stop or start}-node" "$dir" "${2:?the name of a node}" ;;
# These actions are internal: the script calls itself with them inside the namespaces.
hub-init | node-init | start-node | stop-node | import-image)
    [ $$ = 1 ] || is_inside || fail "$action is not for use from outside"
    case $action in
    stop-node) power_off "$1" ;;
    *) "${action/-/_}" "$@" ;;
    esac
    ;;
*) fail "unknown command $action" ;;
esac
