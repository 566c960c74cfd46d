# shellcheck shell=bash
# holder.go, built with Go and etcd's client from Debian's sid. With TLS it logs in by password.

# Without optimisation, which only takes time here.
build_holder() (
    need_go "$ROOT/target/go"
    go build -gcflags 'all=-N -l -dwarf=false' -o "$TOOLS/go/holder" "$SELF.d/holder.go"
)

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
