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

# deploy_old OLD INVENTORY COMMAND…: runs the command, which deploys the inventory with the old
# paxos-ctl, so that the cluster is at START_VERSION afterwards.
deploy_old() {
    if [ "$START_VERSION" != 7 ]; then
        "${@:3}"
        return
    fi
    # A new cluster starts at the newest version that its binary claims to support. Installing the
    # real binary afterwards does not raise it.
    LC_ALL=C sed 's/ cluster-versions=1-8;/ cluster-versions=1-7;/' "$1" >up-to-7
    chmod +x up-to-7
    sed -i "0,/^  vars:\$/s||&\n    paxos_binary: $PWD/up-to-7|" "$2"
    "${@:3}"
    sed -i "s|paxos_binary: .*|paxos_binary: $1|" "$2"
    "$1" deploy "$2" --yes >deploy.log 2>&1 || fail "$(cat deploy.log)"
    sed -i '/paxos_binary:/d' "$2"
}

# for_each_start ARGUMENT…: unless START_VERSION is set, runs this script with these arguments once
# for each cluster version at which a cluster of 0.7.0 may be, and exits.
for_each_start() {
    local version
    [ -z "${START_VERSION:-}" ] || return 0
    for version in 7 8; do
        echo "starting at cluster version $version"
        START_VERSION=$version "$0" "$@"
    done
    exit
}
