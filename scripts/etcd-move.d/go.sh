# shellcheck shell=bash
# Runs holder.go as a client while scripts/etcd-move migrates from etcd to our cluster. That program
# holds a lock and a watch through etcd's Go library, and takes commands over HTTP on port 8300.
# load.sh calls the write_, list_ and is_empty_ functions, and explains them.

# Uses Go and the library from Debian's sid. Optimisation is off, to shorten the build.
build_holder() (
    need_go "$ROOT/target/go"
    go build -gcflags 'all=-N -l -dwarf=false' -o "$TOOLS/go/holder" "$SCRIPT.d/holder.go"
)

# With TLS, the client logs in by password. The user in its certificate may not access its keys, so
# its writes succeed only if the password takes precedence.
install_go() {
    local login=()
    if has_tls; then login=(--user go --password secret); fi
    with_certificate app "$TOOLS/go/holder" --endpoints "$(urls "$PUBLIC")" "${login[@]}" \
        2>go.log || tail -n 1 go.log >&2 &
}

write_go() { http "127.0.0.1:8300/$1" -X POST; }
list_go() { http 127.0.0.1:8300; }
# No check is needed: in an empty store the client would lose its lock, and exit.
is_empty_go() { false; }

# A watch that has been idle throughout the stage must still receive events.
check_go() {
    local name=quiet$EPOCHSECONDS
    etcdctl_as root "$PUBLIC" put "/go/quiet/$name" v >/dev/null
    await 30 "the Go client's idle watch gets an event" prints "$name" list_go
    echo "Go holds its session and lock; compacted watches so far: $(grep -c 'lists again' go.log)"
}
