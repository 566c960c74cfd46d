# shellcheck shell=bash
# Creates the network and the TLS certificates for scripts/etcd-move. The three servers (first etcd,
# and later our sidecars) have the addresses $NET.1 to $NET.3 on a bridge. $HOSTS lists the clients.
# Each gets a "host", a network namespace that reaches only that bridge.

readonly NET=192.0.2
# The address of the client `kubernetes` is fixed, because its certificate contains the address.
readonly API_SERVER=$NET.11

make_hosts() {
    local n host address
    # `ip netns` creates files in /run. A private /run keeps them off the real machine.
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add name servers up address 02:00:00:00:00:01 type bridge
    for n in 1 2 3; do ip address add $NET.$n/24 dev servers; done
    n=12
    for host in $HOSTS; do
        if [ "$host" = kubernetes ]; then address=$API_SERVER; else address=$NET.$((n++)); fi
        ip netns add "$host"
        ip link add name "$host" up master servers type veth peer name eth0 netns "$host"
        ip -n "$host" address add "$address/24" dev eth0
        ip -n "$host" link set eth0 up
        ip -n "$host" link set lo up
    done
}

has_host() { [[ " $HOSTS " == *" $1 "* ]]; }
has_tls() { [ "$SCHEME" = https ]; }

# on HOST FUNCTION ARGUMENT…: runs the function in the host's network namespace. Does nothing if
# this run does not include the host.
on() { ! has_host "$1" || nsenter --net="/run/netns/$1" "$SCRIPT" --call "${@:2}"; }

# urls PORT: prints the URLs of the three servers.
urls() { echo "$SCHEME://$NET.1:$1,$SCHEME://$NET.2:$1,$SCHEME://$NET.3:$1"; }

# with_certificate USER COMMAND…: runs the command with that user's TLS flags, if TLS is in use.
with_certificate() {
    local flags=()
    if has_tls; then flags=(--cacert pki/etcd/ca.crt --cert "pki/$1.crt" --key "pki/$1.key"); fi
    "${@:2}" "${flags[@]}"
}

# issue NAME SUBJECT [EXTENSION]: issues a certificate from etcd's CA, by default for a client.
issue() {
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "$2" -keyout "pki/$1.key" |
        openssl x509 -req -CA pki/etcd/ca.crt -CAkey pki/etcd/ca.key -out "pki/$1.crt" \
            -extfile <(echo "${3:-extendedKeyUsage=clientAuth}")
}

make_certificates() {
    # If Kubernetes is a client, kubeadm creates etcd's CA and certificates, as in a real cluster.
    if has_host kubernetes; then
        kubeadm_config "local: {serverCertSANs: [$NET.1, $NET.2, $NET.3]}" >stacked.yaml
        kubeadm init phase certs all --config stacked.yaml
    else
        mkdir -p pki/etcd
        openssl req -x509 -nodes -subj /CN=ca -keyout pki/etcd/ca.key -out pki/etcd/ca.crt
        issue etcd/server /CN=server "subjectAltName=IP:$NET.1,IP:$NET.2,IP:$NET.3"
        issue apiserver-etcd-client /CN=kube-apiserver-etcd-client
    fi
    issue root /CN=root
    issue app /CN=app
    issue vault /CN=vault
    # Patroni uses etcd's JSON gateway, which refuses a certificate that has a common name.
    issue patroni /O=patroni
    chown nobody pki/patroni.key
    # The sidecars read the password of etcd's users from this file.
    echo secret >password
} >certificates.log 2>&1
