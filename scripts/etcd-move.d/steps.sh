# shellcheck shell=bash
# The operator's steps in a migration ("move") from etcd to our cluster and back, and the faults
# that scripts/etcd-move injects between them. Our sidecars e1 to e3 take over etcd's addresses.
# Clients use the port $PUBLIC, and cannot reach etcd while it listens on $PRIVATE.
# `on CLIENT FUNCTION` runs a function in that client's network namespace, if the run includes it.

deploy() { logged timeout 180 paxos-ctl deploy --yes; }

inventory_of_nodes() {
    local n
    echo "all:
  vars:
    paxos_cluster: main
    ansible_connection: local
    paxos_address: 127.0.0.1
    paxos_settings: {${QUOTA:+store_bytes_max: $((QUOTA >> 20))MiB}}
  hosts:"
    for n in 1 2 3; do echo "    n$n: {paxos_id: $n, paxos_port: 700$n}"; done
}

# inventory_with_sidecars true|false: prints the inventory, with the sidecars that the import's dry
# run has proposed in the file `dry-run`. The four sed commands add the users' passwords, add the
# clients' network, make all hosts local, and set await_import to the argument. With await_import, a
# sidecar takes over the port when etcd releases it, but serves clients only after the import.
inventory_with_sidecars() {
    inventory_of_nodes
    sed -n '/^paxos_sidecars:/,$p' dry-run | sed -E "
        /^ *\"(go|patroni|vault)\"/s|\}$|, password_file: $PWD/password}|
        s|(_trust_network: \[)|\1$NET.0/24, |
        /ansible_host:/d
        s/(_await_import:) true/\1 $1/"
}

# import PORT FLAG…: imports from the etcd on this port.
import() {
    with_certificate root timeout 180 paxos import --from-etcd "$SCHEME://$NET.1:$1" "${@:2}"
}

# timed DESCRIPTION COMMAND…: runs the command, and prints how long it took.
timed() {
    local TIMEFORMAT="$1 took %1R s"
    time "${@:2}"
}

deploy_nodes() {
    inventory_of_nodes >inventory.yaml
    deploy
}

prepare_the_move() {
    local flags=()
    if has_tls; then
        cat pki/{apiserver-etcd-client,app,patroni,vault}.crt >clients.pem
        flags=(--client-certs clients.pem)
    fi
    import "$PUBLIC" --dry-run "${flags[@]}" | tee dry-run
    inventory_with_sidecars true >inventory.yaml
    deploy
}

# Restarts etcd on the private port, so that no client can write to it, and imports its data.
move() {
    # Otherwise Patroni could demote its primary during the interruption.
    on patroni run_patronictl pause
    stop_etcd
    launch_etcd "$PRIVATE"
    timed "the import" import "$PRIVATE" | sed -n 1p
}

finish_the_move() {
    stop_etcd
    inventory_with_sidecars false >inventory.yaml
    deploy
    on patroni run_patronictl resume
}

back_up_and_renew() {
    timeout 180 paxos-ctl backup move.snapshot
    timeout 180 paxos-ctl keys renew
}

kill_sidecar() { kill -KILL "$(<"state/paxos/main/sidecar@$1-api/sidecar.pid")"; }

kill_a_sidecar_and_the_leader() {
    local leader
    leader=$(paxos status -o json | jq -r .leader)
    kill_sidecar e1
    kill -KILL "$(node_pid "$leader")"
}

# After e1, kills e2 and e3 in turn, so that every client has to fail over, whichever sidecar it
# uses. Each `deploy` restarts the sidecar that was killed before.
kill_the_other_sidecars() {
    local sidecar
    for sidecar in e2 e3; do
        deploy
        kill_sidecar $sidecar
        await_writes
    done
    deploy
}

# Makes the standbys of Patroni and Vault take over. They have been waiting since before the move.
change_leaders_of_clients() {
    on patroni switch_patroni_over
    on vault step_vault_down
}

snapshot_an_empty_etcd() {
    local url=http://127.0.0.1:2579
    etcd --data-dir empty.etcd --listen-client-urls $url --advertise-client-urls $url \
        --listen-peer-urls http://127.0.0.1:2580 &
    etcdctl --endpoints 127.0.0.1:2579 --dial-timeout 30s snapshot save empty.db
    kill $!
} >>back.log 2>&1

# Starts an empty etcd whose revision is above ours, so that no client sees a revision decrease.
# Restoring an empty snapshot with --bump-revision sets that revision.
prepare_to_move_back() {
    local n revision
    snapshot_an_empty_etcd
    revision=$(paxos status -o json | jq '.revision + 1000000000')
    for n in 1 2 3; do
        rm -r e$n.etcd
        (for_member $n etcdutl snapshot restore empty.db --mark-compacted \
            --bump-revision "$revision") >>back.log 2>&1
    done
    start_etcd "$PRIVATE"
    if has_tls; then add_users; fi
}

move_back() {
    timeout 180 paxos-ctl stop sidecar@e{1,2,3}-api
    timed "the export" \
        with_certificate root timeout 180 paxos export --to-etcd "$SCHEME://$NET.1:$PRIVATE"
    # This removes the sidecars.
    deploy_nodes
    stop_etcd
    start_etcd "$PUBLIC"
}

prepare_the_second_move() {
    paxos delete --prefix '' --all
    prepare_the_move
}
