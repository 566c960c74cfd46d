# shellcheck shell=bash
# Runs holder.go as a client while scripts/etcd-move migrates from etcd to our cluster. That program
# holds a lock and two watches through etcd's Go library, and takes commands over HTTP on port 8300:
# a POST writes a key, and a GET lists the keys that the watches have seen. load.sh calls write_go
# with increasing numbers, and checks that list_go prints them all.

# Uses Go and the library from Debian's sid. Optimisation is off, to shorten the build.
build_holder() (
    need_go "$ROOT/target/go"
    go build -gcflags 'all=-N -l -dwarf=false' -o "$TOOLS/go/holder" "$SCRIPT.d/holder.go"
)

# Starts the client. With TLS, it presents the certificate of the user `app`, but logs in as `go` by
# password. Only `go` may access its keys, so its writes show that the password takes precedence.
install_go() {
    local login=()
    if has_tls; then login=(--user go --password secret); fi
    with_certificate app "$TOOLS/go/holder" --endpoints "$(urls "$PUBLIC")" "${login[@]}" \
        2>go.log || tail -n 1 go.log >&2 &
}

write_go() { http "127.0.0.1:8300/$1" -X POST; }
list_go() { http 127.0.0.1:8300; }
# load.sh asks each client whether it sees an empty store. This one needs no such check, because it
# would then lose its lock and exit.
is_empty_go() { false; }

# Runs after each step of the migration, during which nobody writes under /go/quiet/. The client's
# idle watch of that prefix must still receive events.
check_go() {
    local name=quiet$EPOCHSECONDS
    etcdctl_as root "$PUBLIC" put "/go/quiet/$name" v >/dev/null
    await 30 "the Go client's idle watch gets an event" prints "$name" list_go
    echo "Go holds its session and lock; compacted watches so far: $(grep -c 'lists again' go.log)"
}
