# shellcheck shell=bash
# Runs CoreDNS, Traefik, and etcd's client libraries for Python and Rust against a sidecar. Part of
# scripts/etcd-clients, whose `under_faults FUNCTION` repeats the function while nodes are killed
# and restarted. `await SECONDS DESCRIPTION COMMAND…` retries a command until it succeeds, and
# `prints TEXT COMMAND…` fails unless the command's output contains the text.

# Makes each new address and route different from the previous one.
changes=0

resolve_a_new_address() {
    local address=10.0.0.$((++changes % 250))
    paxos put /skydns/test/example/web "{\"host\":\"$address\"}" >/dev/null
    prints "$address" resolve
}

resolve() {
    python -c 'import dns.message, dns.query
query = dns.message.make_query("web.example.test", "A")
print(dns.query.udp(query, "127.0.0.1", timeout=10, port=5353))'
}

test_coredns() {
    start_sidecar read-prefix:/skydns --etcd-auth none
    cat >Corefile <<END
example.test:5353 {
    bind 127.0.0.1
    errors
    etcd {
        path /skydns
        endpoint http://$ENDPOINT
    }
}
END
    coredns >coredns.log 2>&1 &
    await 30 "CoreDNS listens" prints example.test cat coredns.log
    under_faults resolve_a_new_address
}

route_a_new_path() {
    local path=/path$((++changes))
    paxos put traefik/http/routers/test/rule "Path(\`$path\`)" >/dev/null
    await 30 "Traefik has the new route" curl -sf "127.0.0.1:8080$path"
}

test_traefik() {
    start_sidecar read-prefix:traefik --etcd-auth none
    # The route leads to Traefik's built-in ping service, so the test needs no backend.
    paxos put traefik/http/routers/test/service ping@internal >/dev/null
    traefik --providers.etcd.endpoints="$ENDPOINT" --global.checknewversion=false --ping \
        --ping.manualrouting --entrypoints.web.address=127.0.0.1:8080 >traefik.log 2>&1 &
    under_faults route_a_new_path
    ! grep ERR traefik.log || fail "Traefik saw errors"
}

use_python() { python "$PARTS/libraries.py"; }

test_python() {
    start_sidecar write --etcd-auth none
    under_faults use_python
}

# Runs the Rust client's own tests. It skips those of users, roles, members and snapshots, which
# paxos-ctl manages, and the test of streamed ranges, which etcd 3.5 does not support either.
run_crate_tests() {
    local program skipped=(--skip={auth,role,user,test_cluster,test_snapshot,test_get_stream})
    while read -r program; do
        "$program" --test-threads 1 "${skipped[@]}" >crate.log 2>&1 || { cat crate.log; exit 1; }
        grep '^test result' crate.log >>results
    done <"$TOOLS/crate/programs"
    # Delete all keys, so that the next repetition starts with an empty store.
    etcdctl del '' --from-key >/dev/null
}

test_rust() {
    start_sidecar write,compact --etcd-auth none
    under_faults run_crate_tests
    cut -d ';' -f 1,2 results | sort | uniq -c
}
