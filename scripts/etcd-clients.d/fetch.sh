# shellcheck shell=bash
# Downloads the etcd clients that scripts/etcd-clients and scripts/etcd-move test, into $TOOLS.
# This happens before the tests, which have no network access.

readonly CRATE=etcd-client CRATE_VERSION=0.21.1

# conda_install FOLDER PROGRAM PACKAGE…: installs the packages into $TOOLS/FOLDER, unless that
# folder already has bin/PROGRAM.
conda_install() {
    [ ! -x "$TOOLS/$1/bin/$2" ] || return 0
    command -v micromamba >/dev/null || cannot_run "micromamba is missing"
    micromamba create --quiet --yes --prefix "$TOOLS/$1" --override-channels \
        --channel conda-forge "${@:3}"
}

# Several clients share one folder. libprotobuf provides protoc, which builds the Rust client.
fetch_from_conda() {
    conda_install conda traefik kubernetes-{server,client}=1.34.3 coredns traefik libprotobuf
}

fetch_with_pip() {
    [ ! -x "$TOOLS/python/bin/patroni" ] || return 0
    python3 -m venv "$TOOLS/python"
    "$TOOLS/python/bin/pip" install --quiet patroni==4.1.5 python-etcd psycopg2-binary dnspython \
        etcd3==0.12.0 'protobuf<3.21' etcd3gw==2.8.0
}

# Builds the Rust client's own tests, and lists their executables in $TOOLS/crate/programs. To get
# the crate's source, it creates an empty package that depends on it, and runs `cargo metadata`.
fetch_crate() {
    local folder=$TOOLS/crate manifest
    [ ! -s "$folder/programs" ] || return 0
    mkdir -p "$folder/fetch/src"
    touch "$folder/fetch/src/lib.rs"
    printf '[package]\nname = "fetch"\nedition = "2024"\n[workspace]\n[dependencies]\n%s = "=%s"\n' \
        $CRATE $CRATE_VERSION >"$folder/fetch/Cargo.toml"
    manifest=$(cargo metadata --format-version 1 --manifest-path "$folder/fetch/Cargo.toml" |
        grep -o "\"manifest_path\":\"[^\"]*/$CRATE-$CRATE_VERSION/" | cut -d '"' -f 4)
    cp -rT "$manifest" "$folder/source"
    # An empty [workspace] keeps Cargo from treating the copy as part of this repository's
    # workspace.
    printf '\n[workspace]\n' >>"$folder/source/Cargo.toml"
    CARGO_PROFILE_DEV_DEBUG=false cargo test --manifest-path "$folder/source/Cargo.toml" --no-run \
        --test client --test namespace --message-format json-render-diagnostics |
        sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' >"$folder/programs"
}

# fetch_for CLIENT: downloads what the test of this client needs.
fetch_for() {
    case $1 in
    kubernetes | restarts | traefik) fetch_from_conda ;;
    coredns) fetch_from_conda && fetch_with_pip ;;
    vault) conda_install vault vault vault=2.0.1 ;;
    python) fetch_with_pip ;;
    rust) fetch_from_conda && fetch_crate ;;
    patroni)
        compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null ||
            cannot_run "PostgreSQL is missing; install the package postgresql"
        fetch_with_pip
        ;;
    esac
}
