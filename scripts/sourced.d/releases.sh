# shellcheck shell=bash
# For scripts that run two releases together. Both may have the same version number, so these
# functions compare the files of the programs. The caller defines `fail MESSAGE`.

# require_different OLD NEW: rejects two identical programs as invalid arguments.
require_different() {
    cmp -s "$1" "$2" || return 0
    echo "${0##*/}: $1 and $2 are identical, so there is nothing to upgrade" >&2
    exit 64
}

# require_running PROGRAM PID_FILE…: each of these processes must run a copy of the program.
require_running() {
    local file
    for file in "${@:2}"; do
        cmp -s "$1" "/proc/$(cat "$file")/exe" || fail "the process of $file does not run $1"
    done
}

# newest_cluster_version PROGRAM: prints the highest cluster version that the program supports,
# according to the build description that is embedded in its file.
newest_cluster_version() {
    LC_ALL=C grep -aoP -m 1 'paxos-build/1 version=[0-9]\S* cluster-versions=[0-9]+-\K[0-9]+' "$1" |
        sed -n 1p || fail "$1 does not state its cluster versions"
}
