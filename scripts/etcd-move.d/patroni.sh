# shellcheck shell=bash
# Runs Patroni with two PostgreSQL servers while scripts/etcd-move migrates from etcd to our
# cluster. This provides two clients for load.sh: `patroni` changes the configuration that Patroni
# keeps in etcd, and `postgres` inserts rows at the primary. The functions that start and query a
# server are in etcd-clients.d/patroni.sh.

install_patroni() {
    local etcd="hosts: '$NET.1:$PUBLIC,$NET.2:$PUBLIC,$NET.3:$PUBLIC', protocol: $SCHEME"
    if has_tls; then
        etcd+=", cacert: $PWD/pki/etcd/ca.crt,
            cert: $PWD/pki/patroni.crt, key: $PWD/pki/patroni.key"
    fi
    install -d -o nobody -m 700 postgres
    start_patroni 1 "$etcd"
    await 120 "the first server is the primary" is_primary 1
    start_patroni 2 "$etcd"
    await 120 "the second server follows" is_streaming 2
    sql_on_primary 'create table written (n integer)' >/dev/null
    detect_two_primaries &
}

# load.sh writes increasing numbers, and checks that all are listed. They are written through server
# 1 and read through server 2, so they must pass through the store.
write_patroni() { http 127.0.0.1:8001/config -X PATCH -d "{\"written\": {\"$1\": 1}}"; }
list_patroni() { http 127.0.0.1:8002/config | jq -r '.written | keys[]'; }
# load.sh asks each client whether it sees an empty store. Patroni needs no such check: it would
# write to that store at once, and the import of etcd's data would then fail.
is_empty_patroni() { false; }

# sql_on_primary STATEMENT: psql tries both servers, and uses the one that accepts writes.
sql_on_primary() {
    timeout 5 psql -Atc "$1" \
        'postgresql://postgres@127.0.0.1:5431,127.0.0.1:5432/?target_session_attrs=read-write'
}

write_postgres() { sql_on_primary "insert into written values ($1)"; }
list_postgres() { sql_on_primary 'select n from written'; }
# PostgreSQL does not read etcd.
is_empty_postgres() { false; }

# run_patronictl pause|resume: turns automatic failover off or on. It retries, because write_patroni
# keeps changing the same configuration key. patronictl exits with 0 even if it loses that race.
run_patronictl() {
    await 90 "patronictl $1 succeeds" \
        prints Success: timeout 60 patronictl -c patroni1.yaml "$1" --wait
}

check_no_demotion() {
    ! grep -i demot patroni?.log || fail "Patroni demoted its primary"
    is_primary 1 || fail "Patroni changed its primary"
}

switch_patroni_over() {
    local from=1 to=2
    is_primary 1 || from=2 to=1
    timeout 120 patronictl -c patroni1.yaml switchover --leader pg$from --candidate pg$to --force \
        &>switchover.log
    await 60 "the switchover is done" is_primary $to
}

has_a_replica() { is_streaming 1 || is_streaming 2; }

check_patroni() {
    await 120 "PostgreSQL has a replica" has_a_replica
    # detect_two_primaries creates this file if both servers are ever primary at once.
    [ ! -e two-primaries ] || fail "there were two primaries"
    echo "PostgreSQL is on timeline $(http 127.0.0.1:8001/patroni | jq .timeline)"
}
