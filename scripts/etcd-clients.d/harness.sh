# shellcheck shell=bash
# Runs real clients of etcd in isolation, for scripts/etcd-clients and scripts/etcd-move. The
# clients have been downloaded into $TOOLS. fixtures/cluster.sh defines the functions that this file
# calls.

# Finds or builds paxos and paxos-ctl, and puts etcd and the downloaded clients on the PATH.
prepare_programs() {
    local etcd
    [ "$(id -u)" = 0 ] || cannot_run "this script needs root"
    find_programs
    etcd=$("$ROOT/scripts/fetch-etcd")
    PATH=$etcd:$TOOLS/python/bin:$PATH:$TOOLS/conda/bin
}

# run_isolated NAME COMMAND…: runs the command in new Linux namespaces, with a new temporary folder
# as its last argument. If the command fails, the folder is kept, and the error message shows NAME.
run_isolated() {
    local folder
    folder=$(mktemp -d)
    chmod 755 "$folder"
    in_namespaces "${@:2}" "$folder" || fail "$1 failed; see $folder"
    rm -r "$folder"
}
