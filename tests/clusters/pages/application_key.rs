//! Runs the manual's procedure that replaces the key of an application, while the application keeps
//! sending requests.

use super::departure::{MANUAL, expect};
use super::shell::Shell;
use super::transcript;
use crate::{exit, permit};

/// Defines `instance FOLDER`, which writes a key under a lock until the file `FOLDER.stop` exists.
/// It creates `FOLDER.ok` at the end only if it has kept the lock and no request has failed.
const INSTANCE: &str = r#"instance() { PAXOS_SSH_CONFIG=$1/ssh_config paxos lock app/$1 -- sh -ec \
    "until [ -e $1.stop ]; do paxos put app/x 1 > $1.log; touch $1.runs; done" && touch $1.ok; }"#;

#[test]
fn an_application_gets_a_new_key_without_a_failed_request() {
    let manual = std::fs::read_to_string(MANUAL).unwrap();
    let section = manual.split_once("### Replace the key of an application\n").unwrap().1;
    let steps = transcript::steps(section.split_once("\n#").unwrap().0);
    let commands = Vec::from_iter(steps.iter().map(|step| step.command.replace("/srv/app/", "")));
    let [issue, revoke] = &commands[..] else { panic!("{commands:?}") };

    let _permit = permit::ordinary();
    let shell = &mut Shell::open();
    let wait_for = |file: &str| format!("until [ -e {file} ]; do sleep 0.1; done");
    for command in [
        "export PATH=$PWD/target/release:$PATH",
        "sed 's/paxos_cluster: local/paxos_cluster: my/' inventory/local.yaml > inventory/my.yaml",
        "paxos-ctl deploy inventory/my.yaml --yes",
        "paxos-ctl keys issue app inventory/my.yaml --role write:app/ --write-to paxos",
        INSTANCE,
        "instance paxos < /dev/null & old=$!",
        &wait_for("paxos.runs"),
        issue,
        "instance paxos2 < /dev/null & new=$!",
        &wait_for("paxos2.runs"),
        "touch paxos.stop; wait $old; test -e paxos.ok",
        revoke,
        "rm paxos2.runs",
        &wait_for("paxos2.runs"),
        "touch paxos2.stop; wait $new; test -e paxos2.ok",
    ] {
        expect(shell, command, 0);
    }
    expect(shell, "paxos -F paxos/ssh_config get app/x", exit::DENIED);
}
