# shellcheck shell=bash
# Members that change by edits of the inventory while clients write: five nodes are replaced one by
# one, shrunk to three and grown to seven, and one loses its disk. Part of scripts/testbed.
#
# The inventory names the nodes nOLDEST to nNEWEST. They take the hosts in turn: n8 gets that of n1.

# How long a controller may print nothing, in seconds: more than it waits for a node to catch up.
readonly SILENCE_MAX=150
# How long a login may take, in seconds: a busy machine must not look like a host that is down.
readonly LOGIN_MAX=30
# A step is cut at most so many milliseconds after its beginning: most are over by then.
readonly CUT_WITHIN_MS=150

members() {
    local kill=${KILL_POINTS:-} new lost
    CHANGED=''
    say "deploy five nodes"
    name_nodes 1 5
    quietly 0 ctl deploy --yes
    quietly 0 node n1 paxos put greeting hello
    clients_begin
    for new in 6 7 8 9; do replace_oldest "$new" ''; done
    # They all have the same steps; with this one the last of the first members leaves.
    replace_oldest 10 "$kill"

    name_nodes 8 10
    quietly 0 ctl plan
    grep -q -- '--remove n6' "$PLACE/operator/said" || fail "the plan does not say how n6 leaves"
    change "shrink to three" "$kill" --remove n6,n7 --purge
    is_gone 6
    is_gone 7

    name_nodes 8 14
    change "grow to seven" "$kill"

    lost=n$((7 + ${OWN_DISK#h}))
    lose_disk
    quietly 78 ctl plan
    grep -q -- "--replace $lost" "$PLACE/operator/said" || fail "the plan does not name --replace"
    change "replace the lost disk of $lost" "$kill" --replace "$lost"

    say "what clients were told is true"
    clients_end
    [[ $TOLD == *"of all together 0."* ]] || fail "writes paused for a second or more: $TOLD"
    say "$lost votes: without three others a write needs it"
    quietly 0 ctl stop n8 n9 n10
    quietly 0 node "$lost" paxos put greeting goodbye
    quietly 0 ctl destroy --confirm testbed
    say "all held"
    printf '%sclients meanwhile: %s\n' "$CHANGED" "$TOLD"
}

host_of() { printf 'h%s\n' $((($1 - 1) % 7 + 1)); }

# name_nodes OLDEST NEWEST: writes the inventory.
name_nodes() {
    local id host
    OLDEST=$1 NEWEST=$2
    {
        inventory | sed "/paxos_id/d; /common_args/s/$/ -o ConnectTimeout=$LOGIN_MAX/"
        for id in $(seq "$1" "$2"); do
            host=$(host_of "$id")
            inventory | sed -n "s/$host: {paxos_id: ./n$id: {ansible_host: $host, paxos_id: $id/p"
        done
    } >"$PLACE/operator/inventory.yaml"
}

# replace_oldest NEW KILL
replace_oldest() {
    local old=$OLDEST
    name_nodes $((old + 1)) "$1"
    change "replace n$old by n$1" "$2" --remove "n$old" --purge
    is_gone "$old"
}

# is_gone ID: its host has no data and no node that listens.
is_gone() {
    local host left
    host=$(host_of "$1")
    for left in etc/paxos var/lib/paxos data/paxos; do
        [ ! -e "$PLACE/machines/$host/root/$left" ] || fail "$left of n$1 is left on $host"
    done
    [ -z "$(inside "$host" ss -Htln 'sport != :22')" ] || fail "n$1 still listens on $host"
}

# mount_own_disk: mounts an empty disk. It is a tmpfs below an overlay, because paxos-ctl refuses to
# create a log directly on a tmpfs.
mount_own_disk() {
    local disk=$PLACE/machines/$OWN_DISK/root/data
    mount -t tmpfs -o "size=$OWN_DISK_SIZE,mode=755" paxos-testbed "$disk"
    mkdir -m 755 "$disk/lower" "$disk/upper" "$disk/work"
    mount -t overlay -o "lowerdir=$disk/lower,upperdir=$disk/upper,workdir=$disk/work" \
        paxos-testbed "$disk"
}

# lose_disk: the host with a disk of its own goes down, and comes back with an empty one.
lose_disk() {
    local disk=$PLACE/machines/$OWN_DISK/root/data
    kill -KILL "$(cat "$PLACE/machines/$OWN_DISK/pid")"
    while mountpoint -q "$disk"; do umount "$disk" || fail "$disk is still in use"; done
    mount_own_disk
    boot "$OWN_DISK"
    awake "$OWN_DISK" operator
}

# change WHAT KILL FLAGS…: deploys the inventory; if KILL is "all", with a kill at each step.
change() {
    local what=$1 kill=$2 start
    shift 2
    say "$what"
    start=$(now) KILLED=''
    if [ "$kill" = all ]; then deploy_with_kills "$@"; else quietly 0 ctl deploy --yes "$@"; fi
    CHANGED+="$what: $(since "$start") s$KILLED"$'\n'
    clients_get_nodes
    is_as_named
}

# is_as_named: nothing is left to do, and each node has the first write and the right members.
is_as_named() {
    local name named found
    quietly 0 ctl plan
    healthy
    named=$(seq -f 'n%g' "$OLDEST" "$NEWEST" | sort | xargs)
    for name in $named; do
        [ "$(node "$name" paxos get greeting)" = hello ] || fail "$name lacks the first write"
    done
    found=$(node "n$NEWEST" paxos members -o json | grep -o '"name":"[^"]*' | cut -d'"' -f4 |
        sort | xargs)
    [ "$found" = "$named" ] || fail "the members are $found instead of $named"
}

# deploy_with_kills FLAGS…: each controller is killed at the first step where none was yet, and the
# next one resumes with a copy of the keys, until one comes to the end.
deploy_with_kills() {
    local -A begun=()
    local words=(deploy --yes "$@") kills=0 planned
    quietly 2 ctl deploy --dry-run "$@"
    planned=$(grep -c '^  ' "$PLACE/operator/said")
    while killed_at_new_step "${words[@]}"; do
        kills=$((kills + 1))
        elsewhere
        words=(resume --yes)
    done
    [ $kills -gt 0 ] || fail "no controller was killed"
    KILLED=", $planned steps planned, $kills controllers killed at ${#begun[@]} steps"
}

# killed_at_new_step WORDS…: kills the controller at once when a step begins for the first time, and
# at some moment in it the second time. Counts that in `begun`. Fails if the run came to its end.
killed_at_new_step() {
    local lines pid line='' step wait=$SILENCE_MAX status=0
    exec {lines}< <(become_controller "$@" 2>"$PLACE/operator/work.log")
    pid=$!
    while read -r -t "$wait" -u "$lines" line || { status=$? && false; }; do
        wait=$SILENCE_MAX
        [[ $line == '- '* ]] || continue
        step=${line#- }
        begun[$step]+=x
        case ${begun[$step]} in
        x) break ;;
        xx) printf -v wait '0.%03d' $((1 + RANDOM % CUT_WITHIN_MS)) ;;
        esac
    done
    # The status of `read` is 1 at the end of the output, and above 128 when its time is over.
    [ $status = 1 ] || kill -KILL $pid 2>/dev/null
    exec {lines}<&-
    [ $status -le 1 ] || [ "$wait" != $SILENCE_MAX ] || fail "$* hangs at: ${step:-its plan}"
    wait $pid 2>/dev/null && return 1
    [ $status != 1 ] || fail "$* failed at ${step:-its plan}: $(cat "$PLACE/operator/work.log")"
    printf 'killed at: %s\n' "$step" >&2
    # The kill may have come after the last of its work.
    ! grep -q '"event":"end"' "$(last_run)"
}
