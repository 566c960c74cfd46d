#!/usr/bin/env bash
# store.sh PAXOS PAXOS_CTL: three nodes and a sidecar in the current folder, as the store of the
# control plane of cluster.sh. The rights are those that docs/use/etcd.md names.
set -euo pipefail

export PAXOS_KEYS_DIR=$PWD/store/keys PAXOS_INVENTORY=$PWD/store/inventory.yaml
mkdir store
"$2" init --local >"$PAXOS_INVENTORY"
"$2" deploy --yes
"$2" keys issue apiserver --role write:/registry/,write-prefix:compact_rev_key,compact
"$2" ssh-config --person apiserver >"$PAXOS_KEYS_DIR/apiserver.config"
exec "$1" sidecar --ssh-config "$PAXOS_KEYS_DIR/apiserver.config" --socket off --api-socket off \
    --etcd-listen 127.0.0.1:2379 --etcd-auth none
