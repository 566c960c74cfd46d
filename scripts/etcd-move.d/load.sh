# shellcheck shell=bash
# The load, and the checks after each stage. Each client has these functions, which run on its host:
#
#     write_CLIENT NUMBER   succeeds if the write was acknowledged
#     list_CLIENT           prints the numbers that it finds
#     is_empty_CLIENT       succeeds if an answer says that the first write does not exist

clients() { echo "${HOSTS/patroni/patroni postgres}"; }
host_of() { echo "${1/postgres/patroni}"; }

# http URL FLAG…, and `has_status PATTERN COMMAND…` for a command that calls `http`.
http() { curl -fsSL -m 2 -H 'Content-Type: application/json' "$@"; }
has_status() { [[ $("${@:2}" -o /dev/null -w '%{http_code}') =~ $1 ]]; }

# Notes the time and the number of each acknowledged write.
write_for_ever() {
    local n=0
    while sleep 0.2; do
        if "write_$1" $((++n)); then echo "${EPOCHREALTIME/,/.} $n" >>"$1.written"; fi
    done
}

read_for_ever() {
    while sleep 0.5; do
        if "is_empty_$1"; then touch "$1.empty"; fi
    done
}

start_load() {
    await 120 "$1 takes its first write" "write_$1" 0
    : >"$1.written"
    write_for_ever "$1" >/dev/null 2>>"$1.errors" &
    read_for_ever "$1" &>/dev/null &
}

start_clients() {
    local client
    for client in go kubernetes patroni vault; do on $client "install_$client"; done
    for client in $(clients); do on "$(host_of "$client")" start_load "$client"; done
    await_writes
}

has_written_since() { awk -v since="$2" '$1 > since { n++ } END { exit n < 10 }' "$1.written"; }

await_writes() {
    local client now=${EPOCHREALTIME/,/.}
    for client in $(clients); do
        await 240 "$client writes again" has_written_since "$client" "$now"
    done
}

# finds_all CLIENT COMMAND…: the command prints each number of CLIENT.expected.
finds_all() {
    "${@:2}" | sort | comm -23 "$1.expected" - >"$1.missing" && [ ! -s "$1.missing" ]
}

check_writes() {
    cut -d ' ' -f 2 "$1.written" | sort >"$1.expected"
    # Kubernetes and Patroni answer from caches, which their watches must fill.
    await 60 "$1 finds all its writes; see $1.missing" finds_all "$1" "list_$1"
    [ ! -e "$1.empty" ] || fail "$1 saw an empty store"
}

# report CLIENT SINCE
report() {
    awk -v client="$1" -v since="$2" '
        $1 > since { if ($1 - last > gap) gap = $1 - last; failed += $2 - number - 1 }
        { last = $1; number = $2 }
        END { printf "%-10s %5.1f s without writes, %3d failed, %4d acknowledged so far\n",
            client, gap, failed, NR }' "$1.written"
}

# The keys without a lease, but for those that Vault deletes when its leader changes.
# check_data covers the keys under /data/.
lasting_keys() {
    { root get ' ' /data/ -w json && root get --from-key /data0 -w json; } |
        jq -r '.kvs[]? | select(.lease == null) | .key | @base64d' |
        grep -v ^/vault/core/leader/ | sort
}

# stage TITLE COMMAND…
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
