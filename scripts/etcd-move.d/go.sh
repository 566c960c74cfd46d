# shellcheck shell=bash
# holder.go, built with Go and etcd's client from Debian's sid. With TLS it logs in by password.

fetch_go() (
    local package packages
    enter_sid "$TOOLS/go"
    mapfile -t packages < <(sid install --simulate --no-install-recommends \
        golang-go golang-etcd-server-dev | awk '/^Inst golang/ { print $2 }')
    sid download "${packages[@]}" >&2 || lacking "cannot download Go from Debian's sid"
    for package in *.deb; do dpkg -x "$package" .; done
    rm -r ./*.deb lists
    touch fetched
)

# Without optimisation, which only takes time here.
build_holder() {
    local folder=$TOOLS/go
    [ -e "$folder/fetched" ] || fetch_go
    GO111MODULE=off CGO_ENABLED=0 GOPATH=$folder/usr/share/gocode GOCACHE=$folder/cache \
        "$folder/usr/lib/go/bin/go" build -gcflags 'all=-N -l' -o "$folder/holder" \
        "$SELF.d/holder.go"
}

# The user that the certificate names has no right to the program's keys.
install_go() {
    local login=()
    if has_tls; then login=(--user go --password secret); fi
    with_certificate app "$TOOLS/go/holder" --endpoints "$(urls "$PUBLIC")" "${login[@]}" \
        2>go.log || tail -n 1 go.log >&2 &
}

write_go() { http "127.0.0.1:8300/$1" -X POST; }
list_go() { http 127.0.0.1:8300; }
# In an empty store it loses its lock, and exits.
is_empty_go() { false; }

check_go() {
    local name=quiet$EPOCHSECONDS
    as root "$PUBLIC" put "/go/quiet/$name" v >/dev/null
    await 30 "Go's quiet watch gets an event" says "$name" list_go
    echo "Go holds its session and lock; compacted watches so far: $(grep -c 'lists again' go.log)"
}
