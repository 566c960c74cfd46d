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
