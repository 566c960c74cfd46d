//! Tests CA keys that are protected by a passphrase or held in an `ssh-agent`.

use paxos_ssh::controller::keys::ClusterKeys;
use paxos_ssh::transport::pki::bundle::CaRole;
use paxos_ssh::transport::pki::certify::{load_key_file, print};
use rustix::termios::LocalModes;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::terminal::TerminalProcess;
use support::{ChildGuard, poll_until, run};

const PASSPHRASE: &str = "correct horse";

/// The keys of a cluster whose one node is not installed yet.
struct Scene {
    folder: tempfile::TempDir,
    keys: PathBuf,
}

impl Scene {
    fn new() -> Scene {
        let folder = tempfile::tempdir().unwrap();
        let keys = folder.path().join("keys");
        let text = "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  hosts:\n    \
                    n1: {paxos_id: 1, paxos_port: 1}\n";
        fs::write(folder.path().join("i.yaml"), text).unwrap();
        Scene { folder, keys }
    }

    fn made() -> Scene {
        let scene = Scene::new();
        scene.ctl(&["init"], &[], 0);
        scene
    }

    /// Builds a `paxos-ctl keys` command under `setsid`, whose flags decide whether it has a
    /// terminal.
    fn command(&self, setsid: &[&str], words: &[&str], environment: &[(&str, &Path)]) -> Command {
        let mut command = Command::new("setsid");
        // The command would inherit ignored signals if the tests run in the background of a script.
        command.args(setsid).args(["env", "--default-signal=HUP,INT,QUIT,TERM"]);
        command.arg(env!("CARGO_BIN_EXE_paxos-ctl")).arg("keys").args(words);
        command.arg("-i").arg(self.folder.path().join("i.yaml")).arg("--keys-dir").arg(&self.keys);
        command.env("XDG_STATE_HOME", self.folder.path());
        for name in ["SSH_AUTH_SOCK", "SSH_ASKPASS", "SSH_ASKPASS_REQUIRE", "DISPLAY"] {
            command.env_remove(name);
        }
        command.envs(environment.iter().copied());
        command
    }

    /// Runs `paxos-ctl keys` without a terminal, checks the exit code, and returns the output.
    #[track_caller]
    fn ctl(&self, words: &[&str], environment: &[(&str, &Path)], code: i32) -> String {
        run(&mut self.command(&["--wait"], words, environment), b"").expect(code).output()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.keys.join(name)
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn epoch(&self) -> u64 {
        ClusterKeys::open_existing(&self.keys, "c").unwrap().trust_bundle().epoch
    }

    /// Returns whether `ssh-keygen` can decrypt a key with this passphrase.
    fn opens(&self, name: &str, passphrase: &str) -> bool {
        let mut command = Command::new("ssh-keygen");
        command.args(["-y", "-P", passphrase, "-f"]).arg(self.path(name));
        run(&mut command, b"").status.success()
    }

    /// Adds a passphrase to a key, using `ssh-keygen`.
    fn protect(&self, name: &str) {
        let mut command = Command::new("ssh-keygen");
        command.args(["-q", "-p", "-P", "", "-N", PASSPHRASE, "-f"]).arg(self.path(name));
        run(&mut command, b"").expect(0);
        assert!(!self.opens(name, ""));
    }

    /// Writes an askpass script that logs each prompt and prints `answer`.
    fn askpass(&self, answer: &str) -> PathBuf {
        let path = self.folder.path().join("askpass");
        let asked = self.folder.path().join("asked");
        let text = format!("#!/bin/sh\necho \"$1\" >> '{}'\necho '{answer}'\n", asked.display());
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        path
    }

    /// Returns the prompts that the askpass script has logged since the last call.
    fn asked(&self) -> Vec<String> {
        let path = self.folder.path().join("asked");
        let text = fs::read_to_string(&path).unwrap_or_default();
        let _none_was_asked = fs::remove_file(&path);
        text.lines().map(str::to_owned).collect()
    }
}

/// An `ssh-agent` that is killed when this value is dropped.
struct Agent {
    _child: ChildGuard,
    socket: PathBuf,
}

impl Agent {
    fn start(folder: &Path) -> Agent {
        let socket = folder.join("agent");
        let mut command = Command::new("ssh-agent");
        command.arg("-D").arg("-a").arg(&socket).stdout(std::process::Stdio::null());
        command.env("SSH_ASKPASS", "/bin/false").env("SSH_ASKPASS_REQUIRE", "force");
        let agent = Agent { _child: ChildGuard(command.spawn().unwrap()), socket };
        poll_until("the agent listens", || UnixStream::connect(&agent.socket).ok());
        agent
    }

    fn add(&self, words: &[&str], key: &Path) {
        let mut command = Command::new("ssh-add");
        command.args(words).arg(key).env("SSH_AUTH_SOCK", &self.socket);
        run(&mut command, b"").expect(0);
    }
}

#[test]
fn the_root_key_may_live_in_an_agent() {
    let scene = Scene::made();
    let agent = Agent::start(scene.folder.path());
    let with = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    for name in ["alice", "bob"] {
        scene.ctl(&["issue", name, "--role", "read"], &[], 0);
    }
    let root = scene.path("root");
    agent.add(&[], &root);
    fs::remove_file(&root).unwrap();
    let said = scene.ctl(&["revoke", "alice"], &[], 78);
    assert!(said.contains("was not found in") && said.contains("ssh-add"), "{said}");
    assert_eq!(scene.epoch(), 1);
    let said = scene.ctl(&["revoke", "alice"], &with, 0);
    assert!(said.contains("n1: not installed yet"), "{said}");
    assert_eq!(scene.epoch(), 2);
    // Rotate the root key. The old key in the agent signs the new key, which is written to a file.
    scene.ctl(&["rotate", "--authority", "root"], &with, 0);
    assert_eq!(scene.epoch(), 5);
    fs::remove_file(&root).unwrap();
    let said = scene.ctl(&["revoke", "bob"], &with, 78);
    assert!(said.contains("does not hold it"), "{said}");
    assert_eq!(scene.epoch(), 5);
}

#[test]
fn the_other_cas_may_live_in_an_agent() {
    let scene = Scene::made();
    let agent = Agent::start(scene.folder.path());
    let with = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let ca = scene.path("operator-authority");
    agent.add(&[], &ca);
    fs::remove_file(&ca).unwrap();
    let issue = ["issue", "alice", "--role", "read"];
    let said = scene.ctl(&issue, &[], 78);
    assert!(said.contains("the operator key") && said.contains("ssh-add"), "{said}");
    assert!(!scene.path("issued").exists(), "no certificate was issued");
    scene.ctl(&issue, &with, 0);
    let keys = ClusterKeys::open_existing(&scene.keys, "c").unwrap();
    let signer = keys.trust_bundle().ca_keys(CaRole::Operator).next().unwrap().clone();
    let (_, certificate) = keys.person("alice").unwrap();
    assert_eq!(certificate.signature_key(), signer.key_data());
    certificate.verify_signature().unwrap();
    agent.add(&["-d"], &scene.path("operator-authority.pub"));
    let said = scene.ctl(&issue, &with, 78);
    assert!(said.contains("does not hold it"), "{said}");
}

#[test]
fn an_agent_may_hold_unusual_keys_and_decline_to_sign() {
    let scene = Scene::made();
    let agent = Agent::start(scene.folder.path());
    let with = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let odd = scene.folder.path().join("odd");
    let mut make = Command::new("ssh-keygen");
    make.args(["-q", "-t", "ed25519", "-N", "", "-C"]).arg(OsStr::from_bytes(b"caf\xe9"));
    run(make.arg("-f").arg(&odd), b"").expect(0);
    agent.add(&[], &odd);
    // The agent requires confirmation for each use, and its askpass program declines.
    let ca = scene.path("operator-authority");
    agent.add(&["-c"], &ca);
    fs::remove_file(&ca).unwrap();
    let said = scene.ctl(&["issue", "alice", "--role", "read"], &with, 77);
    assert!(said.contains("the request was declined") && said.contains("ssh-add -l"), "{said}");
    assert!(!scene.path("people/alice-cert.pub").exists());
}

#[test]
fn a_rotation_goes_on_with_the_old_ca_in_an_agent() {
    let scene = Scene::made();
    let agent = Agent::start(scene.folder.path());
    let with = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let ca = scene.path("host-authority");
    agent.add(&[], &ca);
    fs::remove_file(&ca).unwrap();
    let rotate = ["rotate", "--authority", "host"];
    scene.ctl(&["rotate", "--authority", "host", "--until", "switched"], &with, 0);
    // Try to roll back to a CA whose key is unavailable.
    let before = scene.epoch();
    let said = scene.ctl(&["rollback"], &[], 78);
    assert!(said.contains("the host key"), "{said}");
    assert_eq!(scene.epoch(), before);
    scene.ctl(&rotate, &[], 0);
    assert!(scene.opens("host-authority", ""), "the new one lies in a file");
}

#[test]
fn a_ca_may_have_a_passphrase() {
    let scene = Scene::made();
    scene.protect("operator-authority");
    let issue = ["issue", "alice", "--role", "read"];
    let said = scene.ctl(&issue, &[], 78);
    assert!(said.contains("has a passphrase") && said.contains("ssh-add"), "{said}");
    let forced = |program: &Path| {
        let program = program.to_owned();
        move |scene: &Scene, words: &[&str], code: i32| {
            let environment =
                [("SSH_ASKPASS", program.as_path()), ("SSH_ASKPASS_REQUIRE", "force".as_ref())];
            scene.ctl(words, &environment, code)
        }
    };
    let said = forced(&scene.askpass("wrong"))(&scene, &issue, 78);
    assert!(said.contains("3 incorrect passphrase attempts"), "{said}");
    let asked = scene.asked();
    assert_eq!(asked.len(), 3, "{asked:?}");
    assert!(
        asked[0].contains("operator-authority") && asked[1].contains("Wrong passphrase"),
        "{asked:?}"
    );
    assert!(!scene.path("issued").exists(), "no certificate was issued");
    let ctl = forced(&scene.askpass(PASSPHRASE));
    ctl(&scene, &issue, 0);
    ctl(&scene, &["issue", "bob", "--role", "read"], 0);
    scene.asked();

    // Each command prompts only once, and a new CA key gets the old key's passphrase.
    ctl(&scene, &["rotate", "--operators"], 0);
    assert_eq!(scene.asked().len(), 1);
    let old = print(load_key_file(&scene.path("operator-authority")).unwrap().public_key());
    ctl(&scene, &["rotate", "--authority", "operator"], 0);
    assert_eq!(scene.asked().len(), 1, "it is that of the new one as well");
    let new = print(load_key_file(&scene.path("operator-authority")).unwrap().public_key());
    assert_ne!(old, new);
    assert!(scene.opens("operator-authority", PASSPHRASE));
    assert!(!scene.opens("operator-authority", ""));

    // There is no prompt for a key that an agent holds.
    let agent = Agent::start(scene.folder.path());
    let mut add = Command::new("ssh-add");
    add.arg(scene.path("operator-authority")).env("SSH_AUTH_SOCK", &agent.socket);
    add.env("SSH_ASKPASS", scene.askpass(PASSPHRASE)).env("SSH_ASKPASS_REQUIRE", "force");
    run(&mut add, b"").expect(0);
    scene.asked();
    scene.ctl(&issue, &[("SSH_AUTH_SOCK", &agent.socket)], 0);
}

#[test]
fn a_key_with_a_passphrase_is_not_replaced_by_one_without() {
    let scene = Scene::made();
    // A key that got its passphrase after its successor was created.
    scene.ctl(&["rotate", "--authority", "host", "--until", "learned"], &[], 0);
    scene.protect("host-authority");
    let rotate = ["rotate", "--authority", "host"];
    let said = scene.ctl(&rotate, &[], 78);
    assert!(said.contains("SSH_ASKPASS"), "{said}");
    let askpass = scene.askpass(PASSPHRASE);
    let forced = [("SSH_ASKPASS", askpass.as_path()), ("SSH_ASKPASS_REQUIRE", "force".as_ref())];
    scene.ctl(&rotate, &forced, 0);
    assert!(scene.opens("host-authority", PASSPHRASE) && !scene.opens("host-authority", ""));
}

#[test]
fn a_command_that_cannot_sign_changes_nothing() {
    let scene = Scene::made();
    scene.ctl(&["issue", "alice", "--role", "read"], &[], 0);
    scene.protect("root");
    for role in ["root", "operator"] {
        let said = scene.ctl(&["rotate", "--authority", role], &[], 78);
        assert!(said.contains("root has a passphrase"), "{said}");
        assert!(!scene.path("root.new").exists() && !scene.path("operator-authority.new").exists());
    }
    scene.ctl(&["revoke", "alice"], &[], 78);
    assert!(!scene.path("revoked").exists(), "nothing is noted as revoked that is not");
    assert_eq!(scene.epoch(), 1);
}

#[test]
fn a_missing_key_does_not_prevent_prompts_for_the_others() {
    let scene = Scene::made();
    scene.protect("root");
    // As if the replacement of the node's key had been cut short.
    fs::create_dir(scene.path("nodes/n1")).unwrap();
    fs::write(scene.path("nodes/n1/replaced.pub"), scene.text("host-authority.pub")).unwrap();
    fs::rename(scene.path("host-authority"), scene.folder.path().join("aside")).unwrap();
    let askpass = scene.askpass(PASSPHRASE);
    let forced = [("SSH_ASKPASS", askpass.as_path()), ("SSH_ASKPASS_REQUIRE", "force".as_ref())];
    let said = scene.ctl(&["resume"], &forced, 3);
    assert!(said.contains("has no key to replace"), "{said}");
    let asked = scene.asked();
    assert!(asked.len() == 1 && asked[0].contains("root"), "{asked:?}");
}

#[test]
fn a_new_ca_that_was_moved_to_an_agent_leaves_no_other_under_its_name() {
    let scene = Scene::made();
    let agent = Agent::start(scene.folder.path());
    let with = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    scene.ctl(&["rotate", "--authority", "host", "--until", "switched"], &[], 0);
    let new = scene.path("host-authority.new");
    agent.add(&[], &new);
    fs::remove_file(&new).unwrap();
    let public = scene.text("host-authority.new.pub");
    scene.ctl(&["resume"], &with, 0);
    assert_eq!(scene.text("host-authority.pub"), public);
    assert!(!scene.path("host-authority").exists(), "it is the one of before");
}

#[test]
fn a_passphrase_is_typed_on_a_terminal_that_does_not_show_it() {
    let scene = Scene::made();
    scene.protect("operator-authority");
    let typed = |words: &[&str], keys: &[&[u8]]| {
        let mut shown = TerminalProcess::start(scene.command(&["--ctty"], words, &[]));
        for keys in keys {
            shown.until_shown("Passphrase of ");
            shown.until_mode(LocalModes::ECHO, false);
            shown.press(keys);
        }
        shown.until_mode(LocalModes::ECHO, true);
        shown.finish()
    };
    let line = format!("{PASSPHRASE}\n");
    let issue = ["issue", "alice", "--role", "read"];
    let (code, screen, said) = typed(&issue, &[line.as_bytes()]);
    assert_eq!(code, Some(0), "{screen}{said}");
    assert!(screen.contains("issued alice@c/") && !screen.contains(PASSPHRASE), "{screen:?}");
    // Ctrl-C exits the command and restores the terminal's echo.
    let (code, screen, said) = typed(&issue, &[b"half\x03"]);
    assert_eq!(code, Some(130), "{screen}{said}");
    scene.protect("root");
    let (code, screen, said) = typed(&["revoke", "alice"], &[b"\x03"]);
    assert_eq!(code, Some(130), "{screen}{said}");
    assert_eq!(scene.epoch(), 1);
}

/// A scheduled renewal has no terminal, but may have an askpass program.
#[test]
fn a_renewal_gets_a_passphrase_from_a_program() {
    let scene = Scene::made();
    scene.ctl(&["issue", "app", "--role", "read", "--valid", "60s"], &[], 0);
    scene.protect("operator-authority");
    let askpass = scene.askpass(PASSPHRASE);
    let forced = [("SSH_ASKPASS", askpass.as_path()), ("SSH_ASKPASS_REQUIRE", "force".as_ref())];
    let said = scene.ctl(&["renew", "--person", "app", "--yes"], &forced, 0);
    assert!(said.contains("renewed the certificates of app"), "{said}");
}

#[test]
fn cas_that_an_operator_made_are_imported() {
    let scene = Scene::new();
    fs::create_dir(&scene.keys).unwrap();
    fs::set_permissions(&scene.keys, fs::Permissions::from_mode(0o700)).unwrap();
    let make = |name: &str, kind: &str, passphrase: &str| {
        let mut command = Command::new("ssh-keygen");
        command.args(["-q", "-t", kind, "-N", passphrase, "-f"]).arg(scene.path(name));
        run(&mut command, b"").expect(0);
    };
    make("root", "ed25519", PASSPHRASE);
    make("peer-authority", "ed25519", "");
    let agent = Agent::start(scene.folder.path());
    agent.add(&[], &scene.path("peer-authority"));
    fs::remove_file(scene.path("peer-authority")).unwrap();
    let askpass = scene.askpass(PASSPHRASE);
    let asking = ("SSH_ASKPASS", askpass.as_path());
    let forced = ("SSH_ASKPASS_REQUIRE", Path::new("force"));
    let said = scene.ctl(&["init"], &[asking, forced], 78);
    assert!(said.contains("the peer key"), "{said}");
    assert!(!scene.path("bundle").exists(), "nothing is told of what cannot sign");
    let public = scene.text("peer-authority.pub");
    scene.ctl(&["init"], &[asking, forced, ("SSH_AUTH_SOCK", &agent.socket)], 0);
    assert_eq!(scene.epoch(), 1);
    assert!(scene.text("bundle").contains(public.split(' ').nth(1).unwrap()));
    assert!(scene.opens("root", PASSPHRASE) && !scene.path("peer-authority").exists());
}

#[test]
fn invalid_cas_are_not_imported() {
    let scene = Scene::new();
    fs::create_dir(&scene.keys).unwrap();
    let init = |reason: &str| {
        let said = scene.ctl(&["init"], &[], 78);
        assert!(said.contains(reason), "{said}");
        assert!(!scene.path("bundle").exists());
    };
    let make = |kind: &str| {
        let _not_there =
            (fs::remove_file(scene.path("root")), fs::remove_file(scene.path("root.pub")));
        let mut command = Command::new("ssh-keygen");
        command.args(["-q", "-t", kind, "-N", "", "-f"]).arg(scene.path("root"));
        run(&mut command, b"").expect(0);
    };
    make("ecdsa");
    init("ed25519");
    make("ed25519");
    fs::copy(scene.path("root"), scene.path("host-authority")).unwrap();
    init("it is also the root key");
    fs::remove_file(scene.path("host-authority")).unwrap();
    fs::remove_file(scene.path("host-authority.pub")).unwrap();
    let public = scene.text("root.pub");
    make("ed25519");
    fs::write(scene.path("root.pub"), public).unwrap();
    init("it is not the public key of");
    for name in ["root", "root.pub"] {
        fs::remove_file(scene.path(name)).unwrap();
    }
    std::os::unix::fs::symlink("/nowhere/root", scene.path("root")).unwrap();
    init("a broken symbolic link");
}

#[test]
fn a_revocation_is_not_recorded_if_the_agent_declines_to_sign() {
    let scene = Scene::made();
    let agent = Agent::start(scene.folder.path());
    scene.ctl(&["issue", "alice", "--role", "read"], &[], 0);
    let root = scene.path("root");
    agent.add(&["-c"], &root);
    fs::remove_file(&root).unwrap();
    let with = [("SSH_AUTH_SOCK", agent.socket.as_path())];
    let said = scene.ctl(&["revoke", "alice"], &with, 77);
    assert!(said.contains("the request was declined"), "{said}");
    assert!(!scene.path("revoked").exists() && scene.epoch() == 1);
}

#[test]
fn the_output_of_a_failed_passphrase_program_is_ignored() {
    let scene = Scene::made();
    scene.protect("operator-authority");
    let program = scene.askpass(PASSPHRASE);
    let text = fs::read_to_string(&program).unwrap();
    fs::write(&program, format!("{text}exit 1\n")).unwrap();
    let forced = [("SSH_ASKPASS", program.as_path()), ("SSH_ASKPASS_REQUIRE", "force".as_ref())];
    let said = scene.ctl(&["issue", "alice", "--role", "read"], &forced, 78);
    assert!(said.contains("exit status: 1"), "{said}");
    assert_eq!(scene.asked().len(), 1);
}

/// A terminal that prompts for the passphrase of the operator CA.
fn asked(scene: &Scene) -> (TerminalProcess, String) {
    let words = ["issue", "alice", "--role", "read"];
    let shown = TerminalProcess::start(scene.command(&["--ctty"], &words, &[]));
    shown.until_shown("Passphrase of ");
    shown.until_mode(LocalModes::ECHO, false);
    let is_it = |pid: &String| {
        let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let words = String::from_utf8_lossy(&words);
        words.contains("\0issue\0") && words.contains(scene.keys.to_str().unwrap())
    };
    let all = fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().file_name());
    let pid = all.filter_map(|name| name.into_string().ok()).find(is_it).unwrap();
    (shown, pid)
}

fn send(signal: &str, pid: &str) {
    run(Command::new("sh").args(["-c", "kill -s $0 $1", signal, pid]), b"").expect(0);
}

#[test]
fn a_terminal_gets_its_echo_back_whatever_ends_the_program() {
    let scene = Scene::made();
    scene.protect("operator-authority");
    for signal in ["TERM", "INT", "QUIT", "HUP"] {
        let (mut shown, pid) = asked(&scene);
        // Ctrl-S must not block the terminal.
        shown.press(b"half\x13");
        send(signal, &pid);
        shown.until_mode(LocalModes::ECHO, true);
        let (code, screen, said) = shown.finish();
        assert_eq!(code, Some(130), "{signal}: {screen}{said}");
        assert!(!screen.contains("half"), "{signal}: {screen:?}");
    }
}

#[test]
fn a_program_that_was_stopped_asks_anew_and_shows_nothing() {
    let scene = Scene::made();
    scene.protect("operator-authority");
    let (mut shown, pid) = asked(&scene);
    // Ctrl-Z is ignored, and the partly typed line is discarded later.
    shown.press(b"half\x1a");
    send("STOP", &pid);
    let terminal = fs::read_link(format!("/proc/{pid}/fd/0")).unwrap();
    run(Command::new("stty").arg("-F").arg(&terminal).arg("sane"), b"").expect(0);
    shown.until_mode(LocalModes::ECHO, true);
    send("CONT", &pid);
    shown.until_mode(LocalModes::ECHO, false);
    shown.press(format!("wrong\x15{PASSPHRASE}é\x7f\n").as_bytes());
    let (code, screen, said) = shown.finish();
    assert_eq!(code, Some(0), "{screen}{said}");
    assert!(!screen.contains(PASSPHRASE) && !screen.contains("wrong"), "{screen:?}");
    assert_eq!(screen.matches("Passphrase of ").count(), 2, "{screen:?}");
}

#[test]
fn an_overlong_passphrase_is_refused_and_discarded() {
    let scene = Scene::made();
    scene.protect("operator-authority");
    let (mut shown, _pid) = asked(&scene);
    for tries in 1..=3 {
        // Input that is typed before the prompt is dropped.
        poll_until("it is asked for", || {
            (shown.screen().matches("Passphrase of ").count() == tries).then_some(())
        });
        shown.press(format!("{PASSPHRASE}{}\n", "a".repeat(1200)).as_bytes());
    }
    let (code, screen, said) = shown.finish();
    assert_eq!(code, Some(78), "{screen}{said}");
    assert!(
        said.contains("3 incorrect passphrase attempts") && !screen.contains("aaa"),
        "{said}{screen:?}"
    );
}
