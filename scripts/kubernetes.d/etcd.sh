# shellcheck shell=bash
# The stage of scripts/kubernetes in which the Helm chart's sidecars serve etcd's API. It tests the
# import from etcd, TLS, users, and the renewal of secrets. It uses these helpers: `k` is kubectl in
# our namespace, `until_true` repeats a command until it succeeds, `refused TEXT COMMAND…` expects a
# failure with this text, and run_*_guide runs a block of commands from the manual.

readonly MEMBER_DOMAIN=paxos-etcd-headless.paxos.svc.cluster.local

# certificate NAME [OPTION…]: writes NAME.key and a self-signed NAME.crt.
certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
        -subj "/CN=$1" -keyout "$1.key" -out "$1.crt" "${@:2}" 2>/dev/null
}
# signed NAME [OPTION…]: the same, but signed by the test's CA.
signed() { certificate "$@" -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE; }
server_certificate() {
    signed server -addext "subjectAltName=DNS:etcd.paxos.svc,DNS:*.$MEMBER_DOMAIN"
}

# revoke NAME: adds NAME.crt to the revocation list in the Secret etcd-crl.
revoke() {
    local ca=(openssl ca -config ca.conf -name ca -cert ca.crt -keyfile ca.key -md sha256)
    "${ca[@]}" -revoke "$1.crt"
    "${ca[@]}" -gencrl -crldays 2 -out ca.crl
    apply_secret generic etcd-crl --from-file ca.crl
}

apply_secret() {
    k create secret "$@" --dry-run=client --output yaml |
        k apply --server-side --force-conflicts --filename -
}

# The client is a pod in another namespace, without any of the chart's labels.
in_client() { kubectl --namespace default exec --stdin etcdctl -- "$@"; }
etcdctl_without_cert() {
    in_client etcdctl --endpoints https://etcd.paxos.svc:2379 --cacert /ca.crt "$@" </dev/null
}
# etcdctl_as NAME ARGUMENT…: runs etcdctl with the client certificate NAME.crt.
etcdctl_as() { etcdctl_without_cert --cert "/$1.crt" --key "/$1.key" "${@:2}"; }
must_print() { prints "$@" || fail "no \"$1\" from: ${*:2}"; }

# Starts the client pod with three certificates: `shop` names a user of the sidecars, `unlisted`
# names no user, and `revoked` will be on the revocation list.
start_etcd_client() {
    local name
    certificate ca
    server_certificate
    for name in shop unlisted revoked; do signed $name; done
    # `openssl ca` needs this configuration and an empty database to revoke certificates.
    printf '[ca]\ndatabase = revocations\n' >ca.conf
    : >revocations
    echo first >password
    "$CLUSTER" image "$KUBERNETES_DIR" etcdctl:1 --shell "$KUBERNETES_DIR/tools/bin/etcdctl"
    kubectl --namespace default delete pod etcdctl --ignore-not-found --now
    kubectl --namespace default run etcdctl --image etcdctl:1 --command -- sleep 3600
    kubectl --namespace default wait --for condition=Ready --timeout 2m pod/etcdctl
    tar -c ca.crt {shop,unlisted,revoked}.{crt,key} | in_client tar -x -C /
}

# Starts a real etcd with one key, and imports it with the manual's commands.
import_one_key() (
    local url=http://127.0.0.1:2479
    rm -rf default.etcd
    etcd --listen-client-urls $url --advertise-client-urls $url \
        --listen-peer-urls http://127.0.0.1:2480 2>etcd.log &
    trap 'kill $!' EXIT
    until_true "etcd serves" etcdctl --endpoints $url put /shop/old imported
    run_operations_guide "Reach the cluster with paxos-ctl"
    run_install_guide "etcd's API" 2
)

# serves_certificate POD: succeeds if the pod presents the certificate in server.crt.
serves_certificate() {
    prints "$(cat server.crt)" openssl s_client -cert shop.crt -key shop.key \
        -connect "$(k get pod "$1" --output 'jsonpath={.status.podIP}'):2379" </dev/null
}

# `shop` may write under /shop/. `reports` may only read, and logs in with the password "first". A
# password takes precedence over the certificate's name.
etcd_admits_only_users() {
    etcdctl_as shop put /shop/a by-certificate
    must_print by-certificate etcdctl_as unlisted --user reports:first get /shop/a
    refused "permission denied" etcdctl_as shop put /other 1
    refused "permission denied" etcdctl_as unlisted --user reports:first put /shop/a 1
    refused "permission denied" etcdctl_as unlisted get /shop/a
    refused "authentication failed" etcdctl_as shop --user reports:wrong get /shop/a
    # Without a valid certificate the TLS handshake fails, which etcdctl reports as a timeout.
    refused "deadline exceeded" etcdctl_without_cert --command-timeout 2s get /shop/a
    refused "deadline exceeded" etcdctl_as revoked --command-timeout 2s get /shop/a
}

etcd_survives_a_deleted_pod() {
    local members number
    until_true "all members are healthy" etcdctl_as shop endpoint health --cluster
    etcdctl_as shop endpoint status --cluster
    members=$(etcdctl_as shop member list)
    [ "$(grep -c "$MEMBER_DOMAIN" <<<"$members")" = 3 ] || fail "not three members: $members"
    k delete pod paxos-etcd-0 --wait=false
    for number in {1..20}; do etcdctl_as shop put /shop/count "$number" >/dev/null; done
    until_true "the member is back" etcdctl_as shop endpoint health --cluster
    etcdctl_as shop endpoint health --cluster
    [ "$(etcdctl_as shop member list)" = "$members" ] || fail "the list of members has changed"
}

# The sidecars must load a new certificate, password and revocation list without restarting.
etcd_loads_renewed_secrets() {
    local pod before began=$SECONDS
    local containers=(k get pods paxos-etcd-{0..2} --output 'jsonpath={..containerID}')
    before=$("${containers[@]}")
    server_certificate
    apply_secret generic etcd-reports --from-literal password=second
    revoke unlisted
    apply_secret tls etcd-tls --cert server.crt --key server.key
    for pod in paxos-etcd-{0..2}; do
        until_true "$pod has the new certificate" serves_certificate "$pod"
    done
    echo "all sidecars have the new certificate after $((SECONDS - began)) s"
    until_true "the new password works" \
        etcdctl_as shop --user reports:second endpoint health --cluster
    refused "authentication failed" etcdctl_as shop --user reports:first get /shop/a
    refused "deadline exceeded" etcdctl_as unlisted --command-timeout 2s get /shop/a
    [ "$("${containers[@]}")" = "$before" ] || fail "a sidecar was restarted"
}

stage_etcd() {
    empty_namespace
    start_etcd_client
    revoke revoked
    helm install paxos k8s/chart -n paxos --wait \
        --set controller.enabled=true,etcd.awaitImport=true,etcd.clientCRL.secret=etcd-crl
    run_install_guide "etcd's API"
    [ "$(k get pdb paxos --output 'jsonpath={.status.expectedPods}')" = 3 ] ||
        fail "the nodes' disruption budget counts sidecars"
    # With awaitImport, the sidecars refuse requests with this error until the import is done.
    must_print "no leader" etcdctl_as shop get /shop/old
    import_one_key
    until_true "the import is served" prints imported etcdctl_as shop get /shop/old
    etcd_admits_only_users
    etcd_survives_a_deleted_pod
    etcd_loads_renewed_secrets
    # Turn client certificates off, so that users log in only by password.
    helm upgrade paxos k8s/chart -n paxos --reuse-values --wait --set etcd.awaitImport=false \
        --set etcd.clientCA.secret=,etcd.clientCRL.secret=,etcd.users.shop=false
    k rollout status --timeout 4m statefulset/paxos-etcd
    must_print imported etcdctl_without_cert --user reports:second get /shop/old
    refused "user name is empty" etcdctl_as shop get /shop/old
    kubectl --namespace default delete pod etcdctl --now
}
