//! Tests that insecure or contradictory settings for the etcd port are rejected with a useful
//! message, both by `paxos sidecar` and by `paxos-ctl plan`.

use super::{certificates, one_node};
use crate::permit;
use std::process::Command;
use support::run;

const EXIT_BAD_SETTINGS: i32 = 78;

#[test]
fn a_port_needs_an_authentication_setting_and_a_loopback_address() {
    let _permit = permit::ordinary();
    for (flags, expected) in [
        ("--etcd-listen=127.0.0.1:0", "--etcd-auth none"),
        ("--etcd-listen=0.0.0.0:0 --etcd-auth=none", "use a loopback address"),
        ("--etcd-listen=127.0.0.1:0 --etcd-auth=off", "use token or none"),
    ] {
        let mut sidecar = Command::new(env!("CARGO_BIN_EXE_paxos"));
        sidecar.arg("sidecar").args(flags.split(' '));
        let error = run(&mut sidecar, b"").expect(EXIT_BAD_SETTINGS).output();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_sidecar_refuses_to_start_with_insecure_or_unusable_settings() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    certificates::make(&cluster, "other");
    const TLS: &str = "cert=server.pem key=server.key";
    let with_ca = &format!("{TLS} client-ca=ca.pem");
    // Each case has flags that name files (`cert=F` stands for `--etcd-cert=F`), other flags, and a
    // part of the error message.
    for (files, flags, expected) in [
        (TLS, "--etcd-listen=0.0.0.0:0", "are not authenticated"),
        (TLS, "--etcd-listen=0.0.0.0:0 --etcd-auth=none --token-file=x", "are not authenticated"),
        ("users=x", "--etcd-listen=0.0.0.0:0", "use a loopback address"),
        ("users=x", "--etcd-auth=none", "remove either this setting or --etcd-users"),
        ("cert=server.pem", "", "also set --etcd-key"),
        (
            with_ca,
            "--etcd-advertise=https://a:1 --etcd-members=https://a:1,http://b:1",
            "use the same scheme",
        ),
        ("", "--etcd-listen=0.0.0.0:0 --etcd-trust-network=10.0.0.0/8", "or --etcd-auth none"),
        (with_ca, "--etcd-listen=https://127.0.0.1:0,http://127.0.0.1:0", "or --etcd-auth none"),
        ("", "--etcd-trust-network=0.0.0.0/1 --etcd-trust-network=128.0.0.0/1", "all addresses"),
        ("", "--etcd-trust-network=::/0", "all addresses"),
        ("", "--etcd-trust-network=::ffff:0:0/97,128.0.0.0/1", "all addresses"),
        ("", "--etcd-trust-network=10.0.0.7/8", "network address 10.0.0.0"),
        ("", "--etcd-trust-network=10.0.0.0/33", "comma-separated networks"),
        (with_ca, "--etcd-trust-network=10.0.0.0/8", "only to ports without TLS"),
        ("", "--etcd-listen=https://127.0.0.1:0", "together with --etcd-cert"),
        ("cert=server.pem key=other.key", "--etcd-auth=none", "is not the key of"),
        ("cert=server.key key=server.key", "--etcd-auth=none", "contains no PEM certificate"),
        (&format!("{with_ca} client-crl=ca.pem"), "", "is not a PEM or DER revocation list"),
        (with_ca, "--etcd-advertise=db1:2379", "https://HOST:PORT"),
        (with_ca, "--etcd-advertise=https://a:1 --etcd-members=https://b:1", "including that of"),
    ] {
        let mut sidecar = Command::new(env!("CARGO_BIN_EXE_paxos"));
        sidecar.args(["sidecar", "--socket=off", "--api-socket=off"]);
        sidecar.env("PAXOS_CFG__ETCD_LISTEN", "127.0.0.1:0");
        sidecar.env("PAXOS_CFG__SSH_CONFIG", cluster.ssh_config());
        sidecar.args(certificates::file_flags(&cluster, files)).args(flags.split_whitespace());
        let error = run(&mut sidecar, b"").expect(EXIT_BAD_SETTINGS).output();
        assert!(error.contains(expected), "{files} {flags}: {error}");
    }
}

/// The sidecar has no etcd port, so its error shows that it has read the variable.
#[test]
fn an_empty_variable_makes_a_sidecar_await_any_import() {
    let mut sidecar = Command::new(env!("CARGO_BIN_EXE_paxos"));
    sidecar.args(["sidecar", "--ssh-config=missing"]).env("PAXOS_CFG__ETCD_AWAIT_IMPORT", "");
    let error = run(&mut sidecar, b"").expect(EXIT_BAD_SETTINGS).output();
    assert!(error.contains("also set --etcd-listen"), "{error}");
}

/// Ignoring one of these variables would admit clients that the operator meant to refuse.
#[test]
fn an_empty_variable_does_not_turn_off_a_restriction() {
    for name in ["ACCESS", "ETCD_CERT", "ETCD_CLIENT_CA", "ETCD_CLIENT_CRL", "ETCD_USERS"] {
        let variable = format!("PAXOS_CFG__{name}");
        let mut sidecar = Command::new(env!("CARGO_BIN_EXE_paxos"));
        sidecar.args(["sidecar", "--ssh-config=missing"]).env(&variable, "");
        let error = run(&mut sidecar, b"").expect(EXIT_BAD_SETTINGS).output();
        assert!(error.contains(&format!("{variable} is empty")), "{error}");
    }
}

#[test]
fn a_plan_reports_a_plaintext_port_and_rejects_unsafe_variables() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let nodes = std::fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    // Each case has inventory variables for a port that listens on all addresses without TLS, and a
    // part of the plan's output. `@` abbreviates `paxos_sidecar_etcd_`.
    for (variables, expected) in [
        ("", "list the networks"),
        ("@trust_network: [0.0.0.0/1, 128.0.0.0/1]", "not covering all addresses"),
        ("@port: 2379", "unset when paxos_sidecar_etcd_listen is set"),
        ("@cert: /c, @key: /k", "has an https:// URL"),
        ("@client_cert_auth: maybe", "true or false"),
        ("@auth: none, paxos_sidecar_users: {}", "must authenticate"),
        ("@trust_network: [10.0.0.0/24]", "unencrypted port http://0.0.0.0:2379"),
        ("@trust_network: 10.0.0.0/24, @auth: none", "open to 10.0.0.0/24, without a password"),
    ] {
        let port_variables = format!("@listen: ['http://0.0.0.0:2379'], {variables}");
        let port_variables = port_variables.replace('@', "paxos_sidecar_etcd_");
        let host =
            format!("{{ansible_connection: local, paxos_sidecar_rights: read, {port_variables}}}");
        let inventory = format!("{nodes}\npaxos_sidecars: {{hosts: {{db: {host}}}}}\n");
        std::fs::write(cluster.path("inventory.yaml"), inventory).unwrap();
        let output = cluster.ctl(&["plan"]).output();
        assert!(output.contains(expected), "{variables}: {output}");
    }
}
