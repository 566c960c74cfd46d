# shellcheck shell=bash
# Checks sidecars on hosts, from their first deployment until the cluster is destroyed. The sidecar
# on h1 shares its host with a node, the one on h2 is installed without root, and the one on h3
# serves etcd's API to one Unix group.
#
# Part of scripts/testbed, which defines `expect STATUS COMMAND…` (the command must exit with this
# status), `at HOST COMMAND` (run as the account `ops`) and `on HOST SCRIPT` (run as root). `ctl`
# runs paxos-ctl. `second_version` makes a newer binary; $FIRST and $SECOND are the two versions.

readonly SIDECAR_UNIT=paxos-sidecar@testbed.service

# sidecar_inventory HOST…: prints an inventory with one node, and sidecars on these hosts.
sidecar_inventory() {
    local name more
    printf 'all:\n  vars:\n    paxos_cluster: testbed\n    ansible_become: true\n'
    printf '    ansible_ssh_common_args: -F %s/operator/ssh_config\n' "$PLACE"
    printf '  hosts:\n    h1: {paxos_id: 1, paxos_address: %s}\n' "$(address h1)"
    printf 'paxos_sidecars:\n  vars: {paxos_sidecar_rights: "write:/service/"}\n  hosts:\n'
    for name in "$@"; do
        case $name in
        h2) more='ansible_become: false, paxos_sidecar_dir: /srv/sidecars' ;;
        h3) more='paxos_sidecar_etcd_port: 2379, paxos_sidecar_group: ops' ;;
        *) more='' ;;
        esac
        printf '    %s: {%s}\n' "$name" "$more"
    done
}

# through_sidecar HOST ARGUMENT…: runs `paxos` through the host's sidecar, as the account `ops`. On
# h1 it uses sudo, because only root may use that sidecar.
through_sidecar() {
    local sudo='' program=/opt/paxos-sidecar/testbed sockets=/run/paxos-sidecar/testbed
    [ "$1" != h1 ] || sudo=sudo
    if [ "$1" = h2 ]; then program=/srv/sidecars/testbed/sidecar@h2 sockets=$program; fi
    at "$1" "$sudo $program/paxos --socket $sockets/paxos.sock ${*:2}"
}

# sidecars_serve VERSION HOST…: each sidecar must become ready at this version, and accept a write.
sidecars_serve() {
    local name tries=0 status=$PLACE/operator/status.txt
    for name in "${@:2}"; do
        until grep -qE "^$name +[0-9]+ +ready +$1 " <<<"$(ctl status | tee "$status")"; do
            tries=$((tries + 1))
            [ $tries -lt 20 ] || fail "the sidecar of $name is not ready: $(cat "$status")"
            sleep 0.5
        done
        expect 0 through_sidecar "$name" put "/service/$name" "$1"
    done
}

# On h3, only the sidecar may read its key, and only the group `ops` may use its token and sockets.
# The last line checks that the sidecar listens on etcd's port.
sidecar_is_private() {
    # shellcheck disable=SC2016
    on h3 '
        fail() { echo "$*" >&2; exit 1; }
        as() { setpriv --reuid "$1" --regid "$(id -g "$1")" --clear-groups "${@:2}"; }
        cd /etc/paxos-sidecar/testbed
        as ops test -r token || fail "the group cannot read the token"
        ! as nobody test -r token || fail "every user can read the token"
        ! as ops test -r key || fail "the group can read the key"
        as ops test -w /run/paxos-sidecar/testbed/etcd.sock || fail "the group has no socket"
        ! as nobody test -w /run/paxos-sidecar/testbed/etcd.sock || fail "every user has a socket"
        exec 3<>/dev/tcp/127.0.0.1/2379
    ' || fail "the sidecar of h3 is open to the wrong users"
    # The inventory gives the sidecar of h1 no group.
    [ "$(on h1 'stat -c %a /run/paxos-sidecar/testbed/*.sock | sort -u')" = 600 ] ||
        fail "the sockets of h1 are open to a group"
}

# The systemd unit on h3 must be sandboxed: systemd's exposure score must not exceed $EXPOSURE_MAX.
# It must also restart after a crash and after a reboot.
sidecar_is_a_unit() {
    # shellcheck disable=SC2016
    on h3 '
        systemd-analyze verify "$1"
        systemd-analyze security --threshold="$2" "$1" | tail -n 1
        [ "${PIPESTATUS[0]}" = 0 ]
        [ "$(stat -c %U "/proc/$(systemctl show -P MainPID "$1")")" = paxos-sidecar ]
        systemctl kill --signal=KILL "$1"
    ' $SIDECAR_UNIT "$EXPOSURE_MAX" || fail "the unit of h3 is not confined"
    sidecars_serve "$FIRST" h3
    # Close the shared SSH connection to h3, and cut its power by killing the host's processes.
    log_out h3
    kill -KILL "$(cat "$PLACE/machines/h3/pid")"
    say "while a sidecar's host is down, deploy fails but still starts the node"
    expect 0 ctl stop h1
    expect 1 ctl deploy --yes
    # `node` runs a command over SSH on our node. `awake` waits until the operator can log in to a
    # host.
    expect 0 node h1 paxos get /service/h3
    boot h3
    awake h3 operator
    sidecars_serve "$FIRST" h1 h3
    say "a sidecar that was stopped does not return after a reboot"
    expect 0 ctl stop sidecar@h3
    log_out h3
    kill -KILL "$(cat "$PLACE/machines/h3/pid")"
    boot h3
    awake h3 operator
    on h3 "! systemctl is-enabled $SIDECAR_UNIT && ! systemctl is-active $SIDECAR_UNIT" ||
        fail "the stopped sidecar starts at boot"
    expect 0 ctl start sidecar@h3
    on h3 "systemctl is-enabled $SIDECAR_UNIT" || fail "the started sidecar does not start at boot"
}

# Runs the manual's example unit for `paxos elect` on h1 and h3, through their sidecars. After
# `systemctl stop`, both the active unit and the standby must be in state "inactive", not "failed".
standby_unit_stops_cleanly() {
    local unit name
    unit=$(manual_unit | sed \
        -e 's|PAXOS_SSH_CONFIG=.*|PAXOS_SOCKET=/run/paxos-sidecar/testbed/paxos.sock|' \
        -e 's|=paxos elect services/|=/opt/paxos-sidecar/testbed/paxos elect /service/|' \
        -e 's|\./serve|sh -c "touch /run/serves; exec sleep 600"|')
    # shellcheck disable=SC2016
    for name in h1 h3; do
        on $name '
            printf "%s\n" "$1" >/etc/systemd/system/app.service
            systemctl daemon-reload
            systemctl start app
            paxos="/opt/paxos-sidecar/testbed/paxos --socket /run/paxos-sidecar/testbed/paxos.sock"
            for _ in $(seq 300); do
                case $2 in
                h1) [ ! -e /run/serves ] || exit 0 ;;
                *) ! $paxos lock --show /service/app | grep -q ^waiter || exit 0 ;;
                esac
                sleep 0.1
            done
            exit 1
        ' "$unit" $name || fail "the manual's unit does not start on $name"
    done
    # shellcheck disable=SC2016
    for name in h3 h1; do
        on $name '
            systemctl stop app
            [ "$(systemctl show -P ActiveState app)" = inactive ]
            rm /etc/systemd/system/app.service
        ' || fail "the manual's unit did not stop cleanly on $name"
    done
    # The stopped units must have released the lock.
    expect 0 through_sidecar h1 lock /service/app --wait 0s -- true
}

# no_sidecar_left HOST: no file, unit or process of a sidecar may remain.
no_sidecar_left() {
    # shellcheck disable=SC2016
    on "$1" '
        for path in /{opt,etc,run,var/lib}/paxos-sidecar /srv/sidecars/* \
            /etc/systemd/system/{,*/}paxos-sidecar*; do
            [ ! -e "$path" ] && [ ! -L "$path" ] || { echo "$path is left" >&2; exit 1; }
        done
        ! ls -l /proc/*/exe 2>/dev/null | grep sidecar
    ' || fail "something of a sidecar is left on $1"
}

sidecars() {
    local INVENTORY=$PLACE/operator/sidecars.yaml name
    second_version
    say "a node and three sidecars are deployed, and a second deployment has nothing to do"
    on h2 'install -d -o ops /srv/sidecars'
    sidecar_inventory h1 h2 h3 >"$INVENTORY"
    # `plan` exits with 2 if there are changes to make, and with 0 if there are none.
    expect 2 ctl plan
    expect 0 ctl deploy --yes
    expect 0 ctl plan
    sidecars_serve "$FIRST" h1 h2 h3
    cat "$PLACE/operator/status.txt"
    # A write outside /service/ must be denied, which is status 77.
    expect 77 through_sidecar h3 put /other value
    sidecar_is_private
    if [ "$INIT" = systemd ]; then
        standby_unit_stops_cleanly
        sidecar_is_a_unit
    fi
    say "sidecars get a new operator CA, and then another version"
    expect 0 ctl keys rotate --ca operator
    sidecars_serve "$FIRST" h1 h2 h3
    expect 0 ctl upgrade --binary "$PLACE/operator/second" --yes
    sidecars_serve "$SECOND" h1 h2 h3
    say "removing the sidecar of h1 from the inventory leaves its node running"
    sidecar_inventory h2 h3 >"$INVENTORY"
    expect 0 ctl deploy --yes
    no_sidecar_left h1
    grep -q 'sidecar@h1.* revoked ' <<<"$(ctl keys list --all)" || fail "the key of h1 is not revoked"
    expect 0 ctl plan
    expect 0 through_sidecar h3 get /service/h1
    say "destroy removes the sidecars"
    expect 0 ctl destroy --confirm testbed
    for name in h2 h3; do no_sidecar_left "$name"; done
    say "all checks of sidecars passed"
}
