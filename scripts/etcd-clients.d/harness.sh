# shellcheck shell=bash
# Runs real clients of etcd in isolation, for scripts/etcd-clients and scripts/etcd-move.

# Finds our programs, and puts etcd and the downloaded clients on the PATH.
prepare_programs() {
    local etcd
    [ "$(id -u)" = 0 ] || cannot_run "this script needs root"
    find_programs
    etcd=$("$ROOT/scripts/fetch-etcd")
    PATH=$etcd:$TOOLS/python/bin:$PATH:$TOOLS/conda/bin
}

# run_isolated NAME COMMAND…: runs the command in new namespaces, and passes it a new folder as its
# last argument. The folder is kept if the command fails.
run_isolated() {
    local folder
    folder=$(mktemp -d)
    chmod 755 "$folder"
    in_namespaces "${@:2}" "$folder" || fail "$1 failed; see $folder"
    rm -r "$folder"
}
