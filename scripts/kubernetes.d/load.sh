# shellcheck shell=bash
# Part of scripts/kubernetes. Runs an application pod that writes to our cluster through its sidecar
# container, and checks those writes. Also defines helpers for all stages.

readonly WAIT_SECONDS=240

# After an outage, writes must resume within this time after enough pods for a quorum have started.
readonly RESUME_MS_MAX=3000

k() { kubectl --namespace paxos "$@"; }

# until_true DESCRIPTION COMMAND…: repeats the command until it succeeds, or fails the script.
until_true() { await $WAIT_SECONDS "$@"; }

# Prints the objects and the end of each log, after a failure.
show_state() {
    local pod
    k get pods,pvc,jobs --output wide || true
    for pod in $(k get pods --output name); do
        printf -- '--- %s\n' "$pod"
        k logs --all-containers --tail 12 "$pod" 2>&1 | cut -c 1-300 || true
    done
}

in_sidecar() { k exec deployment/application --container paxos -- paxos "$@"; }

# write_continuously PREFIX: creates the keys PREFIX/1, PREFIX/2 and so on, until the file "stop"
# exists. Prints each key, its HTTP status, and the time of the response in milliseconds.
write_continuously() {
    local line
    # shellcheck disable=SC2016 # The pod's shell expands them.
    k exec deployment/application --container application -- sh -c '
        rm -f /run/paxos/stop
        number=0
        while [ ! -e /run/paxos/stop ]; do
            number=$((number + 1))
            curl --silent --output /dev/null --write-out "$0/$number %{http_code}\n" \
                --unix-socket /run/paxos/http.sock --header "If-None-Match: *" \
                --request PUT --data $number "http://paxos/v1/kv/$0/$number"
            sleep 0.1
        done' "$1" | while read -r line; do echo "$line $((${EPOCHREALTIME/./} / 1000))"; done
}

# Prints the number of acknowledged writes. grep fails if that number is 0, which is not an error.
acknowledged() { grep -c ' 200 ' "$WORK/writes" || true; }
has_more_than() { (($(acknowledged) > $1)); }
await_more_writes() { until_true "the application writes" has_more_than $(($(acknowledged) + 1)); }

# under_load FUNCTION: runs the function while the application writes. No acknowledged write may be
# lost, and no write may fail. A function that causes an outage sets `outage_end` to the time in
# milliseconds at which a quorum ran again. Writes may then fail until the first success after that.
under_load() {
    local prefix=app/$1-$RANDOM writer lost outage_end=0
    # The writer of an earlier, failed run may still have the file open.
    rm -f "$WORK/writes"
    touch "$WORK/writes"
    write_continuously "$prefix" >>"$WORK/writes" &
    writer=$!
    await_more_writes
    "$1"
    await_more_writes
    k exec deployment/application --container application -- touch /run/paxos/stop
    wait "$writer"
    in_sidecar list "$prefix/" --keys-only | sort >"$WORK/stored"
    lost=$(awk '$2 == 200 { print $1 }' "$WORK/writes" | sort | comm -23 - "$WORK/stored")
    [ -z "$lost" ] || fail "acknowledged writes were lost: $lost"
    # `resumed` is the time from outage_end to the next successful write. A failed write is `bad` if
    # there was no outage, or if writes had already resumed.
    awk -v end="$outage_end" -v limit=$RESUME_MS_MAX '
        { status = $2; time = $3 }
        status != 200 { failed++; if (!end || resumed) { print "failed: " $0; bad = 1 }; next }
        previous && time - previous > pause { pause = time - previous }
        end && time > end && !resumed { resumed = time - end }
        { previous = time }
        END {
            printf "%d writes, %d failed, none lost, longest pause %d ms\n", NR, failed, pause
            if (end) printf "writes resumed %d ms after a quorum of pods ran\n", resumed
            exit bad || resumed > limit
        }' "$WORK/writes" || fail "writes failed, or resumed too late"
}
