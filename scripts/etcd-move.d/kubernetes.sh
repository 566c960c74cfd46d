# shellcheck shell=bash
# Runs the Kubernetes API server as a client while scripts/etcd-move migrates from etcd to our
# cluster. `urls "$PUBLIC"` prints the three endpoints, which belong to etcd or to our sidecars.
# `prints TEXT COMMAND…` succeeds if the command's output or error contains the text.

# kubeadm_config ETCD_SETTINGS: prints a configuration for kubeadm. It names a Kubernetes version,
# because kubeadm would otherwise look for the latest one on the internet.
kubeadm_config() {
    cat <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $API_SERVER}
nodeRegistration: {name: localhost, criSocket: "unix://$PWD/no-runtime.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.3
certificatesDir: $PWD/pki
etcd: {$1}
END
}

# kubeadm's preflight checks must accept the endpoints as an external etcd. Its other checks cannot
# pass here, so all errors become warnings, and the log must have no warning named ExternalEtcd.
check_preflight() {
    kubeadm_config "external: {endpoints: [$(urls "$PUBLIC")], caFile: $PWD/pki/etcd/ca.crt,
        certFile: $PWD/pki/apiserver-etcd-client.crt,
        keyFile: $PWD/pki/apiserver-etcd-client.key}" >external.yaml
    KUBEADM_INIT_DRYRUN_DIR=$PWD timeout 120 kubeadm init phase preflight --config external.yaml \
        --dry-run --ignore-preflight-errors all -v 1 >preflight.log 2>&1 ||
        fail "kubeadm failed; see preflight.log"
    prints 'validating the external etcd version' cat preflight.log
    ! grep ExternalEtcd preflight.log || fail "kubeadm's preflight refuses the endpoints"
    echo "kubeadm's preflight accepts the endpoints"
}

install_kubernetes() {
    check_preflight
    echo secret,admin,1,system:masters >tokens.csv
    kube-apiserver --etcd-servers="$(urls "$PUBLIC")" --etcd-cafile=pki/etcd/ca.crt \
        --etcd-certfile=pki/apiserver-etcd-client.crt --etcd-keyfile=pki/apiserver-etcd-client.key \
        --advertise-address="$API_SERVER" --tls-cert-file=pki/apiserver.crt \
        --tls-private-key-file=pki/apiserver.key --token-auth-file=tokens.csv \
        --authorization-mode=RBAC --service-account-issuer=test \
        --service-account-key-file=pki/sa.pub --service-account-signing-key-file=pki/sa.key \
        --service-cluster-ip-range=10.96.0.0/12 --etcd-compaction-interval=20s &>api.log &
    await 300 "the API server is ready" api readyz
}

# The API server must be able to compact the history, so a read at an old revision must eventually
# fail. The file watch.start holds a revision from after the import of etcd's data. An earlier one
# would prove nothing, because the import itself discards the history.
check_compaction() {
    await 90 "the API server has compacted the history" prints 'has been compacted' \
        as_app get /app/0 --rev "$(<watch.start)"
    ! grep -m 3 'permission denied' api.log || fail "the API server lacks a permission"
}

# api PATH CURL_FLAG…: sends a request to the API server.
api() { http "https://$API_SERVER:6443/$1" --cacert pki/ca.crt --oauth2-bearer secret "${@:2}"; }
config_maps() { api "api/v1/namespaces/default/configmaps$1" "${@:2}"; }

# load.sh calls the next three functions. It creates config maps named 0, 1, 2 and so on, and checks
# that all are listed. resourceVersion=0 takes the list from the API server's watch cache.
write_kubernetes() { config_maps '' -d "{\"metadata\": {\"name\": \"$1\"}}"; }
list_kubernetes() { config_maps '?resourceVersion=0' | jq -r '.items[].metadata.name'; }
# Config map 0 is created first and never deleted, so status 404 means that the store appears empty.
is_empty_kubernetes() { has_status 404 config_maps /0; }
