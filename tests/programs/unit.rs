//! Checks the systemd units for nodes and for certificate renewal with `systemd-analyze`. They must
//! cause no warnings, and a node's unit must have a low exposure score.
//!
//! systemd need not be running. The tests are skipped unless `systemd-analyze` supports `--root`.

use paxos_ssh::controller::host::unit;
use paxos_ssh::internal::controller::schedule::units;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use support::skip::skip;

/// The highest acceptable exposure score, in tenths. systemd rates 2.5 as "OK", and a service
/// without any hardening scores 9.6.
const EXPOSURE_MAX: &str = "25";

/// The first systemd version that can verify units under another root and analyze a unit on its
/// own.
const VERSION_MIN: u32 = 250;

/// The directories that may contain systemd's standard units.
const OWN_UNITS: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];

/// Returns the reason why these tests cannot run on this machine, if there is one.
fn missing() -> Option<String> {
    let Ok(output) = Command::new("systemd-analyze").arg("--version").output() else {
        return Some("systemd-analyze is not installed".to_owned());
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let version = text.split_whitespace().nth(1).and_then(|word| word.parse().ok());
    match version {
        Some(VERSION_MIN..) => None,
        _ => Some(format!("this systemd-analyze knows no --root: {text:?}")),
    }
}

/// Creates a root directory with an installed `paxos` binary and systemd's standard units.
fn host() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let own = OWN_UNITS.iter().find(|path| Path::new(path).exists()).expect("systemd has units");
    fs::create_dir_all(path("usr/lib/systemd")).unwrap();
    let mut copy = Command::new("cp");
    copy.arg("-r").arg(own).arg(path("usr/lib/systemd/system"));
    assert!(copy.status().unwrap().success());
    for name in ["etc/systemd/system", "etc/paxos", "opt/paxos/1"] {
        fs::create_dir_all(path(name)).unwrap();
    }
    fs::write(path("opt/paxos/1/paxos"), "#!/bin/sh\n").unwrap();
    let executable = fs::Permissions::from_mode(0o755);
    fs::set_permissions(path("opt/paxos/1/paxos"), executable).unwrap();
    let link = unit::program_path("c");
    let link = link.strip_prefix("/").unwrap().to_str().unwrap().to_owned();
    symlink("/opt/paxos/1/paxos", path(&link)).unwrap();
    folder
}

fn install(host: &Path, template: &str, drop_in: Option<&str>) {
    let units = host.join("etc/systemd/system");
    fs::write(units.join(unit::TEMPLATE), template).unwrap();
    if let Some(text) = drop_in {
        let folder = units.join(unit::drop_in_folder("c"));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(unit::DROP_IN), text).unwrap();
    }
}

fn analyze(host: &Path, words: &[&str], unit: &str) -> Output {
    let mut command = Command::new("systemd-analyze");
    command.arg(words[0]).arg("--root").arg(host).args(&words[1..]).arg(unit);
    command.env("LC_ALL", "C").env("SYSTEMD_PAGER", "").output().unwrap()
}

/// Returns the warnings of `systemd-analyze verify` about the node's unit, if there are any.
fn complaint(host: &Path) -> Option<String> {
    complaint_about(host, &unit::name("c"))
}

fn complaint_about(host: &Path, unit: &str) -> Option<String> {
    let words = ["verify", "--man=no", "--generators=no", "--recursive-errors=no"];
    let output = analyze(host, &words, unit);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    (!output.status.success() || !said.is_empty()).then_some(said)
}

/// The line with the overall exposure; fails if it is above the limit.
fn exposure(host: &Path) -> String {
    let threshold = format!("--threshold={EXPOSURE_MAX}");
    let words = ["security", "--offline=yes", "--no-pager", &threshold];
    let output = analyze(host, &words, &unit::name("c"));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}");
    text.lines().last().unwrap_or_default().to_owned()
}

#[test]
fn systemd_accepts_the_unit_of_a_node_with_any_data_directory() {
    if let Some(why) = missing() {
        skip(&why);
        return;
    }
    for (directory, address) in [
        ("/var/lib/paxos/c", "0.0.0.0:7022"),
        ("/var/lib/paxos/c", "[::]:22"),
        ("/data/c", "0.0.0.0:7022"),
        ("/data/of \"all\" 100% $HOME \\ nodes", "0.0.0.0:7022"),
        ("/run/user/db/c", "0.0.0.0:22"),
    ] {
        let host = host();
        let drop_in = unit::drop_in("c", &PathBuf::from(directory), &[address.to_owned()]);
        install(host.path(), &unit::template(), drop_in.as_deref());
        assert_eq!(complaint(host.path()), None, "{directory} {address}");
        println!("{directory} {address}: {}", exposure(host.path()));
    }
}

#[test]
fn systemd_accepts_the_renewal_units() {
    if let Some(why) = missing() {
        skip(&why);
        return;
    }
    let host = host();
    let words = ["keys", "renew", "--inventory=/srv/of \"all\" 100% $HOME \\ nodes.yaml"];
    let units = units("c", "root", Path::new("/opt/paxos/1/paxos"), &words.map(str::to_owned));
    for unit in &units {
        fs::write(host.path().join("etc/systemd/system").join(&unit.name), &unit.text).unwrap();
    }
    for unit in &units {
        assert_eq!(complaint_about(host.path(), &unit.name), None, "{}", unit.text);
    }
}

#[test]
fn a_unit_that_systemd_does_not_understand_is_seen() {
    if let Some(why) = missing() {
        skip(&why);
        return;
    }
    let host = host();
    let typo = unit::template().replace("\nProtectSystem=", "\nProtectsSystem=");
    install(host.path(), &typo, None);
    let said = complaint(host.path()).expect("there is no such word");
    assert!(said.contains("ProtectsSystem"), "{said}");
    let missing = unit::template().replace(".program ", ".programme ");
    install(host.path(), &missing, None);
    let said = complaint(host.path()).expect("there is no such program");
    assert!(said.contains("c.programme"), "{said}");
}
