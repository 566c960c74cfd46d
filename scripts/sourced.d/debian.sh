# shellcheck shell=bash
# Downloads and unpacks Debian packages without installing them.

# shellcheck source=scripts/sourced.d/reporting.sh
. "$(dirname "${BASH_SOURCE[0]}")/reporting.sh"

# enter_sid FOLDER: changes to the folder, and downloads the package lists of Debian unstable (sid)
# into it. The machine's own lists are not changed.
enter_sid() {
    local mirror
    command -v apt-get >/dev/null || cannot_run "this script needs Debian's apt-get"
    # shellcheck disable=SC2016 # apt fills this in
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' |
        grep '/debian/$' | sed -n 1p) || cannot_run "apt knows no mirror of Debian"
    mkdir -p "$1/lists/partial"
    cd "$1" || exit
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >sid.list
    # An empty status file makes apt assume that nothing is installed, so it lists all dependencies.
    : >status
    sid update >&2 || cannot_run "cannot download the package lists of Debian's sid"
}

# sid ARGUMENT…: runs apt-get with the package lists that enter_sid put into the current folder.
sid() {
    apt-get -q -o "Dir::Etc::SourceList=$PWD/sid.list" -o Dir::Etc::SourceParts=- \
        -o "Dir::State::Lists=$PWD/lists" -o "Dir::State::Status=$PWD/status" \
        -o "Dir::Cache=$PWD" -o Acquire::Languages=none "$@"
}

# fetch_go FOLDER: unpacks Go, the sources of etcd, and their Go dependencies, which are listed by
# `apt-get install --simulate`. The file `fetched` records that this is complete.
fetch_go() (
    local package packages
    enter_sid "$1"
    mapfile -t packages < <(sid install --simulate --no-install-recommends \
        golang-go golang-etcd-server-dev | awk '/^Inst golang/ { print $2 }')
    sid download "${packages[@]}" >&2 || cannot_run "cannot download Go from Debian's sid"
    for package in *.deb; do dpkg -x "$package" .; done
    rm -r ./*.deb lists
    touch fetched
)

# need_go FOLDER: unpacks Go and the sources of etcd there, once, and makes `go` use them.
need_go() {
    [ -e "$1/fetched" ] || fetch_go "$1"
    export PATH=$1/usr/lib/go/bin:$PATH GOPATH=$1/usr/share/gocode GOCACHE=$1/cache
    export GO111MODULE=off CGO_ENABLED=0
}

# need_unpacked PACKAGE PROGRAM…: puts these programs on the PATH. Debian's package is only
# unpacked, because installing it would start a server.
need_unpacked() {
    local package=$1 folder=$PWD/target/monitoring
    export PATH="$PATH:$folder/$package/usr/bin"
    hash "${@:2}" 2>/dev/null && return
    command -v apt-get >/dev/null || cannot_run "cannot find ${*:2}; install $package"
    say "fetching Debian's $package"
    mkdir -p "$folder/package"
    download() { (cd "$folder/package" && apt-get download -q "$package" >&2); }
    # A new machine has no package lists yet.
    download || { apt-get update -q >&2 && download; } ||
        cannot_run "the package cannot be downloaded; install $package"
    dpkg -x "$folder/package/$package"_*.deb "$folder/$package"
}

need_prometheus() { need_unpacked prometheus prometheus promtool; }
need_node_exporter() { need_unpacked prometheus-node-exporter prometheus-node-exporter; }
