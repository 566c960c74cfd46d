# shellcheck shell=bash
# Fetches packages of Debian without installing them. The caller defines `lacking` and `say`.

# enter_sid FOLDER: goes there, and fetches the lists that `sid` needs.
enter_sid() {
    local mirror
    command -v apt-get >/dev/null || lacking "it needs Debian's apt-get"
    # shellcheck disable=SC2016 # apt fills this in
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' |
        grep '/debian/$' | sed -n 1p) || lacking "apt knows no mirror of Debian"
    mkdir -p "$1/lists/partial"
    cd "$1" || exit
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >sid.list
    : >status
    sid update >&2 || lacking "cannot read the list of Debian's sid"
}

# sid ARGUMENT…: apt-get with the lists in the current folder.
sid() {
    apt-get -q -o "Dir::Etc::SourceList=$PWD/sid.list" -o Dir::Etc::SourceParts=- \
        -o "Dir::State::Lists=$PWD/lists" -o "Dir::State::Status=$PWD/status" \
        -o "Dir::Cache=$PWD" -o Acquire::Languages=none "$@"
}

fetch_go() (
    local package packages
    enter_sid "$1"
    mapfile -t packages < <(sid install --simulate --no-install-recommends \
        golang-go golang-etcd-server-dev | awk '/^Inst golang/ { print $2 }')
    sid download "${packages[@]}" >&2 || lacking "cannot download Go from Debian's sid"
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

# Debian's package starts a server when it is installed; unpacked it does not.
need_prometheus() {
    local folder=$PWD/target/monitoring
    export PATH="$PATH:$folder/prometheus/usr/bin"
    command -v prometheus >/dev/null && command -v promtool >/dev/null && return
    command -v apt-get >/dev/null ||
        lacking "prometheus and promtool are missing; install Prometheus"
    say "fetching Debian's Prometheus"
    mkdir -p "$folder/package"
    download() { (cd "$folder/package" && apt-get download -q prometheus >&2); }
    # A new machine has no lists of packages yet.
    download || { apt-get update -q >&2 && download; } ||
        lacking "the package cannot be downloaded; install Prometheus"
    dpkg -x "$folder"/package/prometheus_*.deb "$folder/prometheus"
}
