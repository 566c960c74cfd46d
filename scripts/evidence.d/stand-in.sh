#!/usr/bin/env bash
# A fake for every program that scripts/evidence runs in its self-test, which copies this file to
# each program's name. It records the call, and prints typical output with made-up figures. To
# inject a failure, the self-test sets WHEN and THEN: a call that contains $WHEN first runs the code
# $THEN.

call="${0##*/} $*"
echo "$call" >>"$HOME/target/calls"
if [[ -n $WHEN && $call == *"$WHEN"* ]]; then eval "${THEN:?}"; fi

case $call in
*--build | *--no-run) ;;
# The fake simulator has two deliberate bugs. With --ordinary, it fails to find the bug "hard".
*--list) printf 'histories::some\nbug easy\nbug hard\n' ;;
*"--hunt hard"*--ordinary) echo "hard    MISSED by 1 of 1 hunts" && exit 1 ;;
*--hunt*) echo "bug      3 seeds  by 1 x watches: wrong" ;;
sim*generated_faults) printf '200 of 200 seeds passed\nstatus reported 8 of 9 outages\n' ;;
operations*) echo "$4 of $4 sequences passed, in 7 CPU seconds" ;;
sim*)
    # Report as many seeds as the range FIRST..END in the arguments contains.
    [[ $call =~ ([0-9]+)\.\.([0-9]+) ]]
    echo "$((BASH_REMATCH[2] - BASH_REMATCH[1])) seeds, 700 acknowledged writes (1 repeated" \
        "elsewhere, 2 although answered), 30 reads, 9 messages"
    echo "8 snapshots, 4 installed from peers; 5 changes of members"
    ;;
# The "binary" is a copy of the source, so that it differs from commit to commit.
"cargo build"*) install -D src/lib.rs "$CARGO_TARGET_DIR/release/paxos-ctl" ;;
# These three pass only if they are given an old binary in $1, and the new one in PAXOS_CTL.
upgrade*) [[ -x $1 && -n $PAXOS_CTL ]] && echo "all held: 40 writes, 0 raises" ;;
mixed-programs*) [[ -x $1 && -n $PAXOS_CTL ]] && echo "passed: 12 combinations" ;;
mixed-controllers*) [[ -x $1 && -n $PAXOS_CTL ]] && echo "passed: 7 deployments resumed" ;;
kubernetes*) [[ -x $OLD_PAXOS && -x $OLD_PAXOS_CTL ]] ;;
cargo*) echo "learning: 600 states, 900 transitions, 9 moves deep, of 7 states of nodes" ;;
soak*)
    printf '%s\n' "faults: 5; hedges: 0 for 11 writes" \
        "writes: 11 acknowledged (3 of them" "lost: 0, applied twice: 0," \
        "histories: 2 keys with 20 operations, all linearizable" "disks: 1 were full"
    ;;
nemesis*--health*)
    printf ' 25.8 lane-cut at the leader n3: %s s without service, 0 locks lost,\n' 5.1 0.5
    echo "right seconds=953 nodes=$3"
    ;;
nemesis*--generated*)
    echo "status reported 2 of 2 outages"
    echo "time until the report: median 3.0 s, longest 4.5 s (seed 7)"
    echo "1 passed, 0 failed"
    ;;
nemesis*) echo "right seed=1 faults=4 holders=2 transfers=3 events=9 leases=6" ;;
etcd-tests*)
    echo "etcd 3.5.0: 9 passed, 3 failed as listed, 2 skipped, 4 left out, 0 unexpected"
    echo "Kubernetes 1.36: 18 passed, 5 failed as listed, 6 skipped, 0 left out, 0 unexpected"
    ;;
etcd-differential*) echo "seed $2: $1 requests without a difference: {" ;;
esac
