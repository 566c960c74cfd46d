# The cluster, its load and Prometheus. Part of scripts/monitoring.

ctl() { "$PAXOS_CTL" "$@" "$place/inventory/$CLUSTER.yaml"; }
on() { local node=$1; shift; "$PAXOS" -F "$place/keys/$CLUSTER/ssh_config" --to "$node" "$@"; }
directory() { printf '%s/disks/%s/data' "$place" "$1"; }
pid() { cat "$(directory "$1")/paxos.pid"; }
# The nodes' own word for it; empty while there is none.
leader() { on node1,node2,node3 leader 2>/dev/null | awk '{print $1}'; }

need_programs() {
    if [ -z "${PAXOS_CTL:-}" ]; then
        say "building the programs"
        cargo build --release --locked --bin paxos --bin paxos-ctl
        PAXOS_CTL=$PWD/target/release/paxos-ctl
    fi
    PAXOS=$(dirname "$PAXOS_CTL")/paxos
}

start_everything() {
    need_programs
    place=$(mktemp -d "${TMPDIR:-/tmp}/paxos-monitoring.XXXXXX")
    unset PAXOS_INVENTORY PAXOS_KEYS_DIR PAXOS_SOCKET PAXOS_TO PAXOS_SSH_CONFIG
    trap clean_up EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    say "deploying three nodes"
    make_disks
    write_inventory
    ctl deploy --yes >&2
    for node in $NODES; do load "$node" & done
    start_sidecar
    start_prometheus
}

# issue_for TIME: a certificate for the sidecar.
issue_for() { ctl keys issue application --role read --valid "$1" >/dev/null; }

start_sidecar() {
    issue_for 1d
    ctl ssh-config --person application >"$place/ssh_config"
    "$PAXOS" sidecar --ssh-config "$place/ssh_config" \
        --socket "$place/paxos.sock" --api-socket "$place/http.sock" --http $SIDECAR \
        >"$place/sidecar.log" 2>&1 &
    sidecar=$!
}

clean_up() {
    local status=$?
    trap - EXIT INT TERM
    say "stopping everything"
    rm -f "$place/load" "$place/slow"
    [ -z "${sidecar:-}" ] || kill "$sidecar" 2>/dev/null || true
    for node in $OWN_DISKS; do thaw "$node" 2>/dev/null || true; done
    # shellcheck disable=SC2086 # one word for each node
    ctl kill $NODES >/dev/null 2>&1 || true
    [ ! -e "$place/prometheus.pid" ] || kill "$(cat "$place/prometheus.pid")" 2>/dev/null || true
    wait
    for node in $OWN_DISKS; do
        ! mountpoint -q "$place/disks/$node" || umount "$place/disks/$node" || true
    done
    if [ "$status" = 0 ]; then
        rm -rf "$place"
    else
        printf 'monitoring: FAILED; logs and data are in %s\n' "$place" >&2
    fi
    exit "$status"
}

# File systems in files, where this user may mount them; `alerts` cannot do without.
make_disks() {
    mkdir -p "$place/disks"
    for node in $NODES; do mkdir "$place/disks/$node"; done
    [ "$(id -u)" = 0 ] || return 0
    for node in $OWN_DISKS; do
        truncate -s 700M "$place/$node.img"
        mkfs.ext4 -q "$place/$node.img"
        mount -o loop "$place/$node.img" "$place/disks/$node" || return 0
    done
}

write_inventory() {
    mkdir -p "$place/inventory"
    {
        printf 'all:\n  vars:\n    paxos_cluster: %s\n    ansible_connection: local\n' "$CLUSTER"
        printf '    paxos_address: 127.0.0.1\n  hosts:\n'
        for node in $NODES; do
            local n=${node#node}
            printf '    %s: {paxos_id: %s, paxos_port: 746%s, ' "$node" "$n" "$n"
            printf 'paxos_http: "127.0.0.1:846%s", ' "$n"
            printf 'paxos_data_dir: "%s"}\n' "$(directory "$node")"
        done
    } >"$place/inventory/$CLUSTER.yaml"
    touch "$place/load"
}

# load NODE: some hundred requests a second while the file is there, at another node while this one
# is away.
load() {
    local others=${NODES// /,}
    while [ -e "$place/load" ]; do
        while [ -e "$place/load" ]; do
            for ((i = 0; i < 15; i++)); do
                printf 'put load/%s %s\nget load/%s\n' $((RANDOM % 500)) "$RANDOM" $((RANDOM % 500))
            done
            sleep 0.1
        done | on "$1,$others" batch --window 8 >/dev/null 2>&1 || sleep 0.2
    done
}

# leases SECONDS: keys that expire, and a watch on them.
leases() {
    local until=$((SECONDS + $1))
    timeout "$1" "$PAXOS" -F "$place/keys/$CLUSTER/ssh_config" watch --prefix leased/ &
    while [ -e "$place/load" ] && [ $SECONDS -lt $until ]; do
        on node1,node2,node3 put "leased/$RANDOM" value --ttl 5s || true
        sleep 1
    done
}

# write COUNT BYTES [NODE]: that many values of that size, as fast as they go.
write() {
    local value
    value=$(head -c "$2" /dev/zero | tr '\0' x)
    for ((i = 0; i < $1; i++)); do printf 'put bulk/%s %s\n' $((i % 100)) "$value"; done |
        on "${3:-node1,node2,node3}" batch --window 256 >/dev/null
}

compact_history() { on node1 compact "$(on node1 put bulk/0 x | cut -d ' ' -f 2)" >/dev/null; }

# write_to_snapshot [NODE]: writes until this node, by default node1, has taken one more snapshot.
# One is due when the log has grown by the size of the store and its history, or by 64 MiB if that
# is more, so the history is kept small. A node that has just sent a snapshot may skip up to four.
write_to_snapshot() {
    local before node=${1:-node1}
    before=$(snapshot_slot "$node")
    for _ in {1..80}; do
        compact_history
        write 100 50000
        [ "$(snapshot_slot "$node")" = "$before" ] || return 0
    done
    fail "$node took no snapshot after 400 MB"
}

snapshot_slot() { on "${1:-node1}" metrics | grep '^paxos_snapshot_slot '; }

# The real rules, with shorter times: what takes minutes in production takes seconds here.
start_prometheus() {
    say "starting Prometheus"
    mkdir -p "$place/prometheus"
    sed -E -e 's/^( +for): .*/\1: 3s/; s/\[5m\]/[10s]/g; s/\[15m\]/[30s]/g; s/25 \* 3600/5/' \
        -e 's/\[1m\]/[6s]/g; s/\[1h\]/[30s]/g' $SOURCE/rules.yaml >"$place/prometheus/rules.yaml"
    {
        printf 'global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [rules.yaml]\n'
        printf 'scrape_configs:\n  - job_name: paxos\n    static_configs:\n'
        for node in $NODES; do
            printf "      - {targets: ['127.0.0.1:846%s'], " "${node#node}"
            printf 'labels: {cluster: %s, node: %s}}\n' "$CLUSTER" "$node"
        done
        printf "  - {job_name: paxos-sidecar, static_configs: [{targets: ['%s']}]}\n" $SIDECAR
    } >"$place/prometheus/prometheus.yml"
    promtool check config "$place/prometheus/prometheus.yml" >/dev/null
    prometheus --config.file="$place/prometheus/prometheus.yml" --web.listen-address=$PROMETHEUS \
        --storage.tsdb.path="$place/prometheus/data" >"$place/prometheus.log" 2>&1 &
    echo $! >"$place/prometheus.pid"
    query wait-targets 4
    started=$(date +%s)
}

query() { python3 scripts/monitoring.d/query.py "http://$PROMETHEUS" "$@"; }
