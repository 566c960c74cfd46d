//! Tests that the examples in `docs/use/sidecar.md` and in the example Kubernetes manifest work
//! with the permission that the page tells the reader to issue.

use super::Sidecar;
use super::secret::mount_newest_certificate;
use crate::coordination::one_node;
use crate::permit;
use std::fs;
use std::process::Command;
use support::run;

const PAGE: &str = include_str!("../../../docs/use/sidecar.md");
const MANIFEST: &str = include_str!("../../../k8s/examples/application.yaml");

#[test]
fn the_examples_work_with_the_documented_permission() {
    let _permit = permit::ordinary();
    if Command::new("curl").arg("--version").output().is_err() {
        return support::skip::skip("the test needs curl");
    }
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let permission = PAGE.split_once("--role ").unwrap().1.split(' ').next().unwrap();
    cluster.keys(&["issue", "app", "--role", permission, "--yes"]).expect(0);
    mount_newest_certificate(&cluster);
    sidecar.wait_for_first_reload();
    // Run the page's first console session, which uploads this file, and compare the output.
    fs::write(sidecar.folder.join("photo.jpg"), b"\xFF\xD8").unwrap();
    let session = PAGE.split_once("```console\n").unwrap().1.split_once("```").unwrap().0;
    let (commands, expected_output): (Vec<&str>, Vec<&str>) =
        session.lines().partition(|line| line.starts_with('$'));
    let script: Vec<&str> = commands.iter().map(|line| &line[2..]).collect();
    let mut shell = Command::new("sh");
    shell.current_dir(&sidecar.folder).env("no_proxy", "*");
    let output = run(&mut shell, script.join("\n").replace("/run/paxos/", "").as_bytes()).expect(0);
    assert_eq!(output.stdout().lines().collect::<Vec<_>>(), expected_output);

    // Every key in a URL of either file must be writable. For a key that lacks its leading slash,
    // the error suggests the correct path.
    let words = PAGE.split_whitespace().chain(MANIFEST.split_whitespace());
    let paths = words.filter_map(|word| word.strip_prefix("http://paxos/v1/kv/"));
    for key in paths.filter(|key| !key.is_empty()) {
        sidecar.request_with(&format!("PUT /v1/kv/{key}"), "", b"v").expect(200);
    }
    let refused = sidecar.request("GET /v1/kv/other/k").expect(403).json();
    assert!(refused["error"]["hint"].as_str().unwrap().ends_with("//other/k in the path"));
}
