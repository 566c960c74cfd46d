#!/bin/sh
# Usage: holder.sh NAME STEPS SOCKET [exit|ignore]
#
# The command that scripts/nemesis runs under `paxos lock`. It appends its fencing token and NAME to
# the file `ledger`, STEPS times at intervals of 0.1 s. checks.py later reads the ledger to detect
# holders that overlapped. The last argument says whether this script exits on SIGTERM or ignores
# it.

[ "${4:-}" != ignore ] || trap '' TERM
echo "$PAXOS_LOCK_TOKEN $1" >>ledger
# A fenced write, through the sidecar at SOCKET: it stores the token in the key w/fence only if this
# process still holds the lock. The write may fail, so its result is ignored here. Instead,
# checks.py verifies in the history of w/fence that the tokens never decrease.
printf 'if create-revision %s = %s\nif lease %s = %s\nthen put w/fence %s\n' \
    "$PAXOS_LOCK_KEY" "$PAXOS_LOCK_TOKEN" "$PAXOS_LOCK_KEY" "$PAXOS_LOCK_LEASE" \
    "$PAXOS_LOCK_TOKEN" |
    bin/paxos --socket "$3" txn --timeout 1s >/dev/null 2>&1 &
step=0
# To cut off a holder while it is working, faults.py creates the file `stay`, which keeps this loop
# running beyond STEPS. It injects the fault once the holder has confirmed that by creating
# `staying`.
while [ $step -lt "$2" ] || { [ -e stay ] && touch staying; }; do
    echo "$PAXOS_LOCK_TOKEN $1" >>ledger
    sleep 0.1
    step=$((step + 1))
done
