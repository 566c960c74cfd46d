# Clients that write through the sidecar while pods fail. Part of scripts/pods.

readonly WRITERS="load-1 load-2"

# write_on NAME: creates the keys NAME/1, NAME/2 and so on until the file "stop" is there, and
# prints each with its status and the time. The pause leaves the processors to the nodes.
write_on() {
    docker exec application sh -c '
        number=0
        while [ ! -e /run/paxos/stop ]; do
            number=$((number + 1))
            status=$(curl --silent --output /dev/null --write-out "%{http_code}" \
                --unix-socket /run/paxos/http.sock --header "If-None-Match: *" \
                --request PUT --data $number "http://paxos/v1/kv/$0/$number?timeout=60s")
            echo "$0/$number $status $(date +%s%3N)"
            sleep 0.03
        done' "$1"
}

# has_more_lines FILE COUNT
has_more_lines() { [ "$(wc -l <"$1")" -gt "$2" ]; }

# Waits until each writer has the answer to a request that it sent from now on.
writers_go_on() {
    local writer
    for writer in $WRITERS; do
        until_true "$writer writes" has_more_lines "$S/$writer" $(($(wc -l <"$S/$writer") + 1))
    done
}

# under_load FUNCTION: runs it while clients write. No write may fail or be lost; one that was
# applied twice would fail by its condition.
under_load() {
    local pids=() writer lost
    for writer in $WRITERS; do
        : >"$S/$writer"
        write_on "$1/$writer" >>"$S/$writer" &
        pids+=($!)
    done
    writers_go_on
    "$1"
    writers_go_on
    touch "$S/application/sockets/stop"
    wait "${pids[@]}"
    rm "$S/application/sockets/stop"
    sort -n -k 3 "$S"/load-? >"$S/writes"
    ! grep -v ' 200 ' "$S/writes" || fail "$1: the writes above failed"
    in_application list "$1/" --keys-only | sort >"$S/stored"
    lost=$(cut -d ' ' -f 1 "$S/writes" | sort | comm -23 - "$S/stored")
    [ -z "$lost" ] || fail "$1: acknowledged and lost: $lost"
    awk 'NR > 1 && $3 - before > pause { pause = $3 - before }
        { before = $3 }
        END { printf "%d writes, none failed or lost, longest pause %d ms\n", NR, pause }' \
        "$S/writes"
}
