# shellcheck shell=bash
# The stage of scripts/kubernetes in which the chart's sidecars serve etcd's API.

readonly MEMBER_DOMAIN=paxos-etcd-headless.paxos.svc.cluster.local

# certificate NAME [OPTION…]: writes NAME.crt and NAME.key.
certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 \
        -subj "/CN=$1" -keyout "$1.key" -out "$1.crt" "${@:2}" 2>/dev/null
}
signed() { certificate "$@" -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE; }
server_certificate() {
    signed server -addext "subjectAltName=DNS:etcd.paxos.svc,DNS:*.$MEMBER_DOMAIN"
}

# revoke NAME: adds its certificate to the list in the Secret etcd-crl.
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

# The client is a pod in another namespace, without any label of ours.
in_client() { kubectl --namespace default exec --stdin etcdctl -- "$@"; }
anonymous() {
    in_client etcdctl --endpoints https://etcd.paxos.svc:2379 --cacert /ca.crt "$@" </dev/null
}
holder() { anonymous --cert "/$1.crt" --key "/$1.key" "${@:2}"; }
answers() { says "$@" || fail "no \"$1\" from: ${*:2}"; }

start_etcd_client() {
    local name
    certificate ca
    server_certificate
    for name in shop unlisted revoked; do signed $name; done
    printf '[ca]\ndatabase = revocations\n' >ca.conf
    : >revocations
    echo first >password
    "$CLUSTER" image "$KUBERNETES_DIR" etcdctl:1 --shell "$KUBERNETES_DIR/tools/bin/etcdctl"
    kubectl --namespace default delete pod etcdctl --ignore-not-found --now
    kubectl --namespace default run etcdctl --image etcdctl:1 --command -- sleep 3600
    kubectl --namespace default wait --for condition=Ready --timeout 2m pod/etcdctl
    tar -c ca.crt {shop,unlisted,revoked}.{crt,key} | in_client tar -x -C /
}

import_one_key() (
    local url=http://127.0.0.1:2479
    rm -rf default.etcd
    etcd --listen-client-urls $url --advertise-client-urls $url \
        --listen-peer-urls http://127.0.0.1:2480 2>etcd.log &
    trap 'kill $!' EXIT
    until_true "etcd serves" etcdctl --endpoints $url put /shop/old imported
    operate "Reach the cluster with paxos-ctl"
    install "etcd's API" 2
)

# serves_certificate POD: the one in server.crt.
serves_certificate() {
    says "$(cat server.crt)" openssl s_client -cert shop.crt -key shop.key \
        -connect "$(k get pod "$1" --output 'jsonpath={.status.podIP}'):2379" </dev/null
}

etcd_admits_only_users() {
    holder shop put /shop/a by-certificate
    answers by-certificate holder unlisted --user reports:first get /shop/a
    refused "permission denied" holder shop put /other 1
    refused "permission denied" holder unlisted --user reports:first put /shop/a 1
    refused "permission denied" holder unlisted get /shop/a
    refused "authentication failed" holder shop --user reports:wrong get /shop/a
    refused "deadline exceeded" anonymous --command-timeout 2s get /shop/a
    refused "deadline exceeded" holder revoked --command-timeout 2s get /shop/a
}

etcd_outlasts_a_pod() {
    local members number
    until_true "all members are healthy" holder shop endpoint health --cluster
    holder shop endpoint status --cluster
    members=$(holder shop member list)
    [ "$(grep -c "$MEMBER_DOMAIN" <<<"$members")" = 3 ] || fail "not three members: $members"
    k delete pod paxos-etcd-0 --wait=false
    for number in {1..20}; do holder shop put /shop/count "$number" >/dev/null; done
    until_true "the member is back" holder shop endpoint health --cluster
    holder shop endpoint health --cluster
    [ "$(holder shop member list)" = "$members" ] || fail "the list of members has changed"
}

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
    until_true "the new password holds" holder shop --user reports:second endpoint health --cluster
    refused "authentication failed" holder shop --user reports:first get /shop/a
    refused "deadline exceeded" holder unlisted --command-timeout 2s get /shop/a
    [ "$("${containers[@]}")" = "$before" ] || fail "a sidecar was restarted"
}

stage_etcd() {
    empty_namespace
    start_etcd_client
    revoke revoked
    helm install paxos k8s/chart -n paxos --wait \
        --set controller.enabled=true,etcd.awaitImport=true,etcd.clientCRL.secret=etcd-crl
    install "etcd's API"
    [ "$(k get pdb paxos --output 'jsonpath={.status.expectedPods}')" = 3 ] ||
        fail "the nodes' disruption budget counts sidecars"
    answers "no leader" holder shop get /shop/old
    import_one_key
    until_true "the import is served" says imported holder shop get /shop/old
    etcd_admits_only_users
    etcd_outlasts_a_pod
    etcd_loads_renewed_secrets
    # Passwords alone.
    helm upgrade paxos k8s/chart -n paxos --reuse-values --wait --set etcd.awaitImport=false \
        --set etcd.clientCA.secret=,etcd.clientCRL.secret=,etcd.users.shop=false
    k rollout status --timeout 4m statefulset/paxos-etcd
    answers imported anonymous --user reports:second get /shop/old
    refused "user name is empty" holder shop get /shop/old
    kubectl --namespace default delete pod etcdctl --now
}
