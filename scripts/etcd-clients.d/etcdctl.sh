# shellcheck shell=bash
# Each command of etcdctl, with a login.

commands_of_etcdctl() {
    local lease revision member watcher
    says OK etcdctl put a/1 one
    says one etcdctl put a/1 two --prev-kv
    revision=$(etcdctl get a/1 -w fields | sed -n 's/^"Revision" : //p')
    says one etcdctl get a/1 --rev $((revision - 1))
    says two etcdctl get a/ --prefix --sort-by MODIFY --order DESCEND --limit 1
    printf 'value("a/1") = "two"\n\nput a/2 yes\n\nput a/2 no\n\n' | says SUCCESS etcdctl txn
    says yes timeout 3 etcdctl watch --prefix a/ --rev "$revision"
    says 2 etcdctl del a/ --prefix
    says compacted etcdctl compaction "$revision"
    says 'has been compacted' etcdctl get a/1 --rev $((revision - 1))
    says 'has been compacted' timeout 10 etcdctl watch a/1 --rev $((revision - 1))

    lease=$(etcdctl lease grant 60 | cut -d ' ' -f 2)
    says OK etcdctl put leased 1 --lease "$lease"
    says keepalived etcdctl lease keep-alive --once "$lease"
    says 'keys([leased])' etcdctl lease timetolive --keys "$lease"
    says "$lease" etcdctl lease list
    says revoked etcdctl lease revoke "$lease"
    says 'was not acquired' etcdctl lock job -- paxos lock job --wait 0s -- true
    says 'exit 124' paxos lock job -- sh -c 'timeout 2 etcdctl lock job -- true; echo exit $?'
    timeout 4 etcdctl elect vote candidate >/dev/null &
    watcher=$!
    says candidate timeout 3 etcdctl elect --listen vote
    wait $watcher || true

    says 'is healthy' etcdctl endpoint health --cluster
    says 3.5.30 etcdctl endpoint status -w table
    etcdctl endpoint hashkv >/dev/null
    member=$(etcdctl member list | cut -d , -f 1)
    says transferred etcdctl move-leader "$member"
    [ -z "$(etcdctl alarm list)$(etcdctl alarm disarm)" ]
    says Finished etcdctl defrag
    says 'Status: true' etcdctl auth status
    says 'paxos-ctl backup' etcdctl snapshot save snapshot
    says 'paxos-ctl deploy' etcdctl member remove "$member"
    says 'paxos-ctl keys' etcdctl user list
    says 'paxos-ctl keys' etcdctl role list
    says OK etcdctl put from/k mirrored
    timeout 3 etcdctl make-mirror --prefix from/ --dest-prefix to/ --dest-user "$ETCDCTL_USER" \
        "$ENDPOINT" || true
    says mirrored etcdctl get to/k
}

try_etcdctl() {
    echo secret >token
    start_sidecar write,compact --token-file token
    says 'user name is empty' etcdctl get a
    export ETCDCTL_USER=any:secret
    under_faults commands_of_etcdctl
}

# The first run is judged by etcdctl. The second may miss its latencies, but has no errors.
try_perf() {
    start_sidecar write --etcd-auth none
    etcdctl check perf | tr '\r' '\n' | grep -a '^PASS\|^FAIL' | tee quiet
    says PASS tail -n 1 quiet
    begin_faults
    { etcdctl check perf || true; } | tr '\r' '\n' | grep -a '^PASS\|^FAIL' | tee disturbed
    end_faults
    ! grep -q 'too many errors' disturbed || fail "requests failed"
}
