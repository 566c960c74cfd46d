# shellcheck shell=bash
# Checks that a system-wide node is not reported as lost if the inventory lacks ansible_become or
# has another paxos_data_dir, and then moves the node's directory as the manual describes.
#
# Part of scripts/testbed, which defines `quietly STATUS COMMAND…` (the command must exit with this
# status; its output is in $PLACE/operator/said) and `on HOST SCRIPT` (run as root).

# directory_inventory VARIABLES: writes an inventory with one node that has these variables.
directory_inventory() {
    {
        printf 'all:\n  vars:\n    paxos_cluster: testbed\n'
        printf '    ansible_ssh_common_args: -F %s/operator/ssh_config\n' "$PLACE"
        printf '  hosts:\n    h1: {paxos_id: 1, paxos_address: %s, %s}\n' "$(address h1)" "$1"
    } >"$INVENTORY"
}

# refused_because PATTERN: `plan` and `destroy` must fail with it, and not call the log lost.
refused_because() {
    local command said=$PLACE/operator/said
    for command in plan 'destroy --confirm testbed'; do
        # shellcheck disable=SC2086
        ! ctl $command >"$said" 2>&1 || fail "$command succeeded: $(cat "$said")"
        grep -q "$1" "$said" || fail "$command does not say \"$1\": $(cat "$said")"
        ! grep -qE ' gone|destroy --confirm' "$said" || fail "$command: $(cat "$said")"
    done
}

directories() {
    local INVENTORY=$PLACE/operator/directories.yaml
    local old=/var/lib/paxos/testbed new=/srv/moved copy
    say "an inventory that does not match the host is refused, and the node keeps running"
    directory_inventory 'ansible_become: true'
    quietly 0 ctl deploy --yes
    quietly 0 node h1 paxos put greeting hello
    directory_inventory 'ansible_become: false'
    refused_because 'set ansible_become: true'
    quietly 0 ctl status
    directory_inventory "ansible_become: true, paxos_data_dir: $new"
    refused_because "h1 runs from $old,"
    quietly 0 node h1 paxos get greeting

    say "the data directory is moved"
    quietly 0 ctl stop h1
    refused_because "the data of h1 is in $old,"
    copy=$(grep -F 'cp -a' docs/repair/recovery.md)
    on h1 "OLD=$old NEW=$new; $copy"
    quietly 0 ctl deploy --yes
    on h1 "rm -r $old"
    [ "$(node h1 paxos get greeting)" = hello ] || fail "the moved node lacks its data"
    quietly 0 ctl plan
    directory_inventory "paxos_data_dir: $new"
    refused_because 'set ansible_become: true\|h1 runs in /srv/moved'
    directory_inventory "ansible_become: true, paxos_data_dir: $new"
    quietly 0 ctl destroy --confirm testbed
    on h1 "[ ! -e $new ]" || fail "$new is left"
    say "all checks of data directories passed"
}
