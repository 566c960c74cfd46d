# shellcheck shell=bash
# Uses etcdctl as a client that keeps working while scripts/etcd-move migrates from etcd to our
# cluster. load.sh calls write_etcdctl with the numbers 0, 1, 2 and so on, and checks that
# list_etcdctl prints them all. $PUBLIC is the clients' port, served by etcd or by our sidecars.

# Runs etcdctl as the user app.
as_app() { etcdctl_as app "$PUBLIC" --dial-timeout 2s --command-timeout 2s "$@"; }

write_etcdctl() { as_app put "/app/$1" v; }
list_etcdctl() { as_app get --prefix /app/ --keys-only | sed -n 's|^/app/||p'; }

# Succeeds if a server responds that the first key written does not exist, which must never happen.
# The read is serializable (`--consistency s`), so a member responds even without a quorum.
is_empty_etcdctl() {
    local found
    found=$(as_app get /app/0 --consistency s) && [ -z "$found" ]
}

check_members_and_permissions() {
    etcdctl_as root "$PUBLIC" endpoint health --cluster
    etcdctl_as root "$PUBLIC" endpoint status --cluster | tee members
    [ "$(cut -d , -f 1 members | sort | paste -sd ,)" = "$(urls "$PUBLIC")" ] ||
        fail "the list of members is wrong"
    # In each member's line, "true" is the column IS LEADER.
    [ "$(grep -c ', true,' members)" = 1 ] || fail "there is not exactly one leader"
    # Only runs with TLS have users. The user app must be refused access to Vault's keys.
    if has_tls; then prints 'permission denied' as_app get --prefix /vault/; fi
}

start_watch() {
    as_app get /app/0 -w json | jq .header.revision >watch.start
    as_app watch --prefix /app/ --rev "$(<watch.start)" -w json >watch.json 2>watch.log &
}

# watch_begins_with FILE: succeeds if the watch's first events have the revisions in the file.
watch_begins_with() {
    cmp "$1" <(jq '.Events[]?.kv.mod_revision' watch.json | head -n "$(wc -l <"$1")")
}

# The watch from start_watch must have received every write since then. Each key is written only
# once, so the current revisions of the keys are exactly the revisions of the expected events.
check_watch() {
    local sidecars
    as_app get --prefix /app/ -w json |
        jq "[.kvs[].mod_revision | select(. >= $(<watch.start))] | sort[]" >watch.expected
    await 30 "the watch has each event once, in order" watch_begins_with watch.expected
    sidecars=$(grep -o '"member_id":[0-9]*' watch.json | sort -u | wc -l)
    ((sidecars > 1)) || fail "inconclusive: the watch did not fail over to another sidecar"
    echo "one watch got all $(wc -l <watch.expected) events in order, from $sidecars sidecars"
}
