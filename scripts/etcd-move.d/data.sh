# shellcheck shell=bash
# Writes and checks the test data of scripts/etcd-move: $KEYS keys that must survive each migration
# unchanged, and one key for compare-and-swap.

# The key for compare-and-swap. It detects a migration that renumbers the revisions from 1: the key
# is written first and sorts first, so it would get a revision that it has had before, and a swap on
# that stale revision would succeed.
readonly SWAPPED=/0-swapped
# etcd's default limit for the operations of a transaction.
readonly BATCH=128

# Runs etcdctl as the user root.
as_root() { etcdctl_as root "$PUBLIC" --command-timeout 120s "$@"; }

data_checksum() { as_root get --prefix /data/ | cksum; }

write_data() {
    local first n
    as_root put $SWAPPED first
    # `etcdctl txn` reads the conditions, the success operations and the failure operations, each
    # followed by an empty line.
    for ((first = 0; first < KEYS; first += BATCH)); do
        {
            echo
            for ((n = first; n < first + BATCH && n < KEYS; n++)); do
                printf 'put /data/%d %0100d\n' $n $n
            done
            printf '\n\n'
        } | as_root txn
    done
    [ "$(as_root get --prefix /data/ --limit 1 -w json | jq .count)" = "$KEYS" ] ||
        fail "etcd does not have $KEYS keys"
    data_checksum >data.expected
    # check_data collects the earlier revisions of $SWAPPED in this file.
    : >stale-revisions
} >/dev/null

# swap REVISION: writes the key if it has that mod_revision, and prints SUCCESS or FAILURE.
swap() {
    printf 'mod("%s") = "%s"\n\nput %s after-%s\n\n\n' $SWAPPED "$1" $SWAPPED "$1" | as_root txn
}

# The keys under /data/ must be intact, and a swap must fail on every earlier revision of $SWAPPED.
# A swap on its current revision must succeed, which makes that revision stale for the next check.
check_data() {
    local current stale
    [ "$(data_checksum)" = "$(<data.expected)" ] || fail "the keys under /data/ have changed"
    current=$(as_root get $SWAPPED -w json | jq '.kvs[0].mod_revision')
    while read -r stale; do
        prints FAILURE swap "$stale" || fail "a swap on the stale revision $stale did not fail"
        ((current > stale)) || fail "the revision of $SWAPPED fell from $stale to $current"
    done <stale-revisions
    prints SUCCESS swap "$current" || fail "a swap on the current revision failed"
    echo "$KEYS keys are intact; swaps on $(wc -l <stale-revisions) stale revisions failed"
    echo "$current" >>stale-revisions
}
