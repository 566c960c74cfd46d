//! Tests that a CA rotation pauses before it locks out the *holders*: users whose files `paxos-ctl`
//! cannot update.

use crate::coordination::{one_node, sh};
use crate::{exit, permit};
use serde_json::json;
use std::fs;

#[test]
fn a_rotation_pauses_until_an_application_has_its_new_files() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let folder = cluster.path("shop-credentials").display().to_string();
    cluster.keys(&["issue", "shop", "--role", "write", "--write-to", &folder]).expect(0);
    let write = || sh(&cluster, "paxos -F shop-credentials/ssh_config put k v").expect(0);
    for role in ["host", "operator"] {
        // Repeating the command does not continue the rotation.
        let mut output = String::new();
        for _ in 0..2 {
            let rotate = ["rotate", "--ca", role, "--yes"];
            output = cluster.keys(&rotate).expect(exit::CHANGES_PENDING).output();
            write();
        }
        let (_, advice) = output.split_once("this command writes: ").unwrap();
        let environment = "PAXOS_INVENTORY=inventory.yaml XDG_STATE_HOME=$PWD/state";
        sh(&cluster, &format!("{environment} {}", advice.lines().next().unwrap())).expect(0);
        let report = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
        assert_eq!(report["stage"], "settled");
        write();
    }
}

#[test]
fn only_users_who_depend_on_the_ca_pause_its_rotation() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "for key in app ca; do ssh-keygen -q -t ed25519 -N '' -C '' -f $key; done")
        .expect(0);
    let key = |name| fs::read_to_string(cluster.path(name)).unwrap().trim().to_owned();
    let variables = format!(
        "  vars:\n    paxos_people: {{app: {{rights: write, key: {}}}}}\n    paxos_user_cas: \
         {{company: {{key: {}, principals: {{dev: read}}}}}}\n",
        key("app.pub"),
        key("ca.pub")
    );
    cluster.edit_inventory(|text| text.replacen("  vars:\n", &variables, 1));
    cluster.deploy().expect(0);
    cluster.keys(&["issue", "former", "--role", "read"]).expect(0);
    cluster.keys(&["revoke", "former"]).expect(0);
    cluster.keys(&["rotate", "--ca", "operator"]).expect(0);
    let holders = |args: &[&str]| {
        let output = cluster.keys(&[args, &["-o", "json"]].concat());
        output.expect(exit::CHANGES_PENDING).json()["holders"].clone()
    };
    assert_eq!(
        holders(&["rotate", "--ca", "host", "--until", "switched"]),
        json!(["app", "ca:company"])
    );
    cluster.keys(&["resume"]).expect(0);

    // `keys resume` pauses too, if the rotation has not listed the holders yet.
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    cluster.keys(&["rotate", "--ca", "operator", "--until", "learned"]).expect(0);
    assert_eq!(holders(&["resume"]), json!(["alice"]));
    cluster.keys(&["resume"]).expect(0);
}
