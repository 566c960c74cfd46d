# shellcheck shell=bash
# Runs Patroni, which manages the failover of two PostgreSQL servers, with a sidecar in place of
# etcd. Part of scripts/etcd-clients, which kills and restarts our nodes between `begin_faults` and
# `end_faults`. `await SECONDS DESCRIPTION COMMAND…` retries a command until it succeeds.

# start_patroni NUMBER [SETTINGS]: starts server 1 or 2. SETTINGS are YAML fields for `etcd3`.
start_patroni() {
    local etcd=${2:-"hosts: '$ENDPOINT'"}
    cat >"patroni$1.yaml" <<END
scope: test
name: pg$1
restapi: {listen: "127.0.0.1:800$1", connect_address: "127.0.0.1:800$1"}
etcd3: {$etcd, username: patroni, password: secret}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 8}
postgresql:
  listen: 127.0.0.1:543$1
  connect_address: 127.0.0.1:543$1
  data_dir: $PWD/postgres/$1
  bin_dir: $(compgen -G '/usr/lib/postgresql/*/bin' | tail -n 1)
  pgpass: $PWD/postgres/pgpass$1
  parameters: {unix_socket_directories: ""}
  pg_hba: ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"]
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
END
    # PostgreSQL refuses to run as root. The capability lets `nobody` read Patroni's own files.
    setpriv --reuid=nobody --regid=nogroup --clear-groups --inh-caps=+dac_read_search \
        --ambient-caps=+dac_read_search patroni "patroni$1.yaml" >>"patroni$1.log" 2>&1 &
    echo $! >"patroni$1.pid"
}

# These take the number of a server, 1 or 2.
sql() { psql -h 127.0.0.1 -p "543$1" -U postgres -Atc "$2"; }
is_primary() { [ "$(sql "$1" 'select pg_is_in_recovery()' 2>/dev/null)" = f ]; }
is_streaming() { [ "$(sql "$1" 'select status from pg_stat_wal_receiver')" = streaming ]; }

# Creates the file `two-primaries` if both servers are ever primary at once. Server 1 is queried
# again after server 2, so that a switchover between the first two queries is not a false alarm.
detect_two_primaries() {
    while sleep 0.2; do
        if is_primary 1 && is_primary 2 && is_primary 1; then touch two-primaries; fi
    done
}

test_patroni() {
    local postmaster
    echo secret >token
    start_sidecar write:/service/ --token-file token
    install -d -o nobody -m 700 postgres
    start_patroni 1
    await 120 "the first server is the primary" is_primary 1
    start_patroni 2
    await 120 "the second server follows" is_streaming 2
    detect_two_primaries &
    sql 1 'create table kept as select 42 as answer'
    begin_faults

    # Faults in our cluster must not disturb Patroni. Wait three times the TTL of its leader key.
    sleep 60
    is_primary 1 || fail "the injected faults caused a PostgreSQL failover"
    ! grep -i 'demot\|error\|traceback' patroni?.log || fail "Patroni logged an error"

    patronictl -c patroni1.yaml switchover --leader pg1 --candidate pg2 --force
    await 60 "the switchover is done" is_primary 2
    await 120 "the first server follows" is_streaming 1

    # Crash the primary: kill its Patroni, and then its PostgreSQL. Server 1 must take over.
    postmaster=$(head -n 1 postgres/2/postmaster.pid)
    kill -KILL "$(cat patroni2.pid)"
    kill -QUIT "$postmaster"
    await 60 "the failover is done" is_primary 1
    prints 42 sql 1 'select answer from kept'
    end_faults
    [ ! -e two-primaries ] || fail "there were two primaries"
}
