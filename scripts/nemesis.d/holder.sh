#!/bin/sh
# The command under the lock: holder.sh NAME STEPS SOCKET [deaf]
# Each step appends the token to the ledger. A deaf holder ignores SIGTERM.
# While the file `stay` exists, the holder continues, and confirms that with the file `staying`.

[ "${4:-}" != deaf ] || trap '' TERM
echo "$PAXOS_LOCK_TOKEN $1" >>ledger
# A fenced write: it must fail once the lock has passed on.
printf 'if create-revision %s = %s\nthen put w/fence %s\n' \
    "$PAXOS_LOCK_KEY" "$PAXOS_LOCK_TOKEN" "$PAXOS_LOCK_TOKEN" |
    bin/paxos --socket "$3" txn --timeout 1s >/dev/null 2>&1 &
step=0
while [ $step -lt "$2" ] || { [ -e stay ] && touch staying; }; do
    echo "$PAXOS_LOCK_TOKEN $1" >>ledger
    sleep 0.1
    step=$((step + 1))
done
