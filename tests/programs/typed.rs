//! Tests how the commands handle user input and files: byte-order marks, aliases and hints.

use super::program::{code, feed, paxos, text};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::{PoisonError, RwLock};

/// Guards the ports of generated inventories. `init` picks ports that are currently free, so
/// concurrent tests get the same ones. A test that runs nodes takes the write lock, because another
/// test's commands would mistake those nodes for their own and fail.
static PORTS: RwLock<()> = RwLock::new(());

/// Runs `paxos-ctl` with `home` as its home and working directory. Inherited settings are set to
/// empty strings, which count as unset.
fn ctl(home: &Path, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos-ctl"));
    for name in ["PAXOS_INVENTORY", "PAXOS_KEYS_DIR", "SSH_AUTH_SOCK", "XDG_STATE_HOME"] {
        command.env(name, "");
    }
    command.args(shell_words::split(line).unwrap()).current_dir(home).env("HOME", home);
    command.stdin(Stdio::null()).output().unwrap()
}

/// A home folder with the inventory `my.yaml`, and the lock on that inventory's ports.
struct Home<Lock> {
    folder: tempfile::TempDir,
    _ports: Lock,
}

impl<Lock> Home<Lock> {
    fn new(ports: Lock) -> Home<Lock> {
        let folder = tempfile::tempdir().unwrap();
        let made = ctl(folder.path(), "init --local --cluster mine");
        assert_eq!((code(&made), text(&made.stderr)), (0, ""));
        fs::write(folder.path().join("my.yaml"), made.stdout).unwrap();
        Home { folder, _ports: ports }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }
}

/// For a test that runs no nodes.
fn home() -> Home<impl Sized> {
    Home::new(PORTS.read().unwrap_or_else(PoisonError::into_inner))
}

/// Destroys the test's cluster when dropped.
struct Ends<'a>(&'a Path);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        ctl(self.0, "destroy my.yaml --confirm mine");
    }
}

fn said(output: &Output) -> String {
    format!("{}{}", text(&output.stdout), text(&output.stderr))
}

#[test]
fn the_version_is_printed_whatever_arguments_precede_it() {
    for words in [&["--version"][..], &["-V"], &["--socket", "/none", "--version"], &["version"]] {
        let output = paxos().args(words).output().unwrap();
        let version = format!("{}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!((code(&output), text(&output.stdout)), (0, version.as_str()), "{words:?}");
    }
}

#[test]
fn a_first_inventory_needs_no_repository() {
    let home = home();
    let planned = ctl(home.path(), "plan my.yaml");
    assert_eq!(code(&planned), 2, "{}", said(&planned));
    assert!(said(&planned).contains("node3: start"), "{}", said(&planned));
    // An inventory needs no file extension, and `plan` accepts a redundant `--yes`.
    fs::copy(home.path().join("my.yaml"), home.path().join("hosts")).unwrap();
    assert_eq!(code(&ctl(home.path(), "plan hosts --yes")), 2);
    let older = "[coord]\r\nn1 ansible_host=127.0.0.1 paxos_id=1\r\n";
    fs::write(home.path().join("hosts.ini"), older).unwrap();
    let refused = ctl(home.path(), "plan -i hosts.ini");
    let next = "ansible-inventory -i hosts.ini --list --yaml > hosts.yaml";
    assert!(code(&refused) == 78 && said(&refused).contains(next), "{}", said(&refused));
    let none = said(&ctl(home.path(), "plan host"));
    assert!(none.contains("\"host\" is not a file"), "{none}");
}

/// Follows the README's quick start without a clone of the repository.
#[test]
fn a_first_cluster_serves_what_any_editor_saved() {
    let home = Home::new(PORTS.write().unwrap_or_else(PoisonError::into_inner));
    let ends = Ends(home.path());
    let deployed = ctl(home.path(), "deploy my.yaml --yes");
    assert_eq!(code(&deployed), 0, "{}", said(&deployed));
    let ssh_config = home.path().join("keys/mine/ssh_config");
    let ask = |config: &Path, words: &[&str], stdin: &[u8]| {
        let mut command = paxos();
        command.arg("-F").arg(config).args(words);
        feed(command, stdin)
    };
    let saved = b"\xEF\xBB\xBFput first 1\r\nput second 2\r\n";
    let batch = ask(&ssh_config, &["batch"], saved);
    assert_eq!(text(&batch.stdout).matches("\"ok\":true").count(), 2, "{}", said(&batch));
    assert_eq!(text(&ask(&ssh_config, &["get", "first"], b"").stdout), "1\n");

    // The `ssh_config` generated for a read-only user grants only read access.
    assert_eq!(code(&ctl(home.path(), "keys issue app my.yaml --role read")), 0);
    let reader = home.path().join("keys/mine/people/app.ssh_config");
    assert_eq!(text(&ask(&reader, &["get", "first"], b"").stdout), "1\n");
    let denied = ask(&reader, &["put", "first", "2"], b"");
    assert_eq!(code(&denied), 77, "{}", said(&denied));

    assert_eq!(code(&ctl(home.path(), "stop my.yaml node2")), 0);
    let started = ctl(home.path(), "start my.yaml");
    assert!(said(&started).contains("started node2"), "{}", said(&started));
    assert!(
        said(&ctl(home.path(), "start my.yaml node1")).contains("all of them are already running")
    );
    drop(ends);
    assert!(!home.path().join("keys/mine").exists(), "with what keeps keys from git");
}

#[test]
fn help_is_where_people_look_for_it() {
    let home = tempfile::tempdir().unwrap();
    for (line, shown) in [
        ("help deploy", "--limit"),
        ("help keys issue", "--public-key"),
        ("help start", "Starts all stopped nodes"),
        ("keys rotate --help", "[INVENTORY]"),
        ("keys renew --help", "[INVENTORY|NODE]"),
    ] {
        let output = ctl(home.path(), line);
        assert!(code(&output) == 0 && said(&output).contains(shown), "{line}: {}", said(&output));
    }
    let habit = ctl(home.path(), "up my.yaml");
    assert!(code(&habit) == 64 && said(&habit).contains("deploy INVENTORY"), "{}", said(&habit));
}

#[test]
fn keys_of_an_inventory_at_home_lie_there_and_git_does_not_see_them() {
    let home = home();
    let made = ctl(home.path(), "keys init my.yaml");
    assert_eq!(code(&made), 0, "{}", said(&made));
    let keys = home.path().join("keys/mine");
    assert!(keys.join("root").exists());
    assert_eq!(fs::read_to_string(keys.join(".gitignore")).unwrap(), "*\n");
    fs::write(keys.join(".gitignore"), "mine\n").unwrap();
    assert_eq!(code(&ctl(home.path(), "keys init my.yaml")), 0);
    assert_eq!(fs::read_to_string(keys.join(".gitignore")).unwrap(), "mine\n");
}

#[test]
fn a_certificate_comes_with_an_ssh_config_that_uses_it() {
    let home = home();
    assert_eq!(code(&ctl(home.path(), "keys init my.yaml")), 0);
    let issued = ctl(home.path(), "keys issue app my.yaml --role read -o json");
    assert_eq!(code(&issued), 0, "{}", said(&issued));
    let issued: Value = serde_json::from_slice(&issued.stdout).unwrap();
    let file = issued["ssh_config"].as_str().unwrap();
    let config = fs::read_to_string(file).unwrap();
    assert!(config.contains("people/app-cert.pub") && !config.contains("operator"), "{config}");
    let printed = ctl(home.path(), "ssh-config my.yaml --person app");
    assert_eq!(config.find(text(&printed.stdout)), config.find("# How to reach"));
    let elsewhere = ctl(home.path(), "ssh-config my.yaml --person app --files-in '~/paxos'");
    let elsewhere = text(&elsewhere.stdout);
    for file in ["~/paxos/app\"", "~/paxos/app-cert.pub\"", "~/paxos/known_hosts\""] {
        assert!(elsewhere.contains(file), "{file}: {elsewhere}");
    }
    assert!(!elsewhere.contains("keys/mine"), "{elsewhere}");
    let nobody = ctl(home.path(), "ssh-config my.yaml --person nobody");
    assert_eq!(code(&nobody), 3, "{}", said(&nobody));

    // A public key that PowerShell wrote.
    let public = fs::read_to_string(home.path().join("keys/mine/people/app.pub")).unwrap();
    let saved: Vec<u8> =
        format!("\u{feff}{public}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(home.path().join("app.pub"), saved).unwrap();
    let line = "keys issue other my.yaml --role read --public-key app.pub";
    let issued = ctl(home.path(), line);
    assert_eq!(code(&issued), 0, "{}", said(&issued));
    // A key that is somewhere else on this machine.
    fs::copy(home.path().join("keys/mine/people/app"), home.path().join("app")).unwrap();
    assert_eq!(code(&ctl(home.path(), line)), 0);
    let config = fs::read_to_string(home.path().join("keys/mine/people/other.ssh_config")).unwrap();
    let key = fs::canonicalize(home.path().join("app")).unwrap();
    assert!(config.contains(&format!("IdentityFile \"{}\"", key.display())), "{config}");
}

#[test]
fn a_reason_stays_in_its_row() {
    let home = home();
    assert_eq!(code(&ctl(home.path(), "keys init my.yaml")), 0);
    assert_eq!(code(&ctl(home.path(), "keys issue app my.yaml --role read")), 0);
    let reason = "lost\n9  \u{1b}[31m${HOME} \"%s\"";
    let line = format!("keys revoke app my.yaml --reason {}", shell_words::quote(reason));
    let revoked = ctl(home.path(), &line);
    assert_eq!(code(&revoked), 0, "{}", said(&revoked));
    let listed = ctl(home.path(), "keys list my.yaml");
    let row = text(&listed.stdout).lines().find(|line| line.contains("app@mine")).unwrap();
    assert!(row.ends_with("lost\\n9  \\x1B[31m${HOME} \"%s\""), "{row:?}");
    let json = ctl(home.path(), "keys list my.yaml -o json");
    let json: Value = serde_json::from_slice(&json.stdout).unwrap();
    let reasons = json["issued"].as_array().unwrap().iter().map(|issued| &issued["reason"]);
    assert!(reasons.into_iter().any(|told| told == reason), "{json}");
}

/// A hint is a command that can be typed.
#[test]
fn hints_repeat_the_flags_that_were_given() {
    let home = home();
    let refused = ctl(home.path(), "start my.yaml --keys-dir 'other keys'");
    let program = env!("CARGO_BIN_EXE_paxos-ctl");
    let next = format!("{program} deploy -i my.yaml --keys-dir '");
    assert!(said(&refused).contains(&next), "{}", said(&refused));
    let status = said(&ctl(home.path(), "status my.yaml"));
    assert!(status.contains(&format!("{program} deploy -i my.yaml")), "{status}");
}

/// Runs a shell command line in `home`, with the built binaries on the `PATH`.
fn sh(home: &Path, line: &str) -> Output {
    let programs = Path::new(env!("CARGO_BIN_EXE_paxos")).parent().unwrap().display();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(home).env_clear().env("PATH", path).env("HOME", home);
    command.stdin(Stdio::null()).output().unwrap()
}

#[test]
fn hints_work_as_typed() {
    let home = Home::new(PORTS.write().unwrap_or_else(PoisonError::into_inner));
    let _ends = Ends(home.path());
    let run = |line: &str| {
        let output = sh(home.path(), line);
        assert_eq!(code(&output), 0, "{line}: {}", said(&output));
        said(&output)
    };
    let hinted = |line: &str, before: &str, after: &str| {
        let said = said(&sh(home.path(), line));
        let command = said.split_once(before).and_then(|(_, rest)| rest.split_once(after));
        command.unwrap_or_else(|| panic!("{line}: {said}")).0.to_owned()
    };
    run(&(hinted("paxos-ctl start my.yaml", "deploy it first: ", "\n") + " --yes"));
    run(&hinted("paxos-ctl keys revoke nobody my.yaml --yes", "hint: ", " shows"));
    run("cp keys/mine/ssh_config 'my config'; paxos -F 'my config' put k v");

    // A key that looks like a command stays as it is.
    let name = "'`paxos status` paxos-ctl deploy'";
    let twice = format!("lock {name} -- env -i \"$(command -v paxos)\" -F 'my config' lock {name}");
    let show = hinted(&format!("paxos -F 'my config' {twice} --wait 1s -- true"), "queue: ", "\n");
    assert_eq!(show, format!("paxos -F 'my config' lock --show {name}"));

    for (words, before, after) in [
        ("get none", "hint: \"", "\""),
        ("get none -o json", "\"hint\":\"\\\"", "\\\""),
        ("put k v --lease 7b", "`", "`"),
        ("undo 1 --prefix none", "hint: ", " lists"),
        ("peers", "hint: use ", "\n"),
    ] {
        let command = hinted(&format!("paxos -F 'my config' {words}"), before, after);
        assert!(command.starts_with("paxos -F 'my config' "), "{words}: {command}");
        run(&command);
    }

    let value = r#"{"ok":false,"error":{"hint":"`paxos status`"}}"#;
    run(&format!("paxos -F 'my config' put k '{value}'"));
    assert_eq!(run("paxos -F 'my config' get k --raw"), value);

    run("paxos-ctl stop my.yaml node3 --yes");
    run(&hinted("paxos-ctl status my.yaml", "start the stopped nodes: ", "\n"));
}

/// `cargo install --git URL` needs exactly one package with binaries, and it searches every
/// directory that is not hidden.
#[test]
fn cargo_finds_one_package_with_programs_in_the_repository() {
    fn has_programs(package: &Path) -> bool {
        let manifest = fs::read_to_string(package.join("Cargo.toml")).unwrap();
        let folders = ["src/bin", "src/main.rs", "examples"];
        manifest.contains("[[bin]]") || folders.iter().any(|path| package.join(path).exists())
    }
    fn packages(folder: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(folder).unwrap() {
            let (path, name) = entry.map(|entry| (entry.path(), entry.file_name())).unwrap();
            let name = name.to_string_lossy();
            if path.is_dir() && !name.starts_with('.') && name != "target" {
                packages(&path, found);
            } else if name == "Cargo.toml" && has_programs(folder) {
                found.push(path.to_string_lossy().into_owned());
            }
        }
    }
    let mut found = Vec::new();
    packages(Path::new(env!("CARGO_MANIFEST_DIR")), &mut found);
    assert_eq!(found, [concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]);
}
