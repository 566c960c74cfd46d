# shellcheck shell=bash
# Runs Vault as a client while scripts/etcd-move migrates from etcd to our cluster. Vault has an
# active server and a standby. Its cache is off, so that every read goes to the store.
# `has_status PATTERN COMMAND…` succeeds if the HTTP status of the request matches the pattern.

start_vault() {
    cat >"vault$1.hcl" <<END
disable_mlock = true
disable_cache = true
api_addr = "http://127.0.0.$1:8200"
listener "tcp" {
  address = "127.0.0.$1:8200"
  tls_disable = true
}
storage "etcd" {
  address = "$(urls "$PUBLIC")"
  ha_enabled = "true"
  username = "vault"
  password = "secret"
  tls_ca_file = "pki/etcd/ca.crt"
  tls_cert_file = "pki/vault.crt"
  tls_key_file = "pki/vault.key"
}
END
    CHECKPOINT_DISABLE=1 vault server -config "vault$1.hcl" &>"vault$1.log" &
    await 60 "Vault $1 listens" at_vault "$1" sys/seal-status
}

# at_vault SERVER PATH FLAG…: sends a request to Vault server 1 or 2.
at_vault() { http "127.0.0.$1:8200/v1/$2" -H "X-Vault-Token: $(<vault.token)" "${@:3}"; }

install_vault() {
    local n
    # at_vault reads this file, although there is no token until Vault has been initialised.
    : >vault.token
    start_vault 1
    at_vault 1 sys/init -m 60 -d '{"secret_shares": 1, "secret_threshold": 1}' >vault.json
    jq -r .root_token vault.json >vault.token
    start_vault 2
    for n in 1 2; do
        at_vault $n sys/unseal -m 60 -d "$(jq '{key: .keys[0]}' vault.json)" >/dev/null
    done
    await 60 "Vault has an active server" has_active_and_standby
    at_vault 1 sys/mounts/kv -m 60 -d '{"type": "kv"}'
}

# load.sh calls the next three functions. It writes the secrets 0, 1, 2 and so on, alternating
# between the two servers, and checks that all are listed.
write_vault() { at_vault $(($1 % 2 + 1)) "kv/$1" -d '{"value": "v"}'; }
list_vault() { at_vault 2 'kv?list=true' | jq -r '.data.keys[]'; }
# Secret 0 is never deleted, so status 404 means that the store appears empty. So does 403, because
# Vault keeps our token in the store too.
is_empty_vault() { has_status '40[34]' at_vault $((RANDOM % 2 + 1)) kv/0; }

# has_roles ACTIVE STANDBY: Vault's health endpoint returns 200 if active, and 429 on a standby.
has_roles() { has_status 200 at_vault "$1" sys/health && has_status 429 at_vault "$2" sys/health; }
has_active_and_standby() { has_roles 1 2 || has_roles 2 1; }

step_vault_down() {
    local from=1 to=2
    has_roles 1 2 2>/dev/null || from=2 to=1
    at_vault $from sys/step-down -X POST -m 60
    await 60 "Vault's standby is active" has_roles $to $from
}

check_vault() {
    await 60 "Vault has an active server and a standby" has_active_and_standby
    echo "elections in Vault so far: $(cat vault?.log | grep -c 'acquired lock')"
}
