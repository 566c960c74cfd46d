# shellcheck shell=bash
# Three members of etcd, and their users.

readonly PUBLIC=2379 PRIVATE=2479

# as USER PORT ARGUMENT…: etcdctl with that user's certificate.
as() { with_certificate "$1" etcdctl --endpoints "$(urls "$2")" "${@:3}"; }

# for_member NUMBER COMMAND…: adds the flags that etcd and etcdutl share.
for_member() {
    exec "${@:2}" --name "e$1" --data-dir "e$1.etcd" \
        --initial-advertise-peer-urls "http://$NET.$1:2380" \
        --initial-cluster "e1=http://$NET.1:2380,e2=http://$NET.2:2380,e3=http://$NET.3:2380"
}

# launch_etcd PORT. It always advertises the public port, or Patroni could follow it to the other.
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
    await 60 "etcd serves on port $1" as root "$1" endpoint health
}

stop_etcd() {
    kill -KILL "${members[@]}"
    wait "${members[@]}" || true
} 2>/dev/null

# add_user NAME PASSWORD_FLAG PREFIX…
add_user() {
    local prefix
    as root $PRIVATE user add "$1" "$2"
    as root $PRIVATE role add "$1"
    as root $PRIVATE user grant-role "$1" "$1"
    for prefix in "${@:3}"; do
        as root $PRIVATE role grant-permission "$1" --prefix readwrite "$prefix"
    done
}

add_users() {
    add_user root --no-password
    add_user app --no-password /app/
    add_user kube-apiserver-etcd-client --no-password
    # etcd lets no other role compact, or ask for its status.
    as root $PRIVATE user grant-role kube-apiserver-etcd-client root
    add_user go --new-user-password=secret /go/
    add_user patroni --new-user-password=secret /service/
    add_user vault --new-user-password=secret /vault/
    as root $PRIVATE auth enable
} >>users.log

# Makes the users on the private port, and then serves the public one.
install_etcd() {
    if has_tls; then
        start_etcd $PRIVATE
        add_users
        stop_etcd
    fi
    start_etcd $PUBLIC
}
