# shellcheck shell=bash
# Shared by scripts/etcd-clients and scripts/etcd-move.

say() { printf '\n== %s\n' "$*" >&2; }
fail() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 1; }
lacking() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 69; }

# await SECONDS WHAT COMMAND…
await() {
    local end=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "gave up waiting until $what"
        sleep 0.3
    done
}

# says TEXT COMMAND…: the command's output must contain the text.
says() {
    local text=$1 output
    shift
    output=$("$@" 2>&1) || true
    [[ $output == *"$text"* ]] || { echo "'$*' did not say '$text', but: $output" >&2; return 1; }
}

find_programs() {
    local etcd
    [ "$(id -u)" = 0 ] || lacking "it needs root"
    if [ -z "${PAXOS_CTL:-}" ]; then
        cargo build --release --locked
        PAXOS_CTL=$PWD/target/release/paxos-ctl
    fi
    etcd=$(scripts/fetch-etcd)
    PATH=$(dirname "$(realpath "$PAXOS_CTL")"):$etcd:$TOOLS/python/bin:$PATH:$TOOLS/conda/bin
}

# isolated NAME COMMAND…: runs it in namespaces of its own, with a new folder as its last argument.
isolated() {
    local folder
    folder=$(mktemp -d)
    chmod 755 "$folder"
    env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY \
        unshare --net --pid --fork --kill-child --mount-proc \
        "${@:2}" "$folder" || fail "$1 failed; see $folder"
    rm -r "$folder"
}
