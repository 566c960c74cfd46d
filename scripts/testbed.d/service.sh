# shellcheck shell=bash
# gunicorn under `paxos elect` on three hosts, with the unit of docs/use/coordination.md: reloaded
# on all of them, stopped, and cut off. Part of scripts/testbed.

readonly SERVICE_PORT=8000

# How long a step may take, in seconds: several times the lease of a lock.
readonly SERVICE_PATIENCE=60

# A request for /slow is in flight for as long as its file is there.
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

# The first unit in the manual.
manual_unit() { sed -n '/^\[Service\]/,$ { /^```/q; p; }' docs/use/coordination.md; }

# soon WHAT COMMAND…: waits until it succeeds.
soon() {
    local end=$((SECONDS + SERVICE_PATIENCE))
    until "${@:2}"; do
        [ $SECONDS -lt $end ] || fail "waited in vain until $1"
        sleep 0.1
    done
}

# answers HOST [PATH]: its gunicorn serves a request from the bastion.
answers() {
    [ "$(inside bastion curl --silent --noproxy '*' --max-time $SERVICE_PATIENCE \
        "http://$(address "$1"):$SERVICE_PORT/${2:-}")" = served ]
}

has_waiters() { [ "$(on h3 'paxos lock --show services/app' | grep -c ^waiter)" = "$1" ]; }

# only_active HOST: waits until it serves; no other does by then.
only_active() {
    local name
    soon "$1 serves" answers "$1"
    for name in $HOSTS; do
        [ "$name" = "$1" ] || ! answers "$name" || fail "$name serves beside $1"
    done
}

# during_request HOST COMMAND…: a request that is in flight there all the while gets its answer.
during_request() {
    local mark=$PLACE/machines/$1/root/srv/in-flight request
    answers "$1" slow &
    request=$!
    soon "the request reaches $1" test -e "$mark"
    "${@:2}"
    rm "$mark"
    wait $request || fail "a request to $1 was cut off"
}

reload_all() {
    local name
    for name in $HOSTS; do on "$name" 'systemctl reload app'; done
    # The one old worker is busy, so this answer is a new one's.
    only_active h1
}

stop_active() {
    on h1 'systemctl stop --no-block app'
    soon "gunicorn stops" grep -q 'Handling signal: term' "$PLACE/machines/h1/root/srv/app.log"
    has_waiters 2 || fail "the lock was passed on while a request was in flight"
}

# between_hosts add|delete: what cuts h2 off from the other nodes, but not from the bastion.
between_hosts() {
    local name
    for name in h1 h3; do ip -n "$NAMES-h2" route "$1" blackhole "$(address $name)"; done
}

app_is() { [ "$(on "$1" 'systemctl show -P ActiveState app')" = "$2" ]; }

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
        # Each asks the node of its own host.
        manual_unit | sed -e /PAXOS_SSH_CONFIG/d -e "s|\./serve|$serve|" \
            >"$root/etc/systemd/system/app.service"
        on "$name" 'systemctl daemon-reload; systemctl start app'
        only_active h1
        soon "$name has its place" has_waiters $((waiters++))
    done
    say "a reload on all hosts cuts off no request, and ends no standby"
    before=$(app_processes)
    during_request h1 reload_all
    [ "$(app_processes)" = "$before" ] || fail "of $before came $(app_processes)"
    say "a stop cuts off no request, and then the next host serves"
    during_request h1 stop_active
    only_active h2
    soon "the unit of h1 has stopped without a failure" app_is h1 inactive
    say "a host that loses the lock stops serving, and later waits again"
    between_hosts add
    only_active h3
    between_hosts delete
    soon "h2 waits again" has_waiters 1
    on h3 'systemctl stop app'
    only_active h2
    for name in $HOSTS; do on "$name" 'systemctl stop app; rm /etc/systemd/system/app.service'; done
    quietly 0 ctl destroy --confirm testbed
    say "all held for a service"
}
