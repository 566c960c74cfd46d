# shellcheck shell=bash
# Rejects binaries that would not run on the systems that their package is for. Part of
# scripts/release. The binaries are named paxos-linux-ARCHITECTURE, and $NATIVE is this machine's
# architecture.

declare -rA ELF_MACHINE=([x86_64]='Advanced Micro Devices X86-64' [aarch64]=AArch64)
# The advice in several error messages about binaries that are linked in the wrong way.
readonly BUILD_STATIC='scripts/release without --programs builds static ones'

# description FILE: prints the release and the cluster versions that are embedded in a binary; see
# docs/internals/formats.md.
description() { grep -aoE 'paxos-build/1 [a-z0-9 .=-]+;' "$1" | sort -u | xargs; }

is_dynamic() { [[ $(readelf --program-headers --dynamic "$1") =~ INTERP|\(NEEDED\) ]]; }

check_architecture() {
    local file=$1 architecture=${1##*/paxos-linux-} machine
    [ -n "${ELF_MACHINE[${architecture:-none}]:-}" ] ||
        fail "$file is named for neither x86_64 nor aarch64; rename it, or move it away"
    # For a truncated file, readelf prints a warning but does not fail, so check its standard error.
    [ -z "$(readelf --file-header --segments --sections "$file" 2>&1 >/dev/null)" ] ||
        fail "$file is not a complete Linux program; copy the built paxos there"
    machine=$(readelf --file-header "$file" | sed -n 's/^ *Machine: *//p')
    [ "$machine" = "${ELF_MACHINE[$architecture]}" ] ||
        fail "$file is for $machine; rename it, or build it for $architecture-unknown-linux-gnu"
}

check_version() {
    local found
    found=$(description "$1") || true
    [[ $found =~ paxos-build/1\ version=([^ ]+) ]] ||
        fail "$1 is not a paxos program; copy the built paxos there"
    [ "${BASH_REMATCH[1]}" = "$VERSION" ] ||
        fail "$1 has version ${BASH_REMATCH[1]} and this checkout $VERSION; build it from here"
}

# check_linking FILE static|dynamic: the binary must be linked in this way. A static one must
# contain glibc, which is recognised by the string GLIBC_TUNABLES.
check_linking() {
    if [ "$2" = dynamic ]; then
        [[ $1 == *-"$NATIVE" ]] ||
            fail "--dynamic packs only the program for this machine; move $1 away"
        is_dynamic "$1" || fail "$1 is static; leave out --dynamic"
    elif is_dynamic "$1"; then
        fail "$1 is dynamically linked, but the image has no C library and hosts may have" \
            "another; $BUILD_STATIC, and --dynamic packs this one for systems like this machine"
    elif ! grep -qa GLIBC_TUNABLES "$1"; then
        fail "$1 does not use glibc, but the licence notices are for glibc; $BUILD_STATIC"
    fi
}

# check_programs FOLDER static|dynamic: checks each binary, and that all have the same description.
check_programs() {
    local file ours=$1/paxos-linux-$NATIVE
    [ -f "$ours" ] || fail "$1 has no paxos-linux-$NATIVE; copy the built paxos there"
    for file in "$1"/paxos-linux-*; do
        check_architecture "$file"
        check_version "$file"
        check_linking "$file" "$2"
    done
    for file in "$1"/paxos-linux-*; do
        [ "$(description "$file")" = "$(description "$ours")" ] ||
            fail "$file has \"$(description "$file")\" and $ours has" \
                "\"$(description "$ours")\"; build both from one commit"
    done
    [ -x "$ours" ] || fail "$ours is not executable; run chmod +x on it"
    [ "$("$ours" --version)" = "$VERSION" ] ||
        fail "$ours does not run as paxos on this machine; $BUILD_STATIC"
}

# copy_programs FROM TO: copies the binaries and strips their symbols, as Debian requires.
copy_programs() {
    local file strip
    install -D -t "$2" "$1"/paxos-linux-*
    for file in "$2"/paxos-linux-*; do
        [[ $(readelf --sections "$file") == *.symtab* ]] || continue
        strip=${file##*-}-linux-gnu-strip
        [[ $file != *-"$NATIVE" ]] || strip='strip'
        command -v "$strip" >/dev/null ||
            fail "${file##*/} has symbols; strip it, or install the binutils that have $strip"
        "$strip" "$file"
    done
}
