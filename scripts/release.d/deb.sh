# shellcheck shell=bash
# Builds the Debian package, with its control file, copyright and changelog. Part of
# scripts/release, which sets VERSION, OUT (the output folder) and DEBIAN_NAME (Debian's name for
# each architecture).

maintainer() { git log -1 --format='%an <%ae>'; }

# library_packages PROGRAM: prints the packages and versions that a dynamically linked binary needs.
library_packages() (
    command -v dpkg-shlibdeps >/dev/null || fail "dpkg-shlibdeps is missing; install dpkg-dev"
    # dpkg-shlibdeps works only inside a source package, so create an empty one.
    folder=$(mktemp -d)
    trap 'rm -r "$folder"' EXIT
    cd "$folder" || exit
    install -D /dev/null debian/control
    install -D "$1" debian/paxos-ssh/usr/bin/paxos
    mkdir debian/paxos-ssh/DEBIAN
    dpkg-shlibdeps -O debian/paxos-ssh/usr/bin/paxos | sed -n 's/^shlibs:Depends=//p'
)

# deb_control ROOT ARCHITECTURE static|dynamic: prints the control file for the files in ROOT/usr.
deb_control() {
    local libraries=''
    [ "$3" = static ] || libraries=$(library_packages "$1/usr/bin/paxos")
    cat <<END
Package: paxos-ssh
Version: $VERSION
Architecture: ${DEBIAN_NAME[$2]}
Maintainer: $(maintainer)
Installed-Size: $(du -sk --apparent-size "$1/usr" | cut -f 1)
Depends: ${libraries:+$libraries, }openssh-client
Section: net
Priority: optional
Description: coordination service whose only transport is SSH
 A replicated key-value store with locks, leases, watches and transactions,
 which also serves etcd's API. paxos is the client, the node and the sidecar;
 paxos-ctl deploys and operates a cluster. Installing starts no service.
END
}

deb_copyright() {
    cat <<END
paxos-ssh

Copyright $(date --utc --date "@$SOURCE_DATE_EPOCH" +%Y) the authors of paxos-ssh

Licensed under the Apache License, Version 2.0. On Debian systems its text is in
/usr/share/common-licenses/Apache-2.0.

The programs contain software of others. Its copyright notices and licences are
in /usr/share/doc/paxos-ssh/THIRD-PARTY-NOTICES.
END
}

deb_changelog() {
    cat <<END
paxos-ssh ($VERSION) unstable; urgency=medium

  * See /usr/share/doc/paxos-ssh/CHANGELOG.md.

 -- $(maintainer)  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
END
}

# pack_deb ROOT ARCHITECTURE static|dynamic: builds the package from the files in ROOT/usr.
pack_deb() {
    local documents=$1/usr/share/doc/paxos-ssh
    deb_copyright >"$documents/copyright"
    deb_changelog | gzip -9n >"$documents/changelog.gz"
    # Tell lintian, Debian's package checker, that the static linking is intended.
    if [ "$3" = static ]; then
        install -D -m 644 scripts/release.d/lintian-overrides \
            "$1/usr/share/lintian/overrides/paxos-ssh"
    fi
    mkdir "$1/DEBIAN"
    deb_control "$@" >"$1/DEBIAN/control"
    (cd "$1" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    dpkg-deb --root-owner-group -Zgzip --build "$1" \
        "$OUT/paxos-ssh_${VERSION}_${DEBIAN_NAME[$2]}.deb" >/dev/null
}
