#!/usr/bin/env bash
# Wrote the samples in this folder. It is kept to show what they contain, and as a model for the
# samples of a later release. Needs jq and Python 3.
#
#     write.sh FOLDER_WITH_THE_BINARIES NEW_FOLDER
set -euo pipefail

binaries=$(realpath "$1")
mkdir "$2"
samples=$(realpath "$2")
work=$(mktemp -d /tmp/sample.XXXXXX)
cd "$work"
mkdir home inventory bin
cp "$binaries/paxos" "$binaries/paxos-ctl" bin
export HOME=$work/home XDG_STATE_HOME=$work/state PATH=$work/bin:$PATH USER=operator
export PAXOS_INVENTORY=inventory/sample.yaml
nodes=state/paxos/sample

ctl() { paxos-ctl --yes "$@" >/dev/null; }
ask() { paxos --socket "$nodes/node1/paxos.sock" "$@"; }
change() { ask "$@" >/dev/null; }
destroy() { ctl destroy --confirm sample; }
trap 'destroy; rm -rf "$work"' EXIT

# Deploys NODES nodes with further inventory VARIABLES. The third node stores no data.
deploy() {
    local count=$1 variables=$2 id
    {
        echo "all:"
        echo "  vars: {paxos_cluster: sample, ansible_connection: local, paxos_http: 'off',"
        echo "    paxos_address: 127.0.0.1, $variables}"
        echo "  children:"
        for group in proposers learners acceptors; do
            echo "    paxos_$group:"
            echo "      hosts:"
            for id in $(seq "$count"); do
                if [ "$id" != 3 ] || [ $group = acceptors ]; then
                    echo "        node$id: {paxos_id: $id, paxos_port: $((25910 + id))}"
                fi
            done
        done
    } >$PAXOS_INVENTORY
    ctl deploy
}

# Makes the kinds of writes that a cluster version supports, under a prefix of its own.
write_at_version() {
    local version=$1 prefix=v$1 lease
    change put "$prefix/key" first --request-id "put-$version"
    change put "$prefix/key" second
    change put "$prefix/deleted" value
    change delete "$prefix/deleted"
    change put shared "written at version $version"
    if [ "$version" -ge 4 ]; then
        lease=$(ask lease grant 24h --note "note $version" -o json | jq -r .lease)
        change put "$prefix/leased" value --lease "$lease"
        change put "$prefix/expiring" value --ttl 12h
        change lock "$prefix/lock" -- true
    fi
}

# Records what node1 reports, and takes a backup. The pause lets all logs become durable.
record() {
    local folder=$samples/$1 version=$2
    mkdir "$folder"
    sleep 3
    ask list -o json >"$folder/list.json"
    if [ "$version" -ge 4 ]; then
        ask lease list -o json >"$folder/leases.json"
        ask history --prefix '' --limit 1000 -o json >"$folder/history.jsonl"
    fi
    ask snapshot save >"$folder/backup.snapshot"
    paxos snapshot info "$folder/backup.snapshot" -o json >"$folder/backup.json"
}

# Copies the log and the snapshots of a node. The pattern that fills a segment is left out.
copy_node() {
    local from=$nodes/$1 to=$samples/$2
    mkdir -p "$to/log" "$to/store"
    find "$from/store" -type f -exec cp {} "$to/store" \;
    rmdir --ignore-fail-on-non-empty "$to/store"
    python3 - "$to/log" "$from"/log/*.log <<'PYTHON'
import pathlib
import sys

def pattern(seed: int, offset: int) -> bytes:
    word = (seed + offset * 0x9E3779B97F4A7C15) % 2**64
    word = (word ^ word >> 30) * 0xBF58476D1CE4E5B9 % 2**64
    word = (word ^ word >> 27) * 0x94D049BB133111EB % 2**64
    return (word ^ word >> 31).to_bytes(8, "little")

for path in map(pathlib.Path, sys.argv[2:]):
    segment = path.read_bytes()
    seed = int.from_bytes(segment[28:36], "little")
    end = len(segment)
    while segment[end - 8:end] == pattern(seed, end - 8):
        end -= 8
    pathlib.Path(sys.argv[1], path.name).write_bytes(segment[:end])
PYTHON
}

# Makes a node take a snapshot and truncate its log, by replacing its first segment with a copy.
force_snapshot() {
    local segment=$nodes/$1/log/00000000000000000001.log
    cp "$segment" copy
    mv copy "$segment"
    for _ in $(seq 120); do
        [ -e "$segment" ] || return 0
        sleep 1
    done
    return 1
}

# With `paxos_binary`, a cluster stays at version 1 until it is raised.
deploy 1 "paxos_binary: $work/bin/paxos"
for version in 1 2 3 4 5 6 7; do
    if [ $version != 1 ]; then
        ctl start
        change version raise $version
    fi
    write_at_version $version
    record "version_$version" $version
    copy_node node1 "version_$version"
    ctl stop
done
destroy

deploy 3 ""
change leader transfer node1
write_at_version 7
force_snapshot node3
force_snapshot node1
change put after-snapshot value
record three_nodes 7
copy_node node1 three_nodes
copy_node node3 three_nodes/witness

# Kill a rolling restart once it has finished with one node.
ctl stop
ctl start
paxos-ctl --yes restart >/dev/null &
controller=$!
until grep -l '"verb":"restart"' keys/sample/runs/* | xargs -r cat | grep -q '"event":"done"'; do
    sleep 0.01
done
kill -KILL $controller
cp -r keys/sample "$samples/keys"
rm "$samples/keys/.gitignore"
