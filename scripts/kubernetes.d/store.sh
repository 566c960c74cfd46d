#!/usr/bin/env bash
# Usage: store.sh PAXOS PAXOS_CTL
#
# Replaces etcd as the store of the Kubernetes control plane that cluster.sh starts. It runs three
# nodes and a sidecar in ./store, with the permissions that the manual gives for Kubernetes.

set -euo pipefail
# shellcheck source=scripts/fixtures/cluster.sh
. "$(dirname "${BASH_SOURCE[0]}")/../fixtures/cluster.sh"

PAXOS=$1 PAXOS_CTL=$2
mkdir store
enter_cluster_folder store
deploy_local_cluster
paxos-ctl keys issue apiserver --role write:/registry/,write-prefix:compact_rev_key,compact
paxos-ctl ssh-config --person apiserver >keys/apiserver.config
exec paxos sidecar --ssh-config "$PWD/keys/apiserver.config" --socket off --api-socket off \
    --etcd-listen 127.0.0.1:2379 --etcd-auth none
