//! Rotates CAs and keys on a running cluster, and checks with the standard `ssh` client which
//! certificates are still accepted.

use crate::permit;
use paxos_ssh::internal::transport::{Bundle, Revocation};
use paxos_ssh::transport::pki::certify::{self, load_private_key};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use support::{Cluster, CommandOutput, NODES, free_port, paxos_ctl, poll_until, run};

fn rotate(cluster: &Cluster, role: &str, more: &[&str]) -> CommandOutput {
    let words = [&["rotate", "--authority", role, "-o", "json"], more].concat();
    cluster.keys(&words)
}

fn pids(cluster: &Cluster) -> Vec<Option<u32>> {
    cluster.nodes.iter().map(|node| cluster.pid(node)).collect()
}

/// Logs in to a node with the key file `to` in place of `from` in the SSH configuration.
fn login_with(cluster: &Cluster, from: &str, to: &str) -> CommandOutput {
    let text = fs::read_to_string(cluster.ssh_config()).expect("it was written");
    let keys = cluster.path("keys");
    let path = |name: &str| keys.join(name).display().to_string();
    assert!(text.contains(&path(from)), "{text}");
    let config = cluster.path("ssh_config.other");
    fs::write(&config, text.replace(&path(from), &path(to))).expect("it is writable");
    run(cluster.ssh_with(&config).args(["node1", "paxos", "health"]), b"")
}

/// Runs `work` while writing through node2, with a new login for each write. No write may fail.
/// Returns the number of writes.
fn while_somebody_writes(cluster: &Cluster, work: impl FnOnce()) -> usize {
    /// Stops the writer even if `work` panics, so that its thread can be joined.
    struct Over<'a>(&'a AtomicBool);
    impl Drop for Over<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (over, writes) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|threads| {
        let _over = Over(&over);
        threads.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                let next = writes.fetch_add(1, Ordering::Relaxed) + 1;
                let put = format!("paxos put /writes {next} --request-id rotation-{next}");
                let first = cluster.ssh("node2", &put);
                // A connection that uses the old certificate is closed when the old CA is dropped.
                // The client retries, and the write is not applied twice.
                if first.code() == 255 {
                    cluster.ssh("node2", &put).expect(0);
                } else {
                    first.expect(0);
                }
            }
        });
        work();
    });
    writes.into_inner()
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn each_ca_is_replaced_and_no_write_fails() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let keys = cluster.path("keys");
    for file in ["", ".pub", "-cert.pub"] {
        let people = keys.join("people");
        fs::copy(people.join(format!("operator{file}")), people.join(format!("former{file}")))
            .expect("it is there");
    }
    let known_hosts = keys.join("known_hosts");
    let old_line = fs::read_to_string(&known_hosts).expect("it is there");
    let mut signers = Vec::new();
    let writes = while_somebody_writes(&cluster, || {
        for role in ["host", "peer", "operator"] {
            let told = rotate(&cluster, role, &[]).expect(0).json();
            assert_eq!((&told["stage"], &told["authority"]), (&"settled".into(), &role.into()));
            for node in 0..NODES.len() {
                assert_eq!(told["nodes"][node]["reached"], "active", "{told}");
            }
            assert!(!keys.join(format!("{role}-authority.new")).exists());
            signers.push(told["signs"].clone());
        }
    });
    let last = cluster.ssh("node3", "paxos get /writes").expect(0).stdout();
    assert_eq!(last, format!("{writes}\n"), "the last write is there");
    println!("{writes} writes while three CAs were replaced");
    signers.dedup();
    assert_eq!(signers.len(), 3, "each has its own");
    assert_eq!(pids(&cluster), before, "nobody was restarted");
    let status = cluster.status("node1").expect("it answers");
    assert_eq!(
        (&status["bundle"]["epoch"], &status["bundle"]["problem"]),
        (&10.into(), &Value::Null)
    );
    cluster.ctl(&["plan"]).expect(0);

    let new_line = fs::read_to_string(&known_hosts).expect("it is there");
    assert_eq!((new_line.lines().count(), new_line == old_line), (1, false));
    cluster.ssh("node1", "paxos health").expect(0);
    fs::write(keys.join("known_hosts.old"), &old_line).expect("it is writable");
    let refused = login_with(&cluster, "known_hosts", "known_hosts.old").expect(255);
    assert!(refused.output().contains("Host key verification failed"), "{}", refused.output());
    let refused = login_with(&cluster, "people/operator", "people/former").expect(255);
    assert!(refused.output().contains("Permission denied"), "{}", refused.output());
    let former = keys.join("people/former-cert.pub").display().to_string();
    let why = cluster.keys(&["diagnose", &former]).expect(3).stdout();
    assert!(why.contains("CA"), "{why}");
}

#[test]
fn a_rotation_can_be_undone_until_the_old_ca_is_dropped() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let nothing = cluster.keys(&["rollback"]).expect(3);
    assert!(nothing.output().contains("no CA rotation is in progress"), "{}", nothing.output());
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    let line = fs::read_to_string(keys.join("operator-authority.pub")).expect("it is there");
    for until in ["learned", "switched"] {
        rotate(&cluster, "operator", &["--until", "learned"]).expect(0);
        // Repeating the command resumes the rotation.
        let told = rotate(&cluster, "operator", &["--until", until]).expect(0).json();
        assert_eq!(told["stage"], until);
        let told = rotate(&cluster, "operator", &["--until", "learned"]).expect(0).json();
        assert_eq!(told["stage"], until, "it goes no farther than it was to go");
        let busy = rotate(&cluster, "host", &[]).expect(78);
        assert!(busy.output().contains("keys rollback"), "{}", busy.output());
        // Certificates of both CAs are accepted.
        login_with(&cluster, "people/operator", "people/alice").expect(0);
        let back = cluster.keys(&["rollback", "-o", "json"]).expect(0).json();
        assert_eq!(back["stage"], "settled");
        let now = fs::read_to_string(keys.join("operator-authority.pub")).expect("it is there");
        assert_eq!(now, line, "after {until}");
        assert!(!keys.join("operator-authority.new").exists());
        login_with(&cluster, "people/operator", "people/alice").expect(0);
        cluster.ctl(&["plan"]).expect(0);
    }
    let copy = keys.join("people/alice-cert.pub");
    let older = fs::read(&copy).expect("it is there");
    rotate(&cluster, "operator", &["--until", "switched"]).expect(0);
    let told = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(told["stage"], "settled");
    login_with(&cluster, "people/operator", "people/alice").expect(0);
    fs::write(&copy, older).expect("it is writable");
    login_with(&cluster, "people/operator", "people/alice").expect(255);
}

#[test]
fn a_node_that_is_down_loads_the_new_ca_when_it_starts() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.kill("node3");
    let told = rotate(&cluster, "peer", &[]).expect(0).json();
    assert_eq!(told["nodes"][2]["reached"], "at_its_start", "{told}");
    cluster.ssh("node1", "paxos put k v").expect(0);
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    assert_eq!(cluster.ssh("node3", "paxos get k").expect(0).stdout(), "v\n");
}

/// Counts the current, next and retiring peer CAs in the controller's trust bundle.
fn stages(cluster: &Cluster) -> [usize; 3] {
    let text = fs::read_to_string(cluster.path("keys/bundle")).expect("it is there");
    ["current", "next", "retiring"]
        .map(|stage| text.matches(&format!("authority peer {stage} ")).count())
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn undoing_a_rotation_disconnects_one_node_at_a_time() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    rotate(&cluster, "peer", &["--until", "switched"]).expect(0);
    // After the restart, every connection uses a certificate from the new CA.
    cluster.ctl(&["restart"]).expect(0);
    while_somebody_writes(&cluster, || {
        let told = cluster.keys(&["rollback"]).expect(0).output();
        for node in NODES {
            let step = format!("{node}: stop trusting the unused peer CA");
            assert!(told.contains(&step), "{told}");
        }
    });
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn without_a_quorum_the_old_ca_is_not_dropped() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let killed = ["node2", "node3"];
    killed.iter().for_each(|node| cluster.kill(node));
    let stopped = rotate(&cluster, "peer", &[]).expect(69).json();
    let message = stopped["error"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("the old CA stays trusted"), "{message}");
    assert_eq!(stages(&cluster), [1, 0, 1], "the way back is open");
    cluster.deploy().expect(0);
    let told = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(told["stage"], "settled", "{told}");
    cluster.wait_healthy();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn no_node_drops_the_old_ca_once_one_node_failed_to() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    rotate(&cluster, "peer", &["--until", "switched"]).expect(0);
    let leader = cluster.leader();
    let first = NODES.into_iter().find(|node| *node != leader).expect("one leads");
    // A node rejects its whole keys directory if other users can read its private key.
    let key = cluster.directory(first).join("keys/node_key");
    let mode = |mode| fs::set_permissions(&key, fs::Permissions::from_mode(mode));
    mode(0o644).expect("it is ours");
    let stopped = cluster.keys(&["resume"]).expect(1);
    assert!(stopped.output().contains(first), "{}", stopped.output());
    let epoch = |node: &str| cluster.status(node).expect("it answers")["bundle"]["epoch"].clone();
    assert_eq!(NODES.map(epoch), [3, 3, 3], "all believe both still");
    mode(0o600).expect("it is ours");
    let told = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(told["stage"], "settled", "{told}");
    cluster.wait_healthy();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn an_unwritable_host_stops_a_rotation_and_catches_up_later() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let bundle = cluster.directory("node3").join("keys/bundle");
    let aside = bundle.with_extension("aside");
    fs::rename(&bundle, &aside).expect("it is there");
    fs::create_dir_all(bundle.join("in-the-way")).expect("it is writable");
    let stopped = rotate(&cluster, "peer", &[]).expect(1).json();
    let message = stopped["error"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("node3") && !message.contains("node2"), "{message}");
    assert_eq!(stages(&cluster), [1, 1, 0], "nobody signs otherwise yet");
    cluster.ssh("node2", "paxos put k before").expect(0);
    cluster.keys(&["resume"]).expect(1);

    let told = cluster.keys(&["resume", "--force", "node3", "-o", "json"]).expect(0).json();
    assert_eq!(
        (&told["stage"], &told["nodes"][2]["reached"]),
        (&"settled".into(), &"left_out".into())
    );
    cluster.ssh("node1", "paxos put k without").expect(0);
    let status = cluster.status("node3").expect("it lets the operator in");
    let epoch = status["bundle"]["epoch"].as_u64();
    assert!(epoch.is_some_and(|epoch| epoch > 1), "the log told it what its host would not take");

    fs::remove_dir_all(&bundle).expect("it is ours");
    fs::rename(&aside, &bundle).expect("it is there");
    let told = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(told["nodes"][2]["reached"], "active", "{told}");
    cluster.wait_healthy();
    assert_eq!(cluster.ssh("node3", "paxos get k").expect(0).stdout(), "without\n");
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn the_key_of_each_node_is_replaced_and_no_write_fails() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let there = |node: &str, name: &str| cluster.directory(node).join("keys").join(name);
    let read = |node: &str, name: &str| fs::read_to_string(there(node, name)).expect("it is there");
    let old = NODES.map(|node| read(node, "node_key.pub"));
    for node in NODES {
        let copy = cluster.path(&format!("{node}-cert.pub"));
        fs::copy(there(node, "peer-cert.pub"), copy).expect("it is there");
    }
    let writes = while_somebody_writes(&cluster, || {
        for node in NODES {
            let told = cluster.keys(&["rotate", "--node", node, "-o", "json"]).expect(0).json();
            assert_eq!(told["node"], node, "{told}");
            for at in 0..NODES.len() {
                assert_eq!(told["nodes"][at]["reached"], "active", "{told}");
            }
        }
    });
    println!("{writes} writes while the keys of three nodes were replaced");
    assert_eq!(pids(&cluster), before, "nobody was restarted");
    for (node, old) in NODES.into_iter().zip(old) {
        assert_ne!(read(node, "node_key.pub"), old);
        for gone in ["node_key.new", "node_key.new.pub"] {
            assert!(!there(node, gone).exists(), "{node} {gone}");
        }
        let here = cluster.path("keys/nodes").join(node);
        let mut names: Vec<_> = fs::read_dir(here).expect("it is there").flatten().collect();
        names.sort_by_key(fs::DirEntry::file_name);
        let names: Vec<_> = names.iter().map(fs::DirEntry::file_name).collect();
        let public = ["directory", "host-cert.pub", "host.yaml", "node_key.pub", "peer-cert.pub"];
        assert_eq!(names, public, "no private half");
        let copy = cluster.path(&format!("{node}-cert.pub")).display().to_string();
        let why = cluster.keys(&["diagnose", &copy]).expect(3).stdout();
        assert!(why.contains("revoked"), "{why}");
    }
    let last = cluster.ssh("node3", "paxos get /writes").expect(0).stdout();
    assert_eq!(last, format!("{writes}\n"), "the last write is there");
    cluster.ctl(&["plan"]).expect(0);
    // The node must be able to restart with its new key.
    cluster.kill("node1");
    cluster.deploy().expect(0);
    cluster.wait_healthy();
}

#[test]
fn a_node_that_is_down_or_revoked_comes_back_with_another_key() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.kill("node3");
    let told = cluster.keys(&["rotate", "--node", "node3", "-o", "json"]).expect(0).json();
    assert_eq!(told["nodes"][2]["reached"], "at_its_start", "{told}");
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    let serial = |node: &str| {
        let status = cluster.status(node).expect("it answers");
        status["certificates"]["peer"]["serial"].clone()
    };
    let before = serial("node2");
    cluster.keys(&["revoke", "node2"]).expect(0);
    let plan = cluster.ctl(&["plan"]).output();
    assert!(plan.contains("keys rotate ") && plan.contains(" --node node2"), "{plan}");
    cluster.keys(&["rotate", "--node", "node2"]).expect(0);
    cluster.wait_healthy();
    assert_ne!(serial("node2"), before);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn rotate_needs_to_be_told_which_key() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let flags = ["--ca", "--node", "--hosts", "--peers", "--operators"];
    let nothing = cluster.keys(&["rotate"]).expect(64).output();
    assert!(flags.iter().all(|flag| nothing.contains(flag)), "{nothing}");
    cluster.keys(&["rotate", "--hosts", "--peers"]).expect(64);
    cluster.keys(&["rotate", "--hosts", "--until", "learned"]).expect(64);
    cluster.keys(&["rotate", "--node", "nobody"]).expect(3);
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    let serials = || {
        let listed = cluster.keys(&["list", "-o", "json"]).expect(0).json();
        let all = listed["issued"].as_array().expect("a list").clone();
        ["host", "peer", "operator"]
            .map(|role| all.iter().filter(|one| one["role"] == role).count())
    };
    assert_eq!(serials(), [3, 3, 2]);
    let before = pids(&cluster);
    for (flag, want) in [("--hosts", [6, 3, 2]), ("--peers", [6, 6, 2]), ("--operators", [6, 6, 4])]
    {
        let told = cluster.keys(&["rotate", flag, "-o", "json"]).expect(0).json();
        assert_eq!((serials(), &told["nodes"][0]["reached"]), (want, &"active".into()), "{told}");
    }
    assert_eq!(pids(&cluster), before, "nobody was restarted");
    login_with(&cluster, "people/operator", "people/alice").expect(0);
    let epoch = cluster.status("node1").expect("it answers")["bundle"]["epoch"].clone();
    assert_eq!(epoch, 1, "the CAs are the same");
    rotate(&cluster, "host", &["--until", "learned"]).expect(0);
    let busy = cluster.keys(&["rotate", "--node", "node1"]).expect(78).output();
    assert!(busy.contains("keys resume"), "{busy}");
    cluster.keys(&["resume"]).expect(0);
    cluster.ctl(&["plan"]).expect(0);
}

/// Activates a bundle that makes nodes reject all certificates of the CA whose key is in `file`.
/// `paxos-ctl` keeps signing with that CA.
fn refuse_ca(cluster: &Cluster, file: &str) {
    let keys = cluster.path("keys");
    let root = load_private_key(&keys.join("root")).expect("it is there");
    let text = |name: &str| fs::read_to_string(keys.join(name)).expect("it is there");
    let bundle = Bundle::verify(&text("bundle"), root.public_key());
    let mut bundle = bundle.expect("it is the cluster's");
    let ca = load_private_key(&keys.join(file)).expect("it is there");
    bundle.revocations.push(Revocation::Fingerprint(certify::print(ca.public_key())));
    bundle.epoch += 1;
    let signed = bundle.sign(&root).expect("a bundle");
    fs::write(keys.join("bundle"), &signed).expect("it is writable");
    for node in NODES {
        fs::write(cluster.directory(node).join("keys/bundle"), &signed).unwrap();
        cluster.signal(node, Signal::HUP);
        poll_until("the bundle is active", || {
            (cluster.status(node)?["bundle"]["epoch"] == bundle.epoch).then_some(())
        });
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn certificates_that_peers_refuse_stop_a_rotation_while_it_can_be_undone() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    rotate(&cluster, "peer", &["--until", "learned"]).expect(0);
    refuse_ca(&cluster, "peer-authority.new");
    let stopped = rotate(&cluster, "peer", &[]).expect(1).json();
    let message = stopped["error"]["message"].as_str().unwrap_or_default();
    assert!(
        message.contains("rejects the login of") && message.contains("the old CA stays trusted")
    );
    assert_eq!(stages(&cluster), [1, 0, 1], "the way back is open");
    cluster.ssh("node2", "paxos put k v").expect(0);
    let result = cluster.keys(&["rollback", "-o", "json"]).expect(0).json();
    assert_eq!(result["stage"], "settled");
    cluster.ctl(&["plan"]).expect(0);
    // With a wrong port in the inventory, the test login after a change of key fails.
    let inventory = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    let ports = inventory.split("paxos_port: ").nth(2).expect("node2 has a port");
    let port: String = ports.chars().take_while(char::is_ascii_digit).collect();
    cluster.edit_inventory(|text| text.replace(&port, &free_port().to_string()));
    let key = cluster.directory("node2").join("keys/node_key");
    let before = fs::read(&key).expect("it is there");
    let stopped = cluster.keys(&["rotate", "--node", "node2"]).expect(1).output();
    assert!(stopped.contains("its old key was not revoked"), "{stopped}");
    assert_eq!(fs::read(&key).expect("it is there"), before, "nor gone");
    cluster.edit_inventory(|_| inventory);
    cluster.keys(&["resume"]).expect(0);
    assert_ne!(fs::read(&key).expect("it is there"), before);
    cluster.wait_healthy();
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn a_replaced_root_key_is_no_longer_trusted() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let keys = cluster.path("keys");
    let read = |name: &str| fs::read_to_string(keys.join(name)).expect("it is there");
    let old = read("root.pub");
    for until in ["learned", "switched"] {
        rotate(&cluster, "root", &["--until", until]).expect(0);
        let back = cluster.keys(&["rollback", "-o", "json"]).expect(0).json();
        assert_eq!((&back["stage"], read("root.pub") == old), (&"settled".into(), true));
    }
    // Save a copy of the keys directory from before the rotation.
    let (old_root, old_bundle) = (load_private_key(&keys.join("root")), read("bundle"));
    let old_root = old_root.expect("it is there");
    let old_copy = cluster.path("keys-old");
    run(Command::new("cp").arg("-a").arg(&keys).arg(&old_copy), b"").expect(0);
    cluster.kill("node3");
    let told = rotate(&cluster, "root", &[]).expect(0).json();
    assert_eq!((&told["stage"], &told["authority"]), (&"settled".into(), &"root".into()));
    assert_eq!(told["nodes"][2]["reached"], "at_its_start", "{told}");
    assert_ne!(read("root.pub"), old);
    for gone in ["root.new", "root.new.pub"] {
        assert!(!keys.join(gone).exists(), "{gone}");
    }
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    assert_eq!(pids(&cluster)[..2], before[..2], "nobody was restarted");
    cluster.ctl(&["plan"]).expect(0);
    // `paxos-ctl` detects the outdated copy by its root key, before it signs or installs anything.
    let with_old_copy = |words: &[&str]| {
        let mut command = Command::new(paxos_ctl());
        command.env("XDG_STATE_HOME", cluster.path("state")).args(words);
        command.arg("-i").arg(cluster.path("inventory.yaml")).arg("--keys-dir").arg(&old_copy);
        run(&mut command, b"").expect(78).output()
    };
    let there = || fs::read(cluster.directory("node2").join("keys/bundle")).expect("it is there");
    let before_it = (there(), fs::read(old_copy.join("bundle")).expect("it is there"));
    for words in [&["keys", "revoke", "operator"][..], &["deploy", "--yes"]] {
        let refused = with_old_copy(words);
        assert!(refused.contains("unknown root key"), "{words:?}: {refused}");
    }
    let after_it = (there(), fs::read(old_copy.join("bundle")).expect("it is there"));
    assert_eq!(after_it, before_it);
    // The new root key can sign a revocation.
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    cluster.keys(&["revoke", "alice"]).expect(0);
    login_with(&cluster, "people/operator", "people/alice").expect(255);
    // A holder of the old root key installs a bundle that would undo the rotation.
    let mut forged = Bundle::verify(&old_bundle, old_root.public_key()).expect("it was believed");
    forged.epoch += 100;
    let there = cluster.directory("node1").join("keys");
    fs::write(there.join("root.pub"), &old).expect("it is writable");
    let forged = forged.sign(&old_root).expect("a bundle");
    fs::write(there.join("bundle"), forged).expect("it is writable");
    let epoch = read("bundle").lines().find_map(|line| {
        line.strip_prefix("epoch ").map(|epoch| epoch.parse::<u64>().expect("a number"))
    });
    let goes_by = || {
        let status = poll_until("node1 answers", || cluster.status("node1"));
        let problem = status["bundle"]["problem"].as_str().unwrap_or_default().to_owned();
        (status["bundle"]["epoch"].as_u64(), problem)
    };
    cluster.kill("node1");
    cluster.start_node("node1");
    let (active, problem) = goes_by();
    assert_eq!(active, epoch);
    assert!(problem.contains("a root key that was replaced"), "{problem}");
    cluster.keys(&["resume"]).expect(0);
    assert_eq!(goes_by(), (epoch, String::new()));
}

#[test]
fn a_node_on_an_unwritable_host_gets_a_revocation_through_the_log() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    let config = fs::read_to_string(cluster.ssh_config()).expect("it was written");
    let people = |name: &str| cluster.path("keys/people").join(name).display().to_string();
    let alices = cluster.path("ssh_config.alice");
    fs::write(&alices, config.replace(&people("operator"), &people("alice"))).expect("writable");
    let alice = || run(cluster.ssh_with(&alices).args(["node3", "paxos", "health"]), b"");
    alice().expect(0);
    let bundle = cluster.directory("node3").join("keys/bundle");
    let aside = bundle.with_extension("aside");
    fs::rename(&bundle, &aside).expect("it is there");
    fs::create_dir_all(bundle.join("in-the-way")).expect("it is writable");
    let told = cluster.keys(&["revoke", "alice"]).expect(1).output();
    assert!(told.contains("node3"), "it is named all the same: {told}");
    let status = poll_until("node3 goes by the bundle of the log", || {
        cluster.status("node3").filter(|status| status["bundle"]["epoch"] == 2)
    });
    assert_eq!(status["bundle"]["in_log"], 2);
    alice().expect(255);
    let shown = cluster.ssh("node3", "paxos trust").expect(0).stdout();
    assert_eq!(shown, fs::read_to_string(cluster.path("keys/bundle")).expect("it is there"));
    fs::remove_dir_all(&bundle).expect("it is ours");
    fs::rename(&aside, &bundle).expect("it is there");
    // The bundle in the directory is older than the active one, which the node has stored.
    cluster.kill("node3");
    cluster.start_node("node3");
    let status = poll_until("node3 answers", || cluster.status("node3"));
    assert_eq!(status["bundle"]["epoch"], 2);
    alice().expect(255);
    cluster.keys(&["resume"]).expect(0);
    cluster.wait_healthy();
}
