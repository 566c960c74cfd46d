//! Tests nodes in simulated Kubernetes pods, which `paxos-ctl` manages through `kubectl`.
//!
//! Kubernetes provides the binary and the settings, and starts the nodes. A node then waits until
//! `paxos-ctl deploy` has installed its credentials.

mod fixture;

use self::fixture::{PODS, Pods};
use crate::exit::{CHANGES_PENDING, NO_QUORUM, USAGE};
use crate::permit;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use support::{CLUSTER, poll_until, run};

#[test]
fn pods_are_deployed_and_operated_through_kubectl() {
    let _permit = permit::ordinary();
    let Some(pods) = Pods::start() else { return };
    pods.wait_until_running();
    deploying_turns_waiting_pods_into_a_cluster(&pods);
    pods.ssh("paxos-0", "paxos put k before").expect(0);
    pods.ctl(&["status"]).expect(0);

    pods.keys(&["rotate", "--ca", "peer"]).expect(0);
    pods.keys(&["issue", "bob", "--role", "read"]).expect(0);
    pods.keys(&["revoke", "bob"]).expect(0);
    a_client_certificate_is_renewed_into_a_secret(&pods);
    // Ignore the exit code, because a leader change on a busy machine fails another check.
    let report = pods.ctl(&["verify", "--passive"]).stdout();
    assert!(report.contains("\nproposer-reachable  pass"), "{report}");

    a_restart_keeps_the_data_and_the_log(&pods);
    exec_runs_only_programs_in_the_image(&pods);
    unsupported_commands_suggest_an_alternative(&pods);
    rendering_again_does_not_reset_the_installed_options(&pods);
    pods.ctl(&["status"]).expect(0);
}

fn rendering_again_does_not_reset_the_installed_options(pods: &Pods) {
    // One StatefulSet can run only pods that have the same port and their usual addresses.
    let text = format!(
        "all:\n  vars: {{paxos_cluster: {CLUSTER}, ansible_connection: kubernetes.core.kubectl, \
         ansible_kubectl_namespace: demo}}\n  hosts:\n    paxos-0: {{paxos_id: 1}}\n"
    );
    let original = fs::read_to_string(pods.cluster.path("inventory.yaml")).unwrap();
    pods.cluster.edit_inventory(|_| text);
    let render =
        |options: &[&str]| pods.subcommand("k8s", &[&["render", "-o", "json"], options].concat());
    let options = ["--image", "own:1", "--memory", "4Gi"];
    let objects = render(&options).expect(0).json();
    let mut objects = objects["items"].as_array().unwrap().iter();
    let installed = objects.find(|object| object["kind"] == "StatefulSet").unwrap();
    fs::write(pods.folder("statefulset.json"), installed.to_string()).unwrap();

    let refusal = render(&[]).expect(USAGE).output();
    assert!(refusal.contains("add: --image own:1 --memory 4Gi"), "{refusal}");
    let refusal = render(&["--image", "own:2"]).expect(USAGE).output();
    assert!(refusal.contains("add: --memory 4Gi"), "{refusal}");
    render(&["--image", "own:2", "--memory", "512Mi"]).expect(0);
    pods.cluster.edit_inventory(|_| original);
}

fn deploying_turns_waiting_pods_into_a_cluster(pods: &Pods) {
    let status = pods.ctl(&["status"]).expect(NO_QUORUM);
    let waiting = status.stdout().matches("it is waiting for credentials").count();
    assert_eq!(waiting, PODS.len(), "{}", status.output());

    let plan = pods.ctl(&["plan"]).expect(CHANGES_PENDING).stdout();
    for left_to_kubernetes in ["copy the binary", "settings", ": start", ": restart"] {
        assert!(!plan.contains(left_to_kubernetes), "{plan}");
    }
    assert_host_checks_pass(pods);
    pods.ctl(&["deploy", "--yes"]).expect(0);
    pods.ctl(&["plan"]).expect(0);
    assert_host_checks_pass(pods);
    // Each volume holds its own node's private key, and no other.
    for pod in PODS {
        let volume = pods.folder(pod).join("root/var/lib/paxos");
        assert_eq!(private_keys(&volume), [volume.join("keys/node_key")]);
    }
}

/// Asserts that the pods pass `paxos-ctl check`. Speed checks are ignored, because they would
/// measure the test machine.
#[track_caller]
fn assert_host_checks_pass(pods: &Pods) {
    let report = pods.ctl(&["check"]);
    let table = report.stdout();
    for check in ["reach", "program", "directory", "port", "cluster", "link"] {
        // The columns are the node, the check and its result.
        let rows = table.lines().filter(|row| row.split_whitespace().nth(1) == Some(check));
        let results: Vec<_> = rows.map(|row| row.split_whitespace().nth(2)).collect();
        assert_eq!(results, [Some("pass"); 3], "{check}: {}", report.output());
    }
}

/// Returns the files under a folder that hold a private key.
fn private_keys(folder: &Path) -> Vec<PathBuf> {
    let mut keys = Vec::new();
    for entry in fs::read_dir(folder).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            keys.extend(private_keys(&path));
        } else if fs::read(&path).is_ok_and(|bytes| bytes.starts_with(b"-----BEGIN OPENSSH")) {
            keys.push(path);
        }
    }
    keys
}

fn a_client_certificate_is_renewed_into_a_secret(pods: &Pods) {
    // The certificate is backdated by five minutes, so it is already in the last third of its
    // validity, and due for renewal.
    pods.keys(&["issue", "app", "--role", "write", "--valid", "60s"]).expect(0);
    let renew = |secret: &str| pods.keys(&["renew", "--secret", secret, "-o", "json"]);
    let report = renew("app=paxos-client").expect(0).json();
    assert_eq!(report["renewed"], json!(["app"]), "{report}");
    // The fake `kubectl apply` stores its input in this file.
    let secret = fs::read(pods.cluster.path("bin/demo/applied.json")).unwrap();
    let secret: Value = serde_json::from_slice(&secret).unwrap();
    assert_eq!(secret["metadata"]["name"], "paxos-client");
    let certificate = fs::read(pods.cluster.path("keys/people/app-cert.pub")).unwrap();
    assert_eq!(secret["data"]["app-cert.pub"], BASE64_STANDARD.encode(certificate));

    // If the Secret's namespace does not exist, the renewal is reported as failed.
    let report = renew("app=nowhere/paxos-client").expect(1).json();
    assert_eq!((&report["failed"][0]["name"], &report["renewed"]), (&json!("app"), &json!([])));
    let message = report["failed"][0]["message"].as_str().unwrap();
    assert!(message.contains("namespaces \"nowhere\" not found"), "{message}");
    assert_eq!(report["nodes"][2]["reached"], "active", "{report}");
}

fn a_restart_keeps_the_data_and_the_log(pods: &Pods) {
    let old_pid = pods.pid("paxos-1").unwrap();
    pods.ctl(&["restart", "paxos-1"]).expect(0);
    assert_ne!(pods.pid("paxos-1").unwrap(), old_pid);
    assert_eq!(pods.ssh("paxos-1", "paxos get k").expect(0).stdout(), "before\n");
    pods.ctl(&["plan"]).expect(0);
    // The node logs "ready" once for each start.
    let logs = pods.ctl(&["logs", "paxos-1", "-n", "500"]).expect(0).stdout();
    assert_eq!(logs.matches(" ready ").count(), 2, "{logs}");
}

fn exec_runs_only_programs_in_the_image(pods: &Pods) {
    let versions = pods.ctl(&["exec", "--", "paxos", "version"]).expect(0).stdout();
    assert_eq!(versions.lines().filter(|line| line.starts_with("paxos-")).count(), 3, "{versions}");
    let error = pods.ctl(&["exec", "--limit", "paxos-0", "--", "ls"]).expect(1).output();
    assert!(error.contains("kubectl --context --its-name --namespace demo debug"), "{error}");
}

fn unsupported_commands_suggest_an_alternative(pods: &Pods) {
    for (args, suggestion) in [
        (&["stop"][..], "scale statefulset/paxos --replicas=0"),
        (&["kill", "paxos-1"], "delete --force --grace-period=0 pod paxos-1"),
        (&["logs", "-f"], "logs --follow --container paxos paxos-0"),
        (&["rollback", "--yes"], "change the image in your manifests"),
        (&["destroy", "--confirm", CLUSTER], "delete statefulset/paxos"),
        (&["destroy", "--confirm", CLUSTER], "delete pvc data-paxos-0 data-paxos-1"),
    ] {
        let error = pods.ctl(args).expect(USAGE).output();
        assert!(error.contains(suggestion), "{args:?}: {error}");
    }
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of pods"]
fn a_slow_kubectl_and_a_key_made_readable_by_fs_group_are_tolerated() {
    let _permit = permit::ordinary();
    let Some(pods) = Pods::start() else { return };
    pods.wait_until_running();
    let socket = "/var/lib/paxos/paxos.sock";
    let status = ["exec", "--limit", "paxos-0", "--", "paxos", "--socket", socket, "status"];
    poll_until("the node reports that it waits for credentials", || {
        pods.ctl(&status).output().contains("is waiting for credentials").then_some(())
    });
    // This file delays each `kubectl exec` by two seconds.
    fs::write(pods.cluster.path("bin/slow"), "2").unwrap();
    let output = pods.ctl(&["deploy", "--yes"]).expect(0).output();
    assert!(output.contains("enable the features of this release"), "{output}");
    fs::remove_file(pods.cluster.path("bin/slow")).unwrap();

    // With `fsGroup`, the kubelet gives the group access to every file in the volume. The node must
    // make its key private again when it starts.
    let key = pods.folder("paxos-1").join("root/var/lib/paxos/keys/node_key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o660)).unwrap();
    pods.ctl(&["restart", "paxos-1"]).expect(0);
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of pods"]
fn problems_with_pods_and_with_kubectl_are_reported() {
    let _permit = permit::ordinary();
    let Some(pods) = Pods::start() else { return };
    // paxos-0 works, paxos-1 has no binary, `kubectl` hangs for paxos-2, and paxos-3 does not
    // exist. The ports are placeholders.
    pods.write_inventory(["paxos-0", "paxos-1", "paxos-2", "paxos-3"].into_iter().zip(1..));
    fs::remove_file(pods.folder("paxos-1").join("root/usr/bin/paxos")).unwrap();
    fs::write(pods.folder("paxos-2").join("hangs"), "").unwrap();
    poll_until("paxos-0 runs", || pods.pid("paxos-0"));
    let status = pods.ctl(&["status"]).expect(NO_QUORUM).stdout();
    for (pod, problem) in [
        ("paxos-0", "it is waiting for credentials"),
        ("paxos-1", "executable file not found"),
        ("paxos-2", "timed out waiting for a response"),
        ("paxos-3", "pods \"paxos-3\" not found"),
    ] {
        let line = status.lines().find(|line| line.starts_with(&format!("{pod}: ")));
        assert!(line.is_some_and(|line| line.contains(problem)), "{pod}: {status}");
    }
    // A missing pod is not mistaken for a command that failed in the pod.
    let exec = pods.ctl(&["exec", "--limit", "paxos-3", "--", "paxos", "version"]);
    let error = exec.expect(1).output();
    assert!(error.contains("not found; ") && !error.contains("exit 1"), "{error}");

    // Run with a `PATH` that lacks `kubectl`.
    let path = pods.cluster.path("nothing but a shell");
    fs::create_dir(&path).unwrap();
    symlink("/bin/sh", path.join("sh")).unwrap();
    let deploy = run(pods.cluster.ctl_command(&["deploy", "--yes"]).env("PATH", path), b"");
    let output = deploy.output();
    assert!(deploy.code() != 0 && output.contains("install kubectl"), "{output}");
}
