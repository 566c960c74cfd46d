# shellcheck shell=bash
# Starts and stops the three-member etcd cluster from which scripts/etcd-move migrates, and creates
# its users. hosts.sh defines the addresses $NET.1 to $NET.3, and the TLS helpers.

# The clients use the public port. etcd listens on the private port when they must not reach it.
readonly PUBLIC=2379 PRIVATE=2479

# etcdctl_as USER PORT ARGUMENT…: runs etcdctl with that user's certificate.
etcdctl_as() { with_certificate "$1" etcdctl --endpoints "$(urls "$2")" "${@:3}"; }

# for_member NUMBER COMMAND…: runs etcd or etcdutl with the flags that identify this member. It
# replaces the shell, so call it in a subshell or in the background.
for_member() {
    exec "${@:2}" --name "e$1" --data-dir "e$1.etcd" \
        --initial-advertise-peer-urls "http://$NET.$1:2380" \
        --initial-cluster "e1=http://$NET.1:2380,e2=http://$NET.2:2380,e3=http://$NET.3:2380"
}

# launch_etcd PORT: starts the members without waiting for them, and puts their pids into `members`.
# They always advertise the public port, because Patroni would otherwise switch to the private one.
launch_etcd() {
    local n flags=()
    if has_tls; then
        flags=(--cert-file "$PWD/pki/etcd/server.crt" --key-file "$PWD/pki/etcd/server.key"
            --trusted-ca-file "$PWD/pki/etcd/ca.crt" --client-cert-auth)
    fi
    members=()
    for n in 1 2 3; do
        for_member $n etcd --listen-peer-urls "http://$NET.$n:2380" \
            --listen-client-urls "$SCHEME://$NET.$n:$1" --quota-backend-bytes "${QUOTA:-0}" \
            --advertise-client-urls "$SCHEME://$NET.$n:$PUBLIC" "${flags[@]}" 2>>etcd$n.log &
        members+=($!)
    done
}

start_etcd() {
    launch_etcd "$1"
    await 60 "etcd serves on port $1" etcdctl_as root "$1" endpoint health
}

stop_etcd() {
    kill -KILL "${members[@]}"
    wait "${members[@]}" || true
} 2>/dev/null

# add_user NAME PASSWORD_FLAG PREFIX…: creates a user and a role that may read and write the
# prefixes.
add_user() {
    local prefix
    etcdctl_as root $PRIVATE user add "$1" "$2"
    etcdctl_as root $PRIVATE role add "$1"
    etcdctl_as root $PRIVATE user grant-role "$1" "$1"
    for prefix in "${@:3}"; do
        etcdctl_as root $PRIVATE role grant-permission "$1" --prefix readwrite "$prefix"
    done
}

add_users() {
    add_user root --no-password
    add_user app --no-password /app/
    add_user kube-apiserver-etcd-client --no-password
    # In etcd, only the root role may compact the history or query the status.
    etcdctl_as root $PRIVATE user grant-role kube-apiserver-etcd-client root
    add_user go --new-user-password=secret /go/
    add_user patroni --new-user-password=secret /service/
    add_user vault --new-user-password=secret /vault/
    etcdctl_as root $PRIVATE auth enable
} >>users.log

# Starts etcd on the public port. Runs with TLS also have users, which are first created on the
# private port.
install_etcd() {
    if has_tls; then
        start_etcd $PRIVATE
        add_users
        stop_etcd
    fi
    start_etcd $PUBLIC
}
