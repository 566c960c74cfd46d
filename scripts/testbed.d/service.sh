# shellcheck shell=bash
# Runs gunicorn under `paxos elect` on three hosts, with the manual's example systemd unit. Only one
# host may serve at a time, while the unit is reloaded, stopped, and cut off from the other nodes.
# Part of scripts/testbed, which defines `on HOST SCRIPT` to run a script as root on a host, `ctl`
# to run paxos-ctl, and `quietly STATUS COMMAND…` to require an exit status. The files of a host are
# under $PLACE/machines/HOST/root, and its network namespace is $NAMES-HOST.

readonly SERVICE_PORT=8000

# The timeout of each step, in seconds. It is several times the TTL of a lock.
readonly SERVICE_TIMEOUT=60

# The web application. A request for /slow stays in flight until /srv/in-flight is deleted.
readonly APPLICATION='
import pathlib, time

def application(request, respond):
    if request["PATH_INFO"] == "/slow":
        mark = pathlib.Path("/srv/in-flight")
        mark.touch()
        while mark.exists():
            time.sleep(0.05)
    respond("200 OK", [])
    return [b"served"]
'

# Prints the first systemd unit on the manual's page about coordination.
manual_unit() { sed -n '/^\[Service\]/,$ { /^```/q; p; }' docs/use/coordination.md; }

# wait_until CONDITION COMMAND…: repeats the command until it succeeds.
wait_until() {
    local end=$((SECONDS + SERVICE_TIMEOUT))
    until "${@:2}"; do
        [ $SECONDS -lt $end ] || fail "timed out while waiting until $1"
        sleep 0.1
    done
}

# serves HOST [PATH]: succeeds if the host's gunicorn serves a request from the bastion.
serves() {
    [ "$(inside bastion curl --silent --noproxy '*' --max-time $SERVICE_TIMEOUT \
        "http://$(address "$1"):$SERVICE_PORT/${2:-}")" = served ]
}

# has_waiters COUNT: succeeds if this many hosts are waiting for the lock of `paxos elect`.
has_waiters() { [ "$(on h3 'paxos lock --show services/app' | grep -c ^waiter)" = "$1" ]; }

# only_active HOST: waits until this host serves. No other host may serve at that point.
only_active() {
    local name
    wait_until "$1 serves" serves "$1"
    for name in $HOSTS; do
        [ "$name" = "$1" ] || ! serves "$name" || fail "both $name and $1 serve"
    done
}

# during_request HOST COMMAND…: runs the command while a request to the host is in flight. The
# request must still get its response.
during_request() {
    local mark=$PLACE/machines/$1/root/srv/in-flight request
    serves "$1" slow &
    request=$!
    wait_until "the request reaches $1" test -e "$mark"
    "${@:2}"
    rm "$mark"
    wait $request || fail "a request to $1 was cut off"
}

# reload_all and stop_active run while a slow request to h1 is in flight.
reload_all() {
    local name
    for name in $HOSTS; do on "$name" 'systemctl reload app'; done
    # The only old worker is busy with the slow request, so a response proves that a new one runs.
    only_active h1
}

stop_active() {
    on h1 'systemctl stop --no-block app'
    wait_until "gunicorn stops" \
        grep -q 'Handling signal: term' "$PLACE/machines/h1/root/srv/app.log"
    has_waiters 2 || fail "the lock was passed on while a request was in flight"
}

# partition_routes add|delete: adds or deletes routes that cut h2 off from the other nodes. The
# bastion can still reach h2.
partition_routes() {
    local name
    for name in h1 h3; do ip -n "$NAMES-h2" route "$1" blackhole "$(address $name)"; done
}

app_has_state() { [ "$(on "$1" 'systemctl show -P ActiveState app')" = "$2" ]; }

app_processes() {
    local name
    for name in $HOSTS; do on "$name" 'systemctl show -p MainPID -p NRestarts app'; done
}

service() {
    local name root before waiters=0
    local serve="gunicorn --chdir /srv --bind :$SERVICE_PORT --log-file /srv/app.log app"
    say "gunicorn under paxos elect: one host serves, and two wait"
    quietly 0 ctl deploy --yes
    for name in $HOSTS; do
        root=$PLACE/machines/$name/root
        printf '%s' "$APPLICATION" >"$root/srv/app.py"
        # Without PAXOS_SSH_CONFIG, each unit uses the node on its own host.
        manual_unit | sed -e /PAXOS_SSH_CONFIG/d -e "s|\./serve|$serve|" \
            >"$root/etc/systemd/system/app.service"
        on "$name" 'systemctl daemon-reload; systemctl start app'
        only_active h1
        wait_until "$name holds or waits for the lock" has_waiters $((waiters++))
    done
    say "a reload on all hosts cuts off no request, and restarts no standby"
    before=$(app_processes)
    during_request h1 reload_all
    [ "$(app_processes)" = "$before" ] || fail "the processes changed: $(app_processes)"
    say "a stop cuts off no request, and then the next host serves"
    during_request h1 stop_active
    only_active h2
    wait_until "the unit of h1 has stopped without a failure" app_has_state h1 inactive
    say "a host that loses the lock stops serving, and later waits again"
    partition_routes add
    only_active h3
    partition_routes delete
    wait_until "h2 waits again" has_waiters 1
    on h3 'systemctl stop app'
    only_active h2
    for name in $HOSTS; do on "$name" 'systemctl stop app; rm /etc/systemd/system/app.service'; done
    quietly 0 ctl destroy --confirm testbed
    say "all checks of the service passed"
}
