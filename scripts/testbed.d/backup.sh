# shellcheck shell=bash
# A cluster on three hosts is backed up while clients write, destroyed, and restored on three
# others. Part of scripts/testbed; nodes are named as in members.sh.

# So many keys are written before the backup, and compared after the restore.
readonly KEPT_KEYS=20000

backup() {
    local file=$PLACE/operator/testbed.snapshot copy=$PLACE/operator/copy.snapshot id
    local kept=$PLACE/operator/kept saved restored next last keys
    say "deploy three nodes, and write $KEPT_KEYS keys"
    name_nodes 1 3
    quietly 0 ctl deploy --yes
    seq -f "put /kept/%05g $(printf '%0256d' 0)" $KEPT_KEYS |
        quietly 0 node n1 paxos batch --window 500
    node n2 paxos list /kept/ --limit $KEPT_KEYS >"$kept"
    [ "$(wc -l <"$kept")" = $KEPT_KEYS ] || fail "only $(wc -l <"$kept") keys were written"

    say "back up while clients write"
    clients_begin
    until [ -s "$PLACE/operator/record" ]; do
        kill -0 "$CLIENTS" || fail "the clients ended: $(cat "$PLACE/operator/clients.log")"
        sleep 0.2
    done
    sleep 2
    saved=$(ctl backup "$file" -o json)
    sleep 1
    clients_end
    last=$(number revision "$(node n1 paxos put after-backup lost -o json)")
    quietly 0 ctl destroy --confirm testbed
    for id in 1 2 3; do is_gone $id; done

    say "a damaged backup is refused"
    name_nodes 4 6
    cp "$file" "$copy"
    printf damaged | dd of="$copy" bs=1 seek=100000 conv=notrunc status=none
    quietly 65 ctl restore "$copy" --yes
    grep 'is damaged at byte' "$PLACE/operator/said" >&2 || fail "it does not say what is damaged"

    say "restore on three other hosts"
    quietly 0 ctl restore "$file" --yes
    healthy
    for id in 4 5 6; do
        node n$id paxos list /kept/ --limit $KEPT_KEYS | cmp - "$kept" || fail "n$id has other keys"
    done
    # The clients' keys too, with their values and revisions.
    ln -s "$PAXOS_CTL" "$PLACE/operator/paxos"
    operator "$PLACE/operator/paxos" export --from "$file" >"$kept.json"
    for id in 4 5 6; do
        node n$id paxos export | cmp - "$kept.json" || fail "n$id differs from the backup"
    done
    restored=$(ctl backup "$copy" -o json)
    keys=$(number keys "$saved")
    [ "$(number keys "$restored")" = "$keys" ] ||
        fail "the backup was $saved, and the restored cluster has $restored"
    next=$(node n5 paxos put greeting hello -o json)
    [ "$(number revision "$next")" -gt "$last" ] ||
        fail "the old cluster reached revision $last, and the restored one reuses it: $next"
    quietly 0 ctl destroy --confirm testbed
    say "all held"
    printf 'restored %s keys, %s compared; revisions go on at %s\nclients meanwhile: %s\n' \
        "$(number keys "$saved")" "$(wc -l <"$kept")" "$(number revision "$next")" "$TOLD"
}

# number FIELD JSON
number() { grep -o "\"$1\":[0-9]\+" <<<"$2" | cut -d: -f2 | grep . || fail "no $1 in $2"; }
