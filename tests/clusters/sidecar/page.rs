//! Tests two claims of `docs/use/sidecar.md`: the examples work with the permission that the page
//! grants, and SIGHUP reloads the credentials.

use super::{Sidecar, one_node, swap_secret};
use crate::permit;
use rustix::process::Signal;
use std::fs;
use std::process::Command;
use support::{free_port, poll_until, run};

const PAGE: &str = include_str!("../../../docs/use/sidecar.md");
const EXAMPLE: &str = include_str!("../../../k8s/examples/application.yaml");

impl Sidecar {
    fn wait_for_reloads(&self, count: &str) {
        let has_reloaded = || self.metric("paxos_sidecar_keys_reloads_total") == count;
        poll_until("the credentials are reloaded", || has_reloaded().then_some(()));
    }
}

#[test]
fn the_examples_work_with_the_right_that_the_page_issues() {
    let _permit = permit::ordinary();
    if Command::new("curl").arg("--version").output().is_err() {
        return support::skip::skip("it needs curl");
    }
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let right = PAGE.split_once("--role ").unwrap().1.split(' ').next().unwrap();
    cluster.keys(&["issue", "app", "--role", right]).expect(0);
    swap_secret(&cluster);
    sidecar.wait_for_reloads("1");
    fs::write(sidecar.folder.join("photo.jpg"), b"\xFF\xD8").unwrap();
    let session = PAGE.split_once("```console\n").unwrap().1.split_once("```").unwrap().0;
    let (typed, shown): (Vec<&str>, Vec<&str>) =
        session.lines().partition(|it| it.starts_with('$'));
    let script: Vec<&str> = typed.iter().map(|line| &line[2..]).collect();
    let mut shell = Command::new("sh");
    shell.current_dir(&sidecar.folder).env("no_proxy", "*");
    let ran = run(&mut shell, script.join("\n").replace("/run/paxos/", "").as_bytes()).expect(0);
    assert_eq!(ran.stdout().lines().collect::<Vec<_>>(), shown);

    let words = PAGE.split_whitespace().chain(EXAMPLE.split_whitespace());
    let paths = words.filter_map(|word| word.strip_prefix("http://paxos/v1/kv/"));
    for key in paths.filter(|key| !key.is_empty()) {
        sidecar.ask_with(&format!("PUT /v1/kv/{key}"), "", b"v").expect(200);
    }
    let refused = sidecar.ask("GET /v1/kv/other/k").expect(403).json();
    assert!(refused["error"]["hint"].as_str().unwrap().ends_with("//other/k in the path"));
}

#[test]
fn a_hangup_reloads_the_credentials_and_the_token_and_is_logged() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let (token, log) = (cluster.path("token"), cluster.path("sidecar.log"));
    fs::write(&token, "one").unwrap();
    let listen = format!("--etcd-listen=127.0.0.1:{}", free_port());
    let flags = [&listen, "--token-file", token.to_str().unwrap()];
    let sidecar = Sidecar::start_logging(&cluster, &flags, fs::File::create(&log).unwrap().into());
    let logged = |text: &str| {
        poll_until(text, || fs::read_to_string(&log).unwrap().contains(text).then_some(()));
    };
    let mut watch = sidecar.stream("GET /v1/watch/k", "");
    assert!(watch.next().unwrap().contains("200"));
    sidecar.signal(Signal::HUP);
    sidecar.wait_for_reloads("1");
    ["(SIGHUP)", "reloaded the credentials", "reloaded the token file"]
        .into_iter()
        .for_each(logged);

    fs::remove_file(&token).unwrap();
    fs::write(sidecar.folder.join("secret/app-cert.pub"), "half").unwrap();
    sidecar.signal(Signal::HUP);
    ["cannot use the token file", "the old ones stay in use"].into_iter().for_each(logged);
    sidecar.ask_with("PUT /v1/kv/k", "", b"still").expect(200);
    assert!(watch.any(|line| line.contains("still")));
}
