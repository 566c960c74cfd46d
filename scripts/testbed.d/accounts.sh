# shellcheck shell=bash
# Checks the permissions of Unix accounts that log in through a host's own sshd and use its node.
# Part of scripts/testbed, which defines `quietly STATUS COMMAND…`: the command must exit with this
# status, and its output is saved in $PLACE/operator/said. Status 77 means "permission denied".
# `ctl` runs paxos-ctl. The hosts are h1 to h3, and `ops` is the administrator's account on each.
# $PLACE is the testbed's folder. `inside NAME` and `operator` run a command in a network namespace:
# that of the machine NAME, or that of the operator, who reaches the hosts through a bastion.

# The permissions in the columns of tests/golden/rights.txt. The account uN gets those of column N.
readonly ACCOUNT_RIGHTS=(read write:app/ compact backup admin)

# login ACCOUNT HOST COMMAND…: runs the command over ssh from the bastion, without an ssh_config.
login() {
    inside bastion ssh -F /dev/null -i "$PLACE/operator/key" -o BatchMode=yes -o LogLevel=error \
        -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null "$1@$(address "$2")" "${@:3}"
}

# expect_output STATUS TEXT COMMAND…: the command must exit with this status, and print this text.
expect_output() {
    quietly "$1" "${@:3}"
    grep -qF -- "$2" "$PLACE/operator/said" || fail "no \"$2\" in: $(cat "$PLACE/operator/said")"
}

make_accounts() {
    local host
    for host in h1 h2 h3; do
        login ops $host sudo sh -e <<-'END'
			PATH=$PATH:/usr/sbin
			groupadd staff2
			for name in alice u0 u1 u2 u3 u4; do
			    useradd --create-home --password '*' $name
			    home=$(getent passwd $name | cut -d : -f 6)
			    cp -r ~ops/.ssh "$home" && chown -R $name "$home/.ssh"
			done
			usermod --append --groups staff2 alice
		END
    done
}

# with_accounts ENTRIES: writes an inventory of three hosts, with these entries in paxos_accounts.
with_accounts() {
    inventory | sed "/h[4-7]: /d; /ansible_become/a\\    paxos_accounts: {$1}" \
        >"$PLACE/operator/inventory.yaml"
}

# An account that the inventory does not list may query the cluster's status, and nothing else.
accounts_without_an_entry() {
    local args host
    for host in h1 h2 h3; do expect_output 0 healthy login alice $host paxos status; done
    for args in health members leader; do quietly 0 login alice h1 paxos $args; done
    expect_output 77 'paxos_accounts: {"alice": write}' login alice h1 paxos put k v
    for args in metrics trust 'config show' 'get k' 'lock k' 'watch k' batch 'snapshot info'; do
        expect_output 77 '@h1 (alice) may not' login alice h1 paxos "$args" </dev/null
    done
    # The node's own socket is closed to the account, and the error must suggest sudo.
    expect_output 77 sudo login alice h1 paxos --socket /var/lib/paxos/testbed/paxos.sock status
    # Claiming to be another user in the environment must not add any permission.
    quietly 77 login alice h1 env LOGNAME=ops SUDO_USER=ops paxos get k
}

# Each account tries every command in tests/golden/rights.txt, where + is allowed and - is denied.
accounts_against_the_table() {
    local column entries=''
    for column in "${!ACCOUNT_RIGHTS[@]}"; do
        entries+="u$column: \"${ACCOUNT_RIGHTS[column]}\", "
    done
    with_accounts "$entries"
    quietly 0 ctl deploy --yes
    quietly 0 login ops h1 sudo paxos put app/k v
    for column in "${!ACCOUNT_RIGHTS[@]}"; do
        # A line of the table looks like "+ + - - + get app/k". `cut` keeps this account's + or -,
        # and the command, which starts at character 10.
        # shellcheck disable=SC2016 # The host's shell expands them.
        grep -v '^#' tests/golden/rights.txt | cut -c "$((2 * column + 1)),10-" |
            login "u$column" h1 'set -f; while read -r wanted args; do
                paxos $args >/dev/null 2>&1 </dev/null
                if [ $? = 77 ]; then got=-; else got=+; fi
                [ $got = $wanted ] || { echo "$args: $got" >&2; exit 1; }
            done' || fail "an account with ${ACCOUNT_RIGHTS[column]} differs from the table"
    done
}

# An account may run 16 commands at once, and reaching that limit must not block other accounts.
# Its running commands must end when it loses its permissions.
accounts_at_their_limit() {
    local watches tries=0
    # shellcheck disable=SC2016 # The host's shell expands it.
    login alice h1 'for n in $(seq 16); do paxos watch k --progress & done; wait' \
        >"$PLACE/operator/watches" 2>&1 &
    watches=$!
    until [ "$(grep -c ^progress "$PLACE/operator/watches")" -ge 16 ]; do
        ((++tries < PATIENCE)) || fail "the watches do not begin: $(cat "$PLACE/operator/watches")"
        sleep 0.1
    done
    # Status 75 means a temporary failure.
    expect_output 75 'allows 16 per account' login alice h1 paxos status
    quietly 0 login ops h1 sudo paxos status
    quietly 0 login u0 h1 paxos status
    with_accounts '"*": none'
    quietly 0 ctl deploy --yes
    # `tail --pid` waits until that process has exited.
    timeout 30 tail --pid $watches -f /dev/null || fail "the watches continue without permission"
    [ "$(grep -c 'may not' "$PLACE/operator/watches")" = 16 ] ||
        fail "the watches printed: $(cat "$PLACE/operator/watches")"
    quietly 77 login alice h1 paxos status
}

# `paxos -F` must follow a ProxyJump to a bastion that is defined in the same ssh_config.
through_proxy_jump() {
    local config=$PLACE/operator/jump_config
    sed -n '/^Host h1$/,/^$/{s/ProxyCommand .*/ProxyJump bastion/; p}' "$KEYS/ssh_config" >"$config"
    grep -q ProxyJump "$config" || fail "h1 is not behind the bastion"
    printf 'Host bastion\n' >>"$config"
    operator ssh -F "$PLACE/operator/ssh_config" -G bastion |
        grep -E '^(hostname|user|identityfile|userknownhostsfile) ' >>"$config"
    ln -s "$PAXOS_CTL" "$PLACE/operator/paxos"
    expect_output 0 healthy operator "$PLACE/operator/paxos" -F "$config" status
    expect_output 0 'no changes' operator "$PLACE/operator/paxos" -F "$config" history k
}

accounts() {
    say "deploy three nodes; an account without an entry may only query the status"
    make_accounts
    with_accounts ''
    quietly 0 ctl deploy --yes
    healthy
    accounts_without_an_entry
    through_proxy_jump

    say "accounts have the permissions that tests/golden/rights.txt lists"
    accounts_against_the_table

    say "one entry gives a group permissions, and the history shows which account wrote"
    # "%" marks a group. A misspelt group name must be reported.
    with_accounts '"%staf2": write'
    expect_output 1 'has no group "staf2"' ctl plan
    with_accounts '"%staff2": write'
    quietly 0 ctl deploy --yes
    expect_output 0 'nothing to do' ctl deploy --yes
    quietly 0 login alice h2 paxos put k v
    quietly 0 login ops h3 sudo paxos put k w
    expect_output 0 "unix:$(login alice h2 id -u)@h2 (alice)" login alice h1 paxos history k
    expect_output 0 'local (ops)' login alice h1 paxos history k
    cat "$PLACE/operator/said" >&2

    say "one account at its limit does not block others"
    accounts_at_their_limit

    say "a stopped node is reported as unavailable, and destroy removes the accounts' directory"
    quietly 0 ctl stop h1 --yes
    quietly 69 login alice h1 paxos status
    quietly 0 ctl destroy --confirm testbed
    quietly 1 login alice h1 test -e /run/paxos.accounts
    echo "accounts: all held"
}
