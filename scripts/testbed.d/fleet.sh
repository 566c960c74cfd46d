# shellcheck shell=bash
# Checks a cluster that is one group of a fleet's inventory, on hosts as a company sets them up.
# The inventory is first an INI file with an encrypted file in group_vars/, and then a script. sudo
# on h1 records all input and output. With systemd, logind on h2 kills processes at logout.
#
# Part of scripts/testbed, which defines `quietly STATUS COMMAND…` (the command must exit with this
# status; its output is in $PLACE/operator/said), `at HOST COMMAND` (run as the account `ops`) and
# `on HOST SCRIPT` (run as root).

readonly FLEET_SECRET=hunter2-in-the-vault

# said PATTERN: the last command of `quietly` must have printed it.
said() {
    grep -q -- "$1" "$PLACE/operator/said" || fail "no \"$1\" in: $(cat "$PLACE/operator/said")"
}

# fleet_inventory FOLDER: writes an inventory with a node on h1, and sidecars on h1 and h3.
fleet_inventory() {
    mkdir -p "$1/group_vars/paxos"
    cat >"$1/hosts.ini" <<-END
		[web]
		www[1:9].invalid
		[paxos]
		h1 paxos_id=1 paxos_address=$(address h1)
		[paxos_sidecars]
		h1
		h3
	END
    printf 'ansible_become: true\nansible_ssh_common_args: -F %s/operator/ssh_config\n' "$PLACE" \
        >"$1/group_vars/all.yml"
    printf 'paxos_cluster: testbed\n' >"$1/group_vars/paxos/cluster.yml"
    printf 'paxos_sidecar_rights: "write:jobs/"\npaxos_sidecar_group: ops\n' \
        >"$1/group_vars/paxos_sidecars.yml"
    printf 'paxos_accounts: {"*": none}\nansible_become_password: %s\n' $FLEET_SECRET \
        >"$1/group_vars/paxos/vault.yml"
    printf 'password\n' >"$ANSIBLE_VAULT_PASSWORD_FILE"
    # Ansible refuses streams that are non-blocking, which ssh makes ours.
    quietly 0 operator ansible-vault encrypt "$1/group_vars/paxos/vault.yml" </dev/null
}

# dynamic_inventory HOST: writes a script that lists the node, and sidecars on h1 and on this host.
dynamic_inventory() {
    cat >"$INVENTORY" <<-END
		#!/bin/sh
		echo '{"paxos": {"hosts": ["h1"]}, "paxos_sidecars": {"hosts": ["h1", "$1"]},
		    "_meta": {"hostvars": {"h1": {"paxos_id": 1, "paxos_address": "$(address h1)"}}}}'
	END
    chmod +x "$INVENTORY"
}

# as_cron_job HOST [NAME=VALUE]: runs the manual's recipe as `ops`, in the environment of cron.
as_cron_job() {
    local recipe
    recipe=$(grep -m 1 -o 'paxos lock jobs/report .*' docs/use/coordination.md)
    # The lock outlives the job, so each host gets its own.
    at "$1" "printf '#!/bin/sh\necho ran\n' >report && chmod +x report &&
        env -i HOME=\$HOME LOGNAME=ops PATH=/usr/bin:/bin ${2-} sh -c '${recipe/report/report-$1}'"
}

no_command_left() {
    on "$1" '[ ! -L /usr/local/bin/paxos ] && [ ! -L /usr/bin/paxos ]' ||
        fail "the paxos command is left on $1"
}

# kills_at_logout HOST: its sshd registers sessions with logind, which kills what they leave.
kills_at_logout() {
    # shellcheck disable=SC2016
    on "$1" '
        printf "%s pam_permit.so\n" "auth required" "account required" >/etc/pam.d/sshd
        echo "session required pam_systemd.so" >>/etc/pam.d/sshd
        sed -i "s/^UsePAM no/UsePAM yes/" /etc/ssh/sshd_config
        printf "[Login]\nKillUserProcesses=yes\nUserStopDelaySec=0\n" >/etc/systemd/logind.conf
        rm -f /run/nologin
        systemctl restart systemd-logind testbed-sshd
    '
    awake "$1" operator
}

# all_logged_out HOST: waits until logind has ended all sessions. `on` uses an older login, which
# is no session.
all_logged_out() {
    # shellcheck disable=SC2016
    on "$1" '
        for _ in $(seq 600); do
            [ -n "$(loginctl --no-legend list-sessions)" ] || exit 0
            sleep 0.1
        done
        exit 1
    ' || fail "sessions are left on $1"
}

# Deploys a second cluster, with a node without root on h2, and a sidecar on h3.
cluster_without_root() {
    local INVENTORY=$PLACE/operator/other.yaml KEYS=$PLACE/operator/other-keys
    cat >"$INVENTORY" <<-END
		all:
		  vars: {paxos_cluster: other, ansible_ssh_common_args: -F $PLACE/operator/ssh_config}
		  hosts:
		    h2: {paxos_id: 1, paxos_address: $(address h2), paxos_data_dir: ~/paxos}
		paxos_sidecars:
		  hosts:
		    h3: {ansible_become: true, paxos_sidecar_rights: read, paxos_sidecar_group: ops}
	END
    if [ "$INIT" = systemd ]; then
        say "where logind kills at logout, a node is refused unless its user can linger"
        kills_at_logout h2
        on h2 'systemctl mask --now polkit'
    fi
    quietly 2 ctl plan
    said 'cluster testbed is also installed on the host of h3'
    if [ "$INIT" = systemd ]; then
        quietly 1 ctl deploy --yes
        said 'loginctl enable-linger ops'
        on h2 'systemctl unmask polkit'
        # Without polkit, only root can enable lingering.
        [ -x /usr/lib/polkit-1/polkitd ] || on h2 'loginctl enable-linger ops'
    fi
    quietly 0 ctl deploy --yes
    [ "$INIT" = sshd ] || all_logged_out h2
    quietly 0 node h2 paxos put greeting hello

    say "with sidecars of two clusters, paxos does not guess"
    quietly 64 at h3 paxos get greeting
    said 'several clusters'
    quietly 0 at h3 paxos --cluster other get greeting
    quietly 0 ctl destroy --confirm other
}

fleet() {
    hash ansible-inventory ansible-vault || fail "install ansible-core"
    local folder=$PLACE/operator/inventory name
    local INVENTORY=$folder/hosts.ini
    local -x ANSIBLE_VAULT_PASSWORD_FILE=$PLACE/operator/vault-password
    say "an INI inventory is deployed, also through a sudo that records its input and output"
    fleet_inventory "$folder"
    on h1 'echo "Defaults log_input, log_output, !compress_io" >/etc/sudoers.d/audit'
    quietly 0 ctl deploy --yes
    said 'all accounts.*none'
    quietly 0 ctl keys rotate --node h1
    INVENTORY=$folder quietly 0 ctl plan
    local recorded=$PLACE/machines/h1/root/var/log/sudo-io
    grep -rqa 'ssh-ed25519-cert' "$recorded" || fail "sudo has not recorded the deployment"
    # The binary contains the words that begin a private key, but no key after them.
    ! grep -rhaA 1 -e '^-----BEGIN OPENSSH' -e 'BEGIN OPENSSH PRIVATE KEY-----$' "$recorded" |
        grep -qa '^b3BlbnNzaC1rZXk' || fail "sudo has recorded a private key"
    ! grep -rqa $FLEET_SECRET "$recorded" "$KEYS" || fail "a secret of the vault was stored"

    say "the cron recipe works next to a sidecar, with and without a node, and logs has sidecars"
    [ "$(as_cron_job h3)" = ran ] || fail "the cron job did not run on h3"
    local socket=/run/paxos-sidecar/testbed/paxos.sock
    [ "$(as_cron_job h1 PAXOS_SOCKET=$socket)" = ran ] || fail "the cron job did not run on h1"
    # By default, paxos uses the node, which refuses `ops` and does not limit root to a prefix.
    ! at h1 paxos put jobs/h1 1 >/dev/null 2>&1 || fail "paxos has used the sidecar on h1"
    quietly 0 at h1 sudo paxos put elsewhere 1
    quietly 0 ctl logs
    said '^==> sidecar@h3 <=='
    quietly 0 ctl logs sidecar@h3 --grep INFO
    said INFO

    cluster_without_root

    say "a dynamic inventory is deployed, and the sidecar that it omits stays until it is named"
    INVENTORY=$folder/cloud.sh
    dynamic_inventory h3
    quietly 0 ctl plan
    dynamic_inventory h2
    quietly 0 ctl deploy --yes
    said 'deploy --remove sidecar@h3'
    for name in h2 h3; do quietly 0 at $name paxos put jobs/$name 1; done
    quietly 0 ctl deploy --remove sidecar@h3 --yes
    grep -q 'sidecar@h3.* revoked ' <<<"$(ctl keys list --all)" || fail "the key of h3 is not revoked"
    no_command_left h3
    quietly 0 ctl destroy --confirm testbed
    for name in h1 h2; do no_command_left $name; done
    say "all checks of the fleet passed"
}
