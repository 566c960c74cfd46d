# shellcheck shell=bash
# Restarts two sidecars gracefully in turn, and changes their users' permissions one sidecar at a
# time. No watch of kube-apiserver or etcdctl may end, and no write may fail. Part of
# scripts/etcd-clients; start_api_server and has_lines are in kubernetes.sh.

readonly RESTARTS=20 MEMBERS=https://127.0.0.1:2371,https://127.0.0.1:2372
readonly CONFIG_MAPS=https://127.0.0.1:6443/api/v1/namespaces/default/configmaps

# make_certificate NAME: writes NAME.key, and NAME.crt with that common name.
make_certificate() {
    logged openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj "/CN=$1" \
        -keyout "$1.key" -out "$1.crt" "${@:2}"
}

make_certificates() {
    local name
    make_certificate ca
    for name in sidecar apiserver anybody; do
        make_certificate $name -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE \
            -addext subjectAltName=IP:127.0.0.1
    done
}

# write_users SIDECAR [,PERMISSION]: writes that sidecar's users, with one additional permission.
write_users() {
    cat >users.new <<END
apiserver: {rights: "write:/registry/,write-prefix:compact_rev_key,compact${2:-}"}
shop: {rights: "write:/shop/${2:-}", password_file: password}
END
    mv users.new "users$1"
}

start_member() {
    local url=https://127.0.0.1:237$1
    paxos sidecar --ssh-config keys/ssh_config --socket off --api-socket off --etcd-listen "$url" \
        --etcd-advertise "$url" --etcd-members $MEMBERS --etcd-users "users$1" \
        --etcd-cert sidecar.crt --etcd-key sidecar.key --etcd-client-ca ca.crt \
        2>>"sidecar$1.log" &
    sidecars[$1]=$!
    await 30 "sidecar $1 serves" \
        curl -sf --cacert ca.crt --cert anybody.crt --key anybody.key "$url/health"
}

# The sidecars disagree about the permissions for three seconds.
add_permission() {
    local sidecar
    for sidecar in 1 2; do
        write_users $sidecar ,read:/prices/
        sleep 3
        await 30 "sidecar $sidecar has the new permission" \
            env ETCDCTL_ENDPOINTS=https://127.0.0.1:237$sidecar etcdctl get /prices/
    done
}

call_api_server() { curl -sS --fail-with-body -k -H 'Authorization: Bearer secret' "$@"; }

write_config_map() {
    call_api_server $CONFIG_MAPS -H 'Content-Type: application/json' \
        -d "{\"metadata\":{\"generateName\":\"written-$1-\"}}"
}

write_with_etcdctl() {
    etcdctl put "/shop/from/$1" written --lease "$lease" && etcdctl lease keep-alive --once "$lease"
}

# keep_writing FUNCTION: calls the function with a new number until the file stop-writing exists.
# Adds a line to FUNCTION.ok for each success, and to the file `failures` for each failure.
keep_writing() {
    local number=0 output
    until [ -e stop-writing ]; do
        number=$((number + 1))
        if output=$("$1" $number 2>&1); then
            echo $number >>"$1.ok"
        else
            echo "$1: ${output//$'\n'/ }" >>failures
        fi
        sleep 0.02
    done
}

# in_background NAME COMMAND…: runs a command that must never exit, with its output in NAME.out.
in_background() {
    { "${@:2}" >"$1.out" 2>"$1.log" || true; echo "$1 ended: $(tail -n 1 "$1.log")" >>failures; } &
}

start_watches() {
    local number revision
    revision=$(etcdctl get /shop/ -w fields | sed -n 's/^"Revision" : //p')
    for number in 1 2 3 4; do
        in_background "watch$number" etcdctl watch --prefix /shop/from/ --rev "$revision"
    done
    in_background api-watch call_api_server --no-buffer "$CONFIG_MAPS?watch"
    in_background keep-alive etcdctl lease keep-alive "$lease"
    # make-mirror keeps its connections for all of its writes, and exits at the first error.
    in_background mirror etcdctl make-mirror --prefix /shop/from/ --dest-prefix /shop/to/ \
        --dest-user "$ETCDCTL_USER" --dest-cacert ca.crt --dest-cert anybody.crt \
        --dest-key anybody.key https://127.0.0.1:2371
}

check_no_failures() {
    grep -h 'etcdserver:\|watch chan error' api6443.log | grep -v compacted >>failures || true
    [ ! -s failures ] ||
        fail "$(wc -l <failures) failures, such as: $(cut -c -300 failures | head -n 5)"
}

check_watches_have_all_writes() {
    local number config_maps keys
    config_maps=$(wc -l <write_config_map.ok)
    keys=$(wc -l <write_with_etcdctl.ok)
    await 30 "the API server's watch has all events" \
        has_lines "$config_maps" grep '"ADDED".*written-' api-watch.out
    for number in 1 2 3 4; do
        await 30 "watch $number has all events" has_lines "$keys" grep -x written "watch$number.out"
    done
    await 30 "the mirror has all keys" \
        has_lines "$keys" etcdctl get --prefix /shop/to/ --print-value-only
    echo "$RESTARTS restarts: $config_maps writes of kube-apiserver, and $keys of etcdctl" >&2
}

test_restarts() {
    local sidecars=() writers=() sidecar round lease writer
    make_certificates
    echo secret >password
    for sidecar in 1 2; do
        write_users $sidecar
        start_member $sidecar
    done
    export ETCDCTL_ENDPOINTS=$MEMBERS ETCDCTL_USER=shop:secret
    export ETCDCTL_COMMAND_TIMEOUT=30s ETCDCTL_DIAL_TIMEOUT=30s
    export ETCDCTL_CACERT=ca.crt ETCDCTL_CERT=anybody.crt ETCDCTL_KEY=anybody.key
    prepare_api_servers
    start_api_server 6443 --etcd-servers=$MEMBERS --etcd-cafile=ca.crt \
        --etcd-certfile=apiserver.crt --etcd-keyfile=apiserver.key
    lease=$(etcdctl lease grant 600 | cut -d ' ' -f 2)
    start_watches
    for writer in write_config_map write_with_etcdctl; do
        keep_writing $writer &
        writers+=($!)
    done
    for round in $(seq $RESTARTS); do
        sidecar=$((round % 2 + 1))
        kill -TERM "${sidecars[sidecar]}"
        wait "${sidecars[sidecar]}"
        start_member $sidecar
        # etcd's client reconnects after a second.
        sleep 1.5
        ((round != RESTARTS / 2)) || add_permission
    done
    touch stop-writing
    wait "${writers[@]}"
    check_no_failures
    check_watches_have_all_writes
    check_no_failures
}
