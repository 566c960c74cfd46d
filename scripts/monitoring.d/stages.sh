# What scripts/monitoring does with the cluster: one function for each stage, and faults.

# In this order: the cluster does not recover from the last three.
readonly FAULTS="rolling_restart members settings certificate sidecar_certificate leaders slow_disks
    all_disks_slow stalled_disk slow_node large_packets short_history slow_watcher full_store
    full_disk single_store sidecar deleted_logs damaged_memory old_backup old_log damaged_log"

# Nothing outside of the node's own disk hangs.
freeze() { fsfreeze -f "$place/disks/$1"; }
thaw() { fsfreeze -u "$place/disks/$1"; }

# fires ALERT: waits for it and shows its text.
fires() {
    query firing "$1"
    echo "$1" >>"$place/fired"
}

damage() { python3 scripts/monitoring.d/damage.py "$@"; }

# The cluster is whole again and no alert fires any more.
recovers() {
    ctl deploy --yes >/dev/null 2>&1 || ctl deploy --yes >&2
    query quiet
}

try_dashboards() {
    say "half a minute under load"
    leases 80 >/dev/null 2>&1 &
    sleep 30
    say "killing the leader, and starting it again after 15 seconds"
    ctl kill --leader >&2
    sleep 15
    ctl deploy --yes >&2
    sleep 30
    ended=$(date +%s)
    say "queries of panels and rules"
    query rules
    query dashboards "$started"
    say "drawing"
    mkdir -p docs/images
    for file in "$SOURCE"/dashboards/*.json; do
        "$TOOLS/python/bin/python" scripts/monitoring.d/draw.py "http://$PROMETHEUS" "$started" \
            "$ended" "$file" "docs/images/$(basename "$file" .json).png"
    done
    ls -l docs/images >&2
}

# try_alerts [FAULT…]
try_alerts() {
    for node in $OWN_DISKS; do
        mountpoint -q "$place/disks/$node" ||
            fail "alerts need disks to fill and freeze: run as root, where mount works"
    done
    query quiet
    for fault in ${*:-$FAULTS}; do "fault_$fault"; done
    [ $# = 0 ] || return 0
    ! sed -n 's/^ *- alert: //p' $SOURCE/rules.yaml | grep -vxFf "$place/fired" ||
        fail "no fault made the alerts above fire; add one to FAULTS"
    say "all $(sort -u "$place/fired" | wc -l) alerts fired"
}

fault_rolling_restart() {
    say "a rolling restart, during which no alert may fire"
    local since
    since=$(date +%s)
    ctl restart --yes >&2
    sleep 10
    query none-fired "$since"
}

# No disk is slower than the others, so only the probes can notice this.
fault_all_disks_slow() {
    say "all disks take 1.8 seconds for a sync"
    command -v strace >/dev/null || lacking "strace is missing; install it"
    local tracers=()
    for node in $NODES; do
        strace -f -qq -o /dev/null -e trace=fsync,fdatasync \
            -e inject=fsync,fdatasync:delay_exit=1800000 -p "$(pid "$node")" &
        tracers+=($!)
    done
    fires PaxosServiceSlow
    kill "${tracers[@]}"
    query quiet
}

# The followers keep voting, into files that have no names.
fault_deleted_logs() {
    say "the logs of both followers are deleted"
    on node1 leader transfer node1 >&2 || true
    for node in $OWN_DISKS; do rm -r "$(directory "$node")/log"; done
    fires PaxosQuorumAtRisk
    fires PaxosLogDamaged
    # The first run reports node3 as faulty, and replaces node2 all the same.
    ctl deploy --replace node2 --yes >&2 || [ $? = 78 ]
    ctl deploy --replace node3 --yes >&2
    query quiet
}

fault_members() {
    say "one member is killed, then another"
    ctl kill node3 >&2
    fires PaxosMemberDown
    fires PaxosQuorumAtRisk
    ctl kill node2 >&2
    fires PaxosNoLeader
    fires PaxosSidecarNotServing
    fires PaxosRequestsFailing
    recovers
}

fault_settings() {
    say "a settings file with a mistake"
    local file
    file=$(directory node2)/config.yaml
    cp "$file" "$place/config.yaml"
    printf 'listne: [127.0.0.1:1]\n' >>"$file"
    fires PaxosSettingsRefused
    cp "$place/config.yaml" "$file"
    query quiet
}

# Signed with the cluster's own CA, as paxos-ctl does it, but for a few days.
fault_certificate() {
    say "a host certificate that expires in 20 days, then in five"
    local keys
    keys=$(directory node2)/keys
    ssh-keygen -y -f "$keys/node_key" >"$place/host.pub"
    certify_for 20d
    fires PaxosRenewalMissed
    certify_for 5d
    fires PaxosCertificateExpiring
    ctl keys renew --yes >&2
    query quiet
}

# certify_for TIME: has node2 use a host certificate that is valid for so long.
certify_for() {
    ssh-keygen -q -s "$place/keys/$CLUSTER/host-authority" -I "node2@$CLUSTER/1" -z 1 \
        -h -n "node2.$CLUSTER.paxos" -V "-5m:+$1" "$place/host.pub"
    cp "$place/host-cert.pub" "$keys/host-cert.pub"
    kill -HUP "$(pid node2)"
}

# Certificates begin five minutes before they are issued, so this one is in its last quarter.
fault_sidecar_certificate() {
    say "a sidecar whose certificate expires in a minute"
    issue_for 1m
    fires PaxosSidecarRenewalMissed
    issue_for 1d
    query quiet
}

fault_sidecar() {
    say "a sidecar's certificate is damaged, and then the sidecar stops"
    local file
    file=$(awk '$1 == "CertificateFile" { gsub(/"/, ""); print $2; exit }' "$place/ssh_config")
    cp "$file" "$place/certificate"
    echo damaged >"$file"
    fires PaxosSidecarReloadFailed
    cp "$place/certificate" "$file"
    kill "$sidecar"
    fires PaxosSidecarDown
    start_sidecar
    query quiet
}

fault_leaders() {
    say "leaders that hang, one after the other"
    local leader follower
    for _ in 1 2 3 4 5 6 7; do
        leader=$(leader)
        kill -STOP "$(pid "$leader")"
        # The election timeout adapts to such pauses, so wait until a new leader accepts a write.
        follower=node1
        [ "$leader" != node1 ] || follower=node2
        on $follower put elected yes --timeout 20s >/dev/null
        kill -CONT "$(pid "$leader")"
        sleep 0.5
    done
    fires PaxosLeaderUnstable
}

# Both followers vote late, but not so late that the leader gives up.
fault_slow_disks() {
    say "disks of the followers that take half a second for a sync"
    on node1 leader transfer node1 >&2 || true
    touch "$place/slow"
    for node in $OWN_DISKS; do
        while [ -e "$place/slow" ]; do freeze "$node"; sleep 0.5; thaw "$node"; sleep 0.05; done &
    done
    fires PaxosWritesSlow
    rm "$place/slow"
    sleep 1
    query quiet
}

fault_stalled_disk() {
    say "a disk that hangs"
    freeze node3
    fires PaxosLoopStalled
    fires PaxosQuorumAtRisk
    thaw node3
    query quiet
}

fault_slow_node() {
    say "a node that gets one fiftieth of a processor, while others write"
    touch "$place/slow"
    python3 scripts/monitoring.d/starve.py "$(pid node3)" "$place/slow" &
    while [ -e "$place/slow" ]; do write 20000 100 node1; done &
    fires PaxosMemberLagging
    fires PaxosProcessorShort
    rm "$place/slow"
    sleep 5
    # On a fast machine, these writes fill the history, which rightly raises PaxosHistoryShort.
    compact_history
    query quiet
}

# The table belongs to this nft, so the kernel removes it when that ends.
fault_large_packets() {
    say "large packets to a node are lost"
    command -v nft >/dev/null || lacking "nft is missing; install nftables"
    touch "$place/slow"
    {
        echo 'add table ip paxos_monitoring { flags owner; }'
        echo 'add chain ip paxos_monitoring lossy { type filter hook input priority 0; }'
        echo 'add rule ip paxos_monitoring lossy iif lo tcp dport 7463 meta length gt 4000 drop'
        while [ -e "$place/slow" ]; do sleep 0.2; done
    } | nft -i >/dev/null &
    fires PaxosLaneStalled
    fires PaxosQuorumAtRisk
    rm "$place/slow"
    query quiet
}

fault_short_history() {
    say "a history that has little memory"
    local file
    file=$(directory node2)/config.yaml
    cp "$file" "$place/config.yaml"
    printf 'history_bytes_max: 64KiB\n' >>"$file"
    write 2000 100
    fires PaxosHistoryShort
    cp "$place/config.yaml" "$file"
    query quiet
}

# It ends by itself, after a minute.
fault_slow_watcher() {
    say "a watcher that takes ten events a second"
    local watcher
    on node1 watch --prefix bulk/ --limit 600 | while read -r _; do sleep 0.1; done &
    watcher=$!
    sleep 1
    write 1000 10000
    fires PaxosWatchersLagging
    wait "$watcher"
    query quiet
}

# The smallest limit counts, so one node is enough.
fault_full_store() {
    say "a store and a quota that are nearly full"
    local file
    file=$(directory node2)/config.yaml
    cp "$file" "$place/config.yaml"
    printf 'store_bytes_max: 8MiB\nquotas: {bulk/: 8MiB}\n' >>"$file"
    write 100 72000
    fires PaxosStoreNearlyFull
    fires PaxosQuotaNearlyFull
    cp "$place/config.yaml" "$file"
    query quiet
}

# The log takes room for a whole segment at a time, so that much must be written first.
fault_full_disk() {
    say "a full disk"
    head -c 1G /dev/zero >"$place/disks/node3/ballast" 2>/dev/null || true
    # More than two segments of the log, however much is left of the current one.
    write 2800 50000
    fires PaxosDiskFull
    rm "$place/disks/node3/ballast"
    query quiet
}

fault_single_store() {
    say "one learner is left, and the others drop entries"
    for node in node2 node3; do on node1 members demote $node --to proposer,acceptor >&2; done
    write_to_snapshot
    fires PaxosSingleStore
    for node in node2 node3; do on node1 members promote $node --to learner >&2; done
    query quiet
}

# Nodes compare their stores at each snapshot.
fault_damaged_memory() {
    say "a bit that flips in the memory of a node"
    # Earlier faults have replaced two stores with copies of the third. The copies can outvote the
    # damaged store only after they have agreed with each other on a snapshot.
    write_to_snapshot node2
    on node2 put damaged value-in-bad-memory >/dev/null
    # Until the log has the good value.
    sleep 1
    kill -STOP "$(pid node2)"
    damage value-in-bad-memory memory "$(pid node2)"
    kill -CONT "$(pid node2)"
    write_to_snapshot node2
    fires PaxosStoresDiffer
    on node2 delete damaged >/dev/null
    write_to_snapshot
    query quiet
}

# No other backup follows, so this alert stays.
fault_old_backup() {
    say "a backup that is not repeated"
    ctl backup "$place/backup.snapshot" >&2
    fires PaxosBackupOld
}

# paxos-ctl starts such a node, and exits with 78 if it sees that the node has no vote.
start_fenced() { ctl start "$1" --yes >&2 || [ $? = 78 ]; }

# The node never votes again, so this alert stays.
fault_old_log() {
    say "an old log that is put back"
    local log
    log=$(directory node3)/log
    ctl stop node3 --yes >&2
    cp -a "$log" "$place/old-log"
    ctl start node3 --yes >&2
    write 1000 10
    ctl stop node3 --yes >&2
    rm -r "$log"
    mv "$place/old-log" "$log"
    start_fenced node3
    fires PaxosMemberFenced
    fires PaxosQuorumAtRisk
}

# Entries that one node misses and the others must read from their disks. The cluster ends here.
fault_damaged_log() {
    say "damaged logs"
    write_to_snapshot
    ctl stop node3 --yes >&2
    on node1 put damaged value-on-bad-disk >/dev/null
    # More than the 16 MiB of entries that nodes keep in memory, and too little for a snapshot.
    write 500 50000
    for node in node1 node2; do damage value-on-bad-disk files "$(directory "$node")"/log/0*; done
    start_fenced node3
    fires PaxosLogDamaged
}
