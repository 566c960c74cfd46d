# shellcheck shell=bash
# Keeps all clients writing while scripts/etcd-move migrates from etcd to our cluster, and checks
# their data after each stage. Each client has a "host", a network namespace, and `on HOST FUNCTION`
# runs a function there. Each client defines these functions:
#
#     write_CLIENT NUMBER   writes the number, and succeeds if the write was acknowledged
#     list_CLIENT           prints all numbers that the client can read back
#     is_empty_CLIENT       succeeds if a response says that the client's first write does not exist

# Each host has one client of the same name. The host `patroni` also has the client `postgres`.
clients() { echo "${HOSTS/patroni/patroni postgres}"; }
host_of() { echo "${1/postgres/patroni}"; }

# http URL CURL_FLAG…: sends a request with a timeout of 2 s.
http() { curl -fsSL -m 2 -H 'Content-Type: application/json' "$@"; }
# has_status PATTERN COMMAND…: checks the HTTP status of a command that calls `http`.
has_status() { [[ $("${@:2}" -o /dev/null -w '%{http_code}') =~ $1 ]]; }

# write_forever CLIENT: records the time and the number of each acknowledged write in the file
# CLIENT.written. The substitution in EPOCHREALTIME replaces the decimal comma of some locales.
write_forever() {
    local n=0
    while sleep 0.2; do
        if "write_$1" $((++n)); then echo "${EPOCHREALTIME/,/.} $n" >>"$1.written"; fi
    done
}

# read_forever CLIENT: creates the file CLIENT.empty if the client ever sees an empty store.
read_forever() {
    while sleep 0.5; do
        if "is_empty_$1"; then touch "$1.empty"; fi
    done
}

start_load() {
    await 120 "$1 takes its first write" "write_$1" 0
    : >"$1.written"
    write_forever "$1" >/dev/null 2>>"$1.errors" &
    read_forever "$1" &>/dev/null &
}

start_clients() {
    local client
    for client in go kubernetes patroni vault; do on $client "install_$client"; done
    for client in $(clients); do on "$(host_of "$client")" start_load "$client"; done
    await_writes
}

# has_written_since CLIENT TIME: succeeds if ten writes have been acknowledged since then.
has_written_since() { awk -v since="$2" '$1 > since { n++ } END { exit n < 10 }' "$1.written"; }

await_writes() {
    local client now=${EPOCHREALTIME/,/.}
    for client in $(clients); do
        await 240 "$client writes again" has_written_since "$client" "$now"
    done
}

# finds_all NAME COMMAND…: succeeds if the command prints every line of the file NAME.expected.
finds_all() {
    "${@:2}" | sort | comm -23 "$1.expected" - >"$1.missing" && [ ! -s "$1.missing" ]
}

check_writes() {
    cut -d ' ' -f 2 "$1.written" | sort >"$1.expected"
    # Kubernetes and Patroni respond from caches, so wait until their watches have caught up.
    await 60 "$1 finds all its writes; see $1.missing" finds_all "$1" "list_$1"
    [ ! -e "$1.empty" ] || fail "$1 saw an empty store"
}

# report CLIENT SINCE: prints the longest gap between writes, and the number of failed writes, since
# that time. A failed write shows as a skipped number in CLIENT.written.
report() {
    awk -v client="$1" -v since="$2" '
        { time = $1; number = $2 }
        time > since {
            if (time - last_time > gap) gap = time - last_time
            failed += number - last_number - 1
        }
        { last_time = time; last_number = number }
        END { printf "%-10s %5.1f s without writes, %3d failed, %4d acknowledged so far\n",
            client, gap, failed, NR }' "$1.written"
}

# Prints the keys that must survive a stage: those without a lease. It omits the keys that Vault
# deletes when its leader changes, and those under /data/, which check_data covers.
lasting_keys() {
    # The two ranges are all keys before /data/, and all keys after it ("0" follows "/" in ASCII).
    { as_root get ' ' /data/ -w json && as_root get --from-key /data0 -w json; } |
        jq -r '.kvs[]? | select(.lease == null) | .key | @base64d' |
        grep -v ^/vault/core/leader/ | sort
}

# stage TITLE COMMAND…: runs one step of the migration, and then all checks.
stage() {
    local client began=${EPOCHREALTIME/,/.}
    say "$1"
    lasting_keys >store.expected
    "${@:2}"
    await_writes
    on go check_go
    check_data
    finds_all store lasting_keys || fail "keys are missing: $(head store.missing)"
    for client in $(clients); do on "$(host_of "$client")" check_writes "$client"; done
    on patroni check_patroni
    on vault check_vault
    for client in $(clients); do report "$client" "$began"; done
}
