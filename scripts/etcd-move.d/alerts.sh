# shellcheck shell=bash
# Checks that the same faults fire the same alerts before and after a migration from etcd to our
# cluster. One Prometheus scrapes the same three addresses throughout, which belong first to etcd
# and then to our sidecars. It has two rules on etcd's metrics, and our own rules.
#
# Part of scripts/etcd-move; steps.sh has the steps of the migration. `on HOST FUNCTION` runs a
# function in a client's network namespace, and `as_app` runs etcdctl as an ordinary user.

start_prometheus() {
    cat >etcd-rules.yaml <<END
groups:
  - name: etcd
    rules:
      - {alert: Leaderless, for: 2s, expr: etcd_server_has_leader == 0}
      - alert: Full
        for: 2s
        expr: etcd_mvcc_db_total_size_in_bytes > 0.95 * etcd_server_quota_backend_bytes
END
    # Make our own alerts fire after 2 s too.
    sed 's/ for: .*/ for: 2s/' "$ROOT/k8s/monitoring/rules.yaml" >our-rules.yaml
    cat >prometheus.yaml <<END
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: [etcd-rules.yaml, our-rules.yaml]
scrape_configs:
  - job_name: etcd
    static_configs: [{targets: ['$NET.1:$PUBLIC', '$NET.2:$PUBLIC', '$NET.3:$PUBLIC']}]
END
    prometheus --config.file prometheus.yaml --storage.tsdb.path prometheus \
        --web.listen-address 127.0.0.1:9090 &>prometheus.log &
}

# has_result QUERY: succeeds if the PromQL query returns a value.
has_result() { http 127.0.0.1:9090/api/v1/query -G --data-urlencode "query=$1" | grep '"value"'; }

await_alert() {
    await 90 "$1 fires" on prometheus has_result "ALERTS{alertname='$1', alertstate='firing'}"
    echo "$1 fires"
}

await_quiet() {
    await 90 "all members have a leader, and no alert fires" \
        on prometheus has_result 'sum(etcd_server_has_leader) == 3 unless count(ALERTS)'
}

# lose_the_quorum ALERTS PID…: pauses these processes until all these alerts fire.
lose_the_quorum() {
    local alert
    await_quiet
    kill -STOP "${@:2}"
    for alert in $1; do await_alert "$alert"; done
    kill -CONT "${@:2}"
}

# Writes a value whose size is a fortieth of QUOTA, the store's size limit.
put_large_value() { printf '%*s' $((QUOTA / 40)) v | as_app put "/much/$RANDOM"; }

fill_the_store() {
    await_quiet
    await 120 "the store is full" prints 'database space exceeded' put_large_value
    await_alert Full
    as_app del --prefix /much/ >/dev/null
}

# After it has been full, etcd accepts writes again only after these steps. Our nodes need none.
shrink_etcd() {
    as_app compact --physical "$(as_app get /app/0 -w json | jq .header.revision)"
    as_app defrag --command-timeout 30s
    as_app alarm disarm
} >/dev/null

check_alerts() {
    readonly QUOTA=$((8 << 20))
    set_up "$1"
    on prometheus start_prometheus
    # Creates the key /app/0. Then two of the three etcd members are paused.
    write_etcdctl 0 >/dev/null
    # shellcheck disable=SC2154 # launch_etcd sets `members` to the pids of etcd.
    lose_the_quorum Leaderless "${members[@]:1}"
    fill_the_store
    shrink_etcd

    say "migrate from etcd"
    deploy_nodes
    prepare_the_move
    move
    finish_the_move
    lose_the_quorum "Leaderless PaxosSidecarNotServing" "$(node_pid n2)" "$(node_pid n3)"
    fill_the_store
    await_quiet
    kill_sidecar e1
    await_alert PaxosSidecarDown
    say "passed: the same faults fire the same alerts"
}
