#!/bin/sh
# Usage: holder.sh NAME STEPS SOCKET [exit|ignore]
#
# The command that scripts/nemesis runs under `paxos lock`. It appends its fencing token to the file
# `ledger` ten times a second, so that overlapping holders can be detected. The last argument says
# how it reacts to SIGTERM. It appends STEPS times, and then continues for as long as the file
# `stay` exists. It creates the file `staying` to confirm that it has seen `stay`.

[ "${4:-}" != ignore ] || trap '' TERM
echo "$PAXOS_LOCK_TOKEN $1" >>ledger
# A fenced write: it must fail once another client holds the lock.
printf 'if create-revision %s = %s\nthen put w/fence %s\n' \
    "$PAXOS_LOCK_KEY" "$PAXOS_LOCK_TOKEN" "$PAXOS_LOCK_TOKEN" |
    bin/paxos --socket "$3" txn --timeout 1s >/dev/null 2>&1 &
step=0
while [ $step -lt "$2" ] || { [ -e stay ] && touch staying; }; do
    echo "$PAXOS_LOCK_TOKEN $1" >>ledger
    sleep 0.1
    step=$((step + 1))
done
