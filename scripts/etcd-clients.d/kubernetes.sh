# shellcheck shell=bash
# Runs a Kubernetes control plane with a sidecar in place of etcd: two API servers, with and without
# the watch cache, and the controller manager. Part of scripts/etcd-clients, which kills and
# restarts nodes between `begin_faults` and `end_faults`. `await SECONDS DESCRIPTION COMMAND…`
# retries a command until it succeeds. `prints TEXT COMMAND…` looks for the text in a command's
# output or error.

prepare_api_servers() {
    openssl genrsa -out sa.key 2048
    echo secret,admin,1,system:masters >tokens.csv
}

# start_api_server PORT FLAG…: starts an API server, and points kubectl at it.
start_api_server() {
    kube-apiserver --bind-address=127.0.0.1 \
        --advertise-address=127.0.0.1 --secure-port="$1" --endpoint-reconciler-type=none \
        --cert-dir="certificates$1" --token-auth-file=tokens.csv --authorization-mode=RBAC \
        --service-account-issuer=test --service-account-key-file=sa.key \
        --service-account-signing-key-file=sa.key --service-cluster-ip-range=10.0.0.0/24 \
        --event-ttl=20s --etcd-compaction-interval=30s "${@:2}" 2>"api$1.log" &
    export KUBECONFIG=$PWD/kubeconfig$1
    {
        kubectl config set-cluster test --server="https://127.0.0.1:$1" --insecure-skip-tls-verify
        kubectl config set-credentials admin --token=secret
        kubectl config set-context test --cluster=test --user=admin
        kubectl config use-context test
    } >/dev/null
    await 300 "the API server is ready" kubectl get --raw /readyz
}

# has_lines COUNT COMMAND…: succeeds if the command prints this many lines.
has_lines() { [ "$("${@:2}" | wc -l)" = "$1" ]; }

use_kubernetes() {
    local number port first_revision
    # Paginated lists, and a watch.
    kubectl create namespace test
    kubectl config set-context test --namespace=test
    first_revision=$(kubectl get namespace test -o 'jsonpath={.metadata.resourceVersion}')
    kubectl get --raw "/api/v1/namespaces/test/configmaps?watch&resourceVersion=$first_revision" \
        >events &
    for number in $(seq 60); do
        printf -- '---\n{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c%s"}}\n' "$number"
    done | kubectl create -f - >/dev/null
    for port in 6443 6444; do
        has_lines 60 kubectl --kubeconfig=kubeconfig$port get -n test configmaps \
            --chunk-size=7 -o name
    done
    await 30 "the watch has all events" has_lines 60 grep ADDED events

    # An update that is based on an old version must fail.
    kubectl get configmap c1 -o json >old.json
    kubectl label configmap c1 changed=yes
    prints 'the object has been modified' kubectl replace -f old.json

    # A large object: 1 MiB of data, and an annotation of 250,000 digits.
    head -c 1048576 /dev/urandom >large
    kubectl create secret generic large --from-file=large
    printf '{"metadata":{"annotations":{"note":"%0250000d"}}}' 0 >patch.json
    kubectl patch secret large --patch-file=patch.json
    kubectl get secret large -o 'jsonpath={.data.large}' | base64 -d | cmp - large

    # Controllers, the expiry of events through leases, and compaction.
    kubectl create deployment web --image=none --replicas=5
    await 120 "the controllers have made five pods" has_lines 5 kubectl get pods -o name
    await 30 "there are events" prints event/ kubectl get events -o name
    await 180 "the events have expired" has_lines 0 kubectl get events -o name
    # A read at the old revision must fail, whether or not the key exists.
    await 180 "the history is compacted" prints 'has been compacted' \
        etcdctl get /registry/k --rev "$first_revision"
    kubectl delete namespace test --timeout=180s
}

test_kubernetes() {
    start_sidecar write:/registry/,write-prefix:compact_rev_key,compact --etcd-auth none \
        --etcd-socket etcd.sock
    prepare_api_servers
    start_api_server 6443 --etcd-servers="unix://$PWD/etcd.sock"
    kube-controller-manager --kubeconfig=kubeconfig6443 --secure-port=0 2>controllers.log \
        --controllers=deployment,replicaset,serviceaccount,garbagecollector,namespace &
    start_api_server 6444 --etcd-servers="unix://$PWD/etcd.sock" --watch-cache=false
    begin_faults
    use_kubernetes
    end_faults
    # Errors about compacted revisions are expected. Any other storage error fails the test.
    ! grep -h 'etcdserver:\|watch chan error' api*.log | grep -v compacted ||
        fail "the API servers logged storage errors"
}
