# shellcheck shell=bash
# Checks that the packaged binary can resolve host names on systems other than the one that built
# it. A statically linked glibc crashes if it loads the name service (NSS) modules of another glibc
# version. Part of scripts/try-release.

readonly RELEASES=(bullseye bookworm trixie)
readonly HOSTS_LINE='hosts: files mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns'
readonly LISTED=listed.example LISTED_ADDRESS=127.0.0.7 OWN_NAME=own-name
# No node listens, so a refused connection shows that the name was resolved.
readonly RESOLVED='Connection refused' UNRESOLVED='cannot resolve' UNREACHABLE_STATUS=69

# root_with_modules RELEASE: unpacks a root file system of this Debian release, with NSS modules.
root_with_modules() {
    local mirror
    mirror=$(grep -v '^ *#' "$(apt_sources)" | grep -oE '[a-z+]+://[^ ]+' | sed -n 1p)
    mmdebstrap --quiet --variant=extract \
        --include=base-files,libc-bin,libnss-myhostname,libnss-resolve,libnss-mdns \
        "$1" "$WORK/$1" "deb $mirror $1 main"
    echo "$HOSTS_LINE myhostname" >"$WORK/$1/etc/nsswitch.conf"
}

# Creates dummy credentials, because the client reads them before it connects.
make_credentials() {
    mkdir "$WORK/keys"
    ssh-keygen -q -t ed25519 -N '' -f "$WORK/keys/ca"
    ssh-keygen -q -t ed25519 -N '' -f "$WORK/keys/user"
    ssh-keygen -q -s "$WORK/keys/ca" -I user -n user "$WORK/keys/user.pub"
    echo "@cert-authority *.main.paxos $(cat "$WORK/keys/ca.pub")" >"$WORK/keys/known_hosts"
}

# look_up ROOT NAME PATTERN: makes `paxos` connect to the host NAME from inside the root file
# system. Its error message must match the pattern.
look_up() {
    local message status=0
    cat >"$WORK/$1/keys/ssh_config" <<END
Host node1
  HostName $2
  Port 7101
  HostKeyAlias node1.main.paxos
  User user
  UserKnownHostsFile /keys/known_hosts
  IdentityFile /keys/user
  CertificateFile /keys/user-cert.pub
END
    message=$(timeout 60 env -i PATH=/usr/bin "$(command -v chroot)" "$WORK/$1" \
        paxos -F /keys/ssh_config status --timeout 10s 2>&1) || status=$?
    if [ $status = $UNREACHABLE_STATUS ] && [[ $message =~ $3 ]]; then
        echo "$1, $2: ${BASH_REMATCH[0]}"
    else
        echo "$1, $2: FAILED with exit code $status, expected \"$3\": $message"
        return 1
    fi
}

# in_root ROOT: checks four kinds of name in one root file system. Runs in new namespaces.
in_root() {
    local root=$WORK/$1 own=$RESOLVED status=0 device
    echo $OWN_NAME >/proc/sys/kernel/hostname
    mkdir -p "$root"/{etc,proc,dev}
    mount -t proc proc "$root/proc"
    # Every container runtime provides these.
    for device in null random urandom; do
        [ -e "$root/dev/$device" ] || touch "$root/dev/$device"
        mount --bind /dev/$device "$root/dev/$device"
    done
    cp -R "$WORK/keys" "$root"
    rm -f "$root"/etc/{hosts,resolv.conf}
    echo "$LISTED_ADDRESS $LISTED" >"$root/etc/hosts"
    echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
    if [ "$1" = image ]; then
        # The image has no NSS module that resolves the machine's own name.
        own="$RESOLVED|$UNRESOLVED"
    else
        chroot "$root" getent hosts $OWN_NAME >/dev/null || fail "myhostname does not work in $1"
    fi
    look_up "$1" $LISTED "$LISTED_ADDRESS:7101: $RESOLVED" || status=1
    look_up "$1" $OWN_NAME "$own" || status=1
    look_up "$1" unknown.example "$UNRESOLVED" || status=1
    # mdns4_minimal answers only for this domain.
    look_up "$1" unknown.local "$UNRESOLVED" || status=1
    return $status
}

try_names() {
    local root image failed=()
    image=$PACKAGES/paxos-$VERSION-image-$(uname -m).tar.gz
    command -v mmdebstrap >/dev/null || fail "mmdebstrap is missing; install it"
    [ -f "$image" ] || fail "$image is missing; run scripts/release with static programs"
    unpack_archive
    make_credentials
    mkdir "$WORK/image"
    unpack_image "$image" "$WORK/image"
    for root in "${RELEASES[@]}"; do
        root_with_modules "$root"
        install "$WORK/bin/paxos" "$WORK/$root/usr/bin"
    done
    for root in "${RELEASES[@]}" image; do
        isolated in_root "$root" || failed+=("$root")
    done
    [ ${#failed[@]} = 0 ] || fail "names are not looked up correctly in: ${failed[*]}"
}
