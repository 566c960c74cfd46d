# What a kubelet does: mounts, containers and probes, as the manifests say. Part of scripts/pods.

# The address of each pod, and port, path and timeout of each probe that was asked before.
declare -A addresses probes
# The last number of the newest address.
newest_address=9

manifest() { $PYTHON scripts/pods.d/manifest.py "$@"; }

# mount_files FOLDER GROUP FILE…: as the kubelet mounts a ConfigMap or a Secret. Given again, it
# replaces all files at once, by the link ..data.
mount_files() {
    local folder=$1 group=$2 new old file
    shift 2
    mkdir -p "$folder"
    chown "0:$group" "$folder"
    chmod 3777 "$folder"
    new=$(mktemp -d "$folder/..$(date -u +%Y_%m_%d_%H_%M_%S).XXXXXXXXX")
    cp -- "$@" "$new"
    chown -R "0:$group" "$new"
    chmod 0440 "$new"/*
    chmod 2755 "$new"
    old=$(readlink "$folder/..data" || true)
    ln -s "${new##*/}" "$folder/..data_tmp"
    mv -T "$folder/..data_tmp" "$folder/..data"
    for file in "$@"; do
        [ -L "$folder/${file##*/}" ] || ln -s "..data/${file##*/}" "$folder/${file##*/}"
    done
    [ -z "$old" ] || rm -r "${folder:?}/$old"
}

# mount_volume FOLDER GROUP: as the kubelet gives a volume to fsGroup with the policy
# OnRootMismatch: all files, unless the folder itself is right already.
mount_volume() {
    mkdir -p "$1"
    [ "$(stat -c %g "$1")" != "$2" ] || [ $((0$(stat -c %a "$1") & 02770)) != $((02770)) ] ||
        return 0
    chgrp -R "$2" "$1"
    find "$1" -type d -exec chmod ug+rwx,g+s {} +
    find "$1" -type f -exec chmod ug+rw {} +
}

# start_container NAME FILE OBJECT CONTAINER FOLDER FLAG…: with what the manifest says. It is
# never restarted, so that no crash goes unnoticed.
start_container() {
    local name=$1 words
    mapfile -d '' words < <(manifest "$2" "$3" run "$4" "$5")
    shift 5
    docker run --detach --pull never --name "$name" "$@" "${words[@]}" >/dev/null
}

# new_network POD: sets `network` to the flags for an address that no pod had before, the pod's name
# in Kubernetes' DNS, and the names that are completed by it.
new_network() {
    addresses[$1]=$NETWORK.$((++newest_address))
    network=(--hostname="$1" --network=pods --ip="${addresses[$1]}"
        --network-alias="$1.paxos.$NAMESPACE.svc.cluster.local"
        --dns="$NETWORK.1" --dns-option=ndots:5 --dns-search="$NAMESPACE.svc.cluster.local"
        --dns-search=svc.cluster.local --dns-search=cluster.local)
}

start_node() {
    local network
    mount_volume "$S/$1/data" "$GROUP"
    mount_files "$S/$1/config" "$GROUP" "$S/settings/config.yaml"
    new_network "$1"
    start_container "$1" "$S/cluster.yaml" StatefulSet/paxos paxos "$S/$1" "${network[@]}"
}

# The containers of a pod share a network, which a container of its own holds.
start_application() {
    local network
    mount_files "$S/application/key" "$GROUP" "$S"/secret/*
    mount_volume "$S/application/sockets" "$GROUP"
    new_network application
    docker run --detach --pull never --name application-network "${network[@]}" \
        tools sleep infinity >/dev/null
    local join=--network=container:application-network
    start_container application-paxos $APPLICATION Deployment/application paxos \
        "$S/application" $join
    passes startupProbe application
    start_container application $APPLICATION Deployment/application application \
        "$S/application" $join
}

# probe POD PROBE: asks as the kubelet does.
probe() {
    local file=$S/cluster.yaml object=StatefulSet/paxos port path timeout
    [ "$1" != application ] || file=$APPLICATION object=Deployment/application
    : "${probes[$object/$2]:=$(manifest "$file" $object probe paxos "$2")}"
    read -r port path timeout <<<"${probes[$object/$2]}"
    inside curl --silent --show-error --fail --noproxy '*' --max-time "$timeout" \
        "http://${addresses[$1]}:$port$path"
}

# passes PROBE POD…: waits until each does. The kubelet, too, asks again after a failure.
passes() {
    local pod
    for pod in "${@:2}"; do until_true "$pod passes its $1" probe "$pod" "$1"; done
}
