# shellcheck shell=bash
# Runs each etcdctl command, and etcdctl's performance test, against a sidecar. Part of
# scripts/etcd-clients, whose `under_faults` and `begin_faults` kill and restart nodes meanwhile.
# `prints TEXT COMMAND…` fails unless the command's output contains the text. It ignores the
# command's exit status, so it also checks expected errors, and commands that run until `timeout`
# stops them.

run_etcdctl_commands() {
    local lease revision member candidate
    prints OK etcdctl put a/1 one
    prints one etcdctl put a/1 two --prev-kv
    revision=$(etcdctl get a/1 -w fields | sed -n 's/^"Revision" : //p')
    prints one etcdctl get a/1 --rev $((revision - 1))
    prints two etcdctl get a/ --prefix --sort-by MODIFY --order DESCEND --limit 1
    # `etcdctl txn` reads three paragraphs: the condition, the "then" and the "else" operations.
    printf 'value("a/1") = "two"\n\nput a/2 yes\n\nput a/2 no\n\n' | prints SUCCESS etcdctl txn
    prints yes timeout 3 etcdctl watch --prefix a/ --rev "$revision"
    prints 2 etcdctl del a/ --prefix
    prints compacted etcdctl compaction "$revision"
    prints 'has been compacted' etcdctl get a/1 --rev $((revision - 1))
    prints 'has been compacted' timeout 10 etcdctl watch a/1 --rev $((revision - 1))

    lease=$(etcdctl lease grant 60 | cut -d ' ' -f 2)
    prints OK etcdctl put leased 1 --lease "$lease"
    prints keepalived etcdctl lease keep-alive --once "$lease"
    prints 'keys([leased])' etcdctl lease timetolive --keys "$lease"
    prints "$lease" etcdctl lease list
    prints revoked etcdctl lease revoke "$lease"
    # A lock that etcdctl holds must block paxos, and the reverse. Status 124 means a timeout.
    prints 'was not acquired' etcdctl lock job -- paxos lock job --wait 0s -- true
    prints 'exit 124' paxos lock job -- sh -c 'timeout 2 etcdctl lock job -- true; echo exit $?'
    timeout 4 etcdctl elect vote candidate >/dev/null &
    candidate=$!
    prints candidate timeout 3 etcdctl elect --listen vote
    wait $candidate || true

    prints 'is healthy' etcdctl endpoint health --cluster
    # This is the etcd version that a sidecar reports.
    prints 3.5.30 etcdctl endpoint status -w table
    etcdctl endpoint hashkv >/dev/null
    member=$(etcdctl member list | cut -d , -f 1)
    prints transferred etcdctl move-leader "$member"
    [ -z "$(etcdctl alarm list)$(etcdctl alarm disarm)" ]
    prints Finished etcdctl defrag
    prints 'Status: true' etcdctl auth status
    # These commands are not supported. Each error must name the paxos-ctl command to use instead.
    prints 'paxos-ctl backup' etcdctl snapshot save snapshot
    prints 'paxos-ctl deploy' etcdctl member remove "$member"
    prints 'paxos-ctl keys' etcdctl user list
    prints 'paxos-ctl keys' etcdctl role list
    prints OK etcdctl put from/k mirrored
    timeout 3 etcdctl make-mirror --prefix from/ --dest-prefix to/ --dest-user "$ETCDCTL_USER" \
        "$ENDPOINT" || true
    prints mirrored etcdctl get to/k
}

test_etcdctl() {
    echo secret >token
    start_sidecar write,compact --token-file token
    # A request without a login must be refused. Any user name works with the token as its password.
    prints 'user name is empty' etcdctl get a
    export ETCDCTL_USER=any:secret
    under_faults run_etcdctl_commands
}

# Without faults, `etcdctl check perf` must pass. With faults, it may miss its latency targets, but
# must not report failed requests.
test_perf() {
    start_sidecar write --etcd-auth none
    etcdctl check perf | tr '\r' '\n' | grep -a '^PASS\|^FAIL' | tee without-faults
    prints PASS tail -n 1 without-faults
    begin_faults
    { etcdctl check perf || true; } | tr '\r' '\n' | grep -a '^PASS\|^FAIL' | tee with-faults
    end_faults
    ! grep -q 'too many errors' with-faults || fail "requests failed"
}
