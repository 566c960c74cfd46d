# shellcheck shell=bash
# Checks that the packages in $PACKAGES contain the right files, and runs lintian on each .deb. Part
# of scripts/try-release. The packages are unpacked into the temporary folder $WORK.

# require_files FOLDER FILE...: each file must exist in the folder, and must not be empty.
require_files() {
    local file
    for file in "${@:2}"; do
        [ -s "$1/$file" ] || fail "${1#"$WORK"/} lacks $file"
    done
}

# check_notices PREFIX: the licence notices must cover the linked libraries. A static binary also
# contains the C and GCC runtime libraries.
check_notices() {
    local text notices=share/doc/paxos-ssh/THIRD-PARTY-NOTICES
    local texts=('Component: russh ' 'Component: tokio ' 'Component: Rust standard library'
        '--- aws-lc/LICENSE' '--- mimalloc/LICENSE')
    require_files "$1" share/doc/paxos-ssh/LICENSE $notices
    # A binary without an INTERP header (a dynamic loader) is static.
    if [[ $(readelf --program-headers "$1/bin/paxos") != *INTERP* ]]; then
        texts+=('Component: GNU C Library' 'GNU LESSER GENERAL PUBLIC LICENSE'
            'Component: GCC runtime library' 'GCC RUNTIME LIBRARY EXCEPTION')
    fi
    for text in "${texts[@]}"; do
        grep -qF -e "$text" "$1/$notices" || fail "the notices of ${1#"$WORK"/} lack \"$text\""
    done
}

# check_links FOLDER: each relative link in the folder's Markdown pages must lead to a file.
check_links() {
    local page link
    # grep prints "PAGE:](TARGET" for each link, without its #fragment. A target with a colon is a
    # URL.
    while IFS=: read -r page link; do
        link=${link#']('}
        [[ $link == *:* ]] || [ -e "${page%/*}/$link" ] ||
            fail "${page#"$WORK"/} links to $link, which is not packed"
    done < <(grep -roE --include='*.md' '\]\([^)# ]+' "$1")
}

# check_installed PREFIX: checks the files that are in both the archive and the .deb.
check_installed() {
    local documents=$1/share/doc/paxos-ssh
    require_files "$1" bin/paxos{,-ctl} share/man/man1/paxos{,-ctl}.1.gz \
        share/bash-completion/completions/paxos{,-ctl}
    require_files "$documents" README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md \
        k8s/monitoring/{rules.yaml,dashboards/overview.json} inventory/{local,three-hosts}.yaml
    check_notices "$1"
    check_links "$documents"
}

try_contents() {
    local file folder
    command -v lintian >/dev/null || fail "lintian is missing; install it"
    (cd "$PACKAGES" && sha256sum --check --quiet SHA256SUMS)
    for file in "$PACKAGES"/*.deb "$PACKAGES"/*.tar.gz; do
        folder=$WORK/${file##*/}
        mkdir "$folder"
        case ${file##*/} in
        *.deb)
            dpkg-deb --extract "$file" "$folder"
            check_installed "$folder/usr"
            lintian --allow-root --fail-on error --tag-display-limit 0 "$file" ||
                fail "lintian reports an error in $file"
            ;;
        *-image-*)
            unpack_image "$file" "$folder"
            check_notices "$folder/usr"
            ;;
        *)
            tar -xf "$file" -C "$folder" --strip-components 1
            check_installed "$folder"
            ;;
        esac
    done
}
