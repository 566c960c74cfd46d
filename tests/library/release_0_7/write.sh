#!/usr/bin/env bash
# Wrote the samples in this folder. It is kept to show what they contain.
#
#     write.sh FOLDER_WITH_THE_BINARIES NEW_FOLDER
set -euo pipefail

binaries=$(realpath "$1")
mkdir "$2"
samples=$(realpath "$2")
work=$(mktemp -d /tmp/sample.XXXXXX)
cd "$work"
mkdir inventory bin
cp "$binaries/paxos" "$binaries/paxos-ctl" bin
export HOME=$work/account XDG_STATE_HOME=$work/state PATH=$work/bin:$PATH USER=operator
export PAXOS_INVENTORY=inventory/sample.yaml
mkdir "$HOME"

ctl() { paxos-ctl --yes "$@" >/dev/null; }
trap 'ctl destroy --confirm sample; rm -rf "$work"' EXIT

journal_of_last_run() { find keys/sample/runs -name '*.jsonl' 2>/dev/null | sort | tail -n 1; }

# interrupt STEP ARGUMENT…: runs paxos-ctl, and kills it when this step begins, counted from 1.
interrupt() {
    local before journal controller
    before=$(journal_of_last_run || true)
    paxos-ctl --yes "${@:2}" >/dev/null &
    controller=$!
    until journal=$(journal_of_last_run) && [ "$journal" != "$before" ] &&
        [ "$(grep -c '"event":"step"' "$journal")" -ge "$1" ]; do
        kill -0 $controller
    done
    kill -KILL $controller
    wait $controller || true
}

cat >$PAXOS_INVENTORY <<END
all:
  vars: {paxos_cluster: sample, ansible_connection: local, paxos_http: "off",
    paxos_address: 127.0.0.1}
  hosts:
    node1: {paxos_id: 1, paxos_port: 25921}
    node2: {paxos_id: 2, paxos_port: 25922}
    node3: {paxos_id: 3, paxos_port: 25923}
paxos_sidecars:
  hosts:
    app: {paxos_sidecar_rights: "write:app/"}
END
interrupt 7 deploy
ctl resume

# A user with restrictions, one with a key of their own, one whose permissions were reduced, and
# one who was revoked.
ctl keys issue restricted --role write:jobs/ --valid 90d --source-address 127.0.0.1/32
ssh-keygen -q -t ed25519 -N '' -C '' -f own
ctl keys issue own-key --role read --valid 90d --public-key own.pub
ctl keys issue reduced --role admin --valid 90d
ctl keys issue reduced --role read --valid 90d
ctl keys issue departed --role write --valid 90d
ctl keys revoke departed --reason "left the company"

ctl keys rotate --node node2
interrupt 2 keys rotate --ca peer
ctl resume
interrupt 2 restart

cp $PAXOS_INVENTORY "$samples/inventory.yaml"
cp -r keys/sample "$samples/keys"
rm "$samples/keys/.gitignore"
mkdir "$samples/node1"
cp -r state/paxos/sample/node1/keys "$samples/node1"
paxos-ctl audit -o json >"$samples/audit.json"
paxos-ctl keys list -o json >"$samples/keys.json"
