# shellcheck shell=bash
# What the operator does, and the faults.

deploy() { timeout 180 paxos-ctl deploy --yes >>deploy.log 2>&1 || fail "$(tail deploy.log)"; }

inventory_of_nodes() {
    local n
    echo "all:
  vars:
    paxos_cluster: move
    ansible_connection: local
    paxos_address: 127.0.0.1
    paxos_settings: {${QUOTA:+store_bytes_max: $((QUOTA >> 20))MiB}}
  hosts:"
    for n in 1 2 3; do echo "    n$n: {paxos_id: $n, paxos_port: 700$n}"; done
}

# inventory_with_sidecars PORT AWAIT_IMPORT: with the group that the dry run has printed, completed
# by passwords and the network of the clients. All its hosts are this machine.
inventory_with_sidecars() {
    inventory_of_nodes
    sed -n '/^paxos_sidecars:/,$p' dry-run | sed -E "
        /^ *\"(go|patroni|vault)\"/s|\}$|, password_file: $PWD/password}|
        s|(_trust_network: \[)|\1$NET.0/24, |
        /ansible_host:/d
        /_listen:/s/:$PUBLIC/:$1/g
        s/(_await_import:) true/\1 $2/"
}

# import PORT FLAG…
import() {
    with_certificate root timeout 180 paxos import --from-etcd "$SCHEME://$NET.1:$1" "${@:2}"
}

prepare_the_move() {
    local flags=()
    inventory_of_nodes >inventory.yaml
    deploy
    if has_tls; then
        cat pki/{apiserver-etcd-client,app,patroni,vault}.crt >clients.pem
        flags=(--client-certs clients.pem)
    fi
    import "$PUBLIC" --dry-run "${flags[@]}" | tee dry-run
    inventory_with_sidecars "$PUBLIC" true >inventory.yaml
    deploy
}

move() {
    on patroni tell_patroni pause
    stop_etcd
    launch_etcd "$PRIVATE"
    import "$PRIVATE" | sed -n 1p
}

finish_the_move() {
    stop_etcd
    inventory_with_sidecars "$PUBLIC" false >inventory.yaml
    deploy
    on patroni tell_patroni resume
}

back_up_and_renew() {
    timeout 180 paxos-ctl backup move.snapshot
    timeout 180 paxos-ctl keys renew
}

kill_sidecar() { kill -KILL "$(<"state/paxos/move/sidecar@$1-api/sidecar.pid")"; }

kill_a_sidecar_and_the_leader() {
    local leader
    leader=$(paxos status -o json | jq -r .leader)
    kill_sidecar e1
    kill -KILL "$(<"state/paxos/move/$leader/paxos.pid")"
}

# So every stream has to move, whichever sidecar it began at.
kill_the_other_sidecars() {
    local sidecar
    for sidecar in e2 e3; do
        deploy
        kill_sidecar $sidecar
        await_writes
    done
    deploy
}

# The standbys have been waiting since before the move.
change_leaders_of_clients() {
    on patroni switch_patroni_over
    on vault step_vault_down
}

# Makes back.db from the keys in keys.json that have no lease.
make_snapshot() {
    local line pid url=http://127.0.0.1:$PRIVATE
    etcd --data-dir empty.etcd --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls http://127.0.0.1:2480 &
    pid=$!
    await 60 "the empty etcd serves" etcdctl --endpoints "$url" endpoint health
    jq -c '.kvs[] | select(.lease == null) | {key, value}' keys.json | while read -r line; do
        curl -fsS -m 10 "$url/v3/kv/put" --data-binary @- <<<"$line" >/dev/null
    done
    etcdctl --endpoints "$url" --command-timeout 60s snapshot save back.db
    kill $pid
} >>back.log 2>&1

go_back() {
    local n revision hidden=2579
    # Another port stops the writers.
    inventory_with_sidecars $hidden false >inventory.yaml
    deploy
    as root $hidden get --prefix '' -w json >keys.json
    revision=$(jq .header.revision keys.json)
    make_snapshot
    for n in 1 2 3; do
        rm -r e$n.etcd
        (for_member $n etcdutl snapshot restore back.db --mark-compacted \
            --bump-revision "$revision") >>back.log 2>&1
    done
    install_etcd
    (($(as root "$PUBLIC" get none -w json | jq .header.revision) > revision)) ||
        fail "the revision fell"
    timeout 180 paxos-ctl destroy --confirm move >>deploy.log 2>&1
    echo "copied $(jq '[.kvs[] | select(.lease == null)] | length' keys.json) keys"
}
