//! Checks the systemd units for nodes and for certificate renewal with `systemd-analyze`. They must
//! cause no warnings, and a node's unit must have a low exposure score, which is systemd's measure
//! of missing sandboxing.
//!
//! systemd need not be running. The tests are skipped unless `systemd-analyze` supports `--root`.

use paxos_ssh_controller::apply::rotation::schedule::units;
use paxos_ssh_controller::host::unit;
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
const STANDARD_UNIT_DIRECTORIES: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];

/// Returns the reason why these tests cannot run on this machine, if there is one.
fn reason_to_skip() -> Option<String> {
    let Ok(output) = Command::new("systemd-analyze").arg("--version").output() else {
        return Some("systemd-analyze is not installed".to_owned());
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let version = text.split_whitespace().nth(1).and_then(|word| word.parse().ok());
    match version {
        Some(VERSION_MIN..) => None,
        _ => Some(format!("this systemd-analyze does not support --root: {text:?}")),
    }
}

/// Creates a root directory with systemd's standard units, and with a `paxos` binary installed for
/// the cluster `c`.
fn create_root() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let standard_units = STANDARD_UNIT_DIRECTORIES
        .iter()
        .find(|path| Path::new(path).exists())
        .expect("systemd has units");
    fs::create_dir_all(path("usr/lib/systemd")).unwrap();
    let mut copy = Command::new("cp");
    copy.arg("-r").arg(standard_units).arg(path("usr/lib/systemd/system"));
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

/// Installs the template unit for all nodes, and optionally the drop-in file of the cluster `c`.
fn install(root: &Path, template: &str, drop_in: Option<&str>) {
    let units = root.join("etc/systemd/system");
    fs::write(units.join(unit::TEMPLATE), template).unwrap();
    if let Some(text) = drop_in {
        let folder = units.join(unit::drop_in_folder("c"));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(unit::DROP_IN), text).unwrap();
    }
}

fn analyze(root: &Path, args: &[&str], unit: &str) -> Output {
    let mut command = Command::new("systemd-analyze");
    command.arg(args[0]).arg("--root").arg(root).args(&args[1..]).arg(unit);
    command.env("LC_ALL", "C").env("SYSTEMD_PAGER", "").output().unwrap()
}

/// Returns the warnings of `systemd-analyze verify` about a unit, if there are any.
fn warnings_of(root: &Path, unit: &str) -> Option<String> {
    let args = ["verify", "--man=no", "--generators=no", "--recursive-errors=no"];
    let output = analyze(root, &args, unit);
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    (!output.status.success() || !warnings.is_empty()).then_some(warnings)
}

fn warnings_of_node_unit(root: &Path) -> Option<String> {
    warnings_of(root, &unit::name("c"))
}

/// Asserts that the exposure score of the node's unit is within the limit, and returns the line
/// that reports the score.
fn check_exposure(root: &Path) -> String {
    let threshold = format!("--threshold={EXPOSURE_MAX}");
    let args = ["security", "--offline=yes", "--no-pager", &threshold];
    let output = analyze(root, &args, &unit::name("c"));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}");
    text.lines().last().unwrap_or_default().to_owned()
}

#[test]
fn systemd_accepts_the_unit_of_a_node_with_any_data_directory() {
    if let Some(reason) = reason_to_skip() {
        return skip(&reason);
    }
    for (directory, address) in [
        ("/var/lib/paxos/c", "0.0.0.0:7022"),
        ("/var/lib/paxos/c", "[::]:22"),
        ("/data/c", "0.0.0.0:7022"),
        ("/data/of \"all\" 100% $HOME \\ nodes", "0.0.0.0:7022"),
        ("/run/user/db/c", "0.0.0.0:22"),
    ] {
        let root = create_root();
        let drop_in = unit::drop_in("c", &PathBuf::from(directory), &[address.to_owned()]);
        install(root.path(), &unit::template(), drop_in.as_deref());
        assert_eq!(warnings_of_node_unit(root.path()), None, "{directory} {address}");
        println!("{directory} {address}: {}", check_exposure(root.path()));
    }
}

#[test]
fn systemd_accepts_the_renewal_units() {
    if let Some(reason) = reason_to_skip() {
        return skip(&reason);
    }
    let root = create_root();
    let args = ["keys", "renew", "--inventory=/srv/of \"all\" 100% $HOME \\ nodes.yaml"];
    let units = units("c", "root", Path::new("/opt/paxos/1/paxos"), &args.map(str::to_owned));
    for unit in &units {
        fs::write(root.path().join("etc/systemd/system").join(&unit.name), &unit.text).unwrap();
    }
    for unit in &units {
        assert_eq!(warnings_of(root.path(), &unit.name), None, "{}", unit.text);
    }
}

/// Shows that the tests above can fail.
#[test]
fn a_faulty_unit_causes_a_warning() {
    if let Some(reason) = reason_to_skip() {
        return skip(&reason);
    }
    let root = create_root();
    let typo = unit::template().replace("\nProtectSystem=", "\nProtectsSystem=");
    install(root.path(), &typo, None);
    let warnings = warnings_of_node_unit(root.path()).expect("the unknown option is reported");
    assert!(warnings.contains("ProtectsSystem"), "{warnings}");
    let wrong_program = unit::template().replace(".program ", ".programme ");
    install(root.path(), &wrong_program, None);
    let warnings = warnings_of_node_unit(root.path()).expect("the missing program is reported");
    assert!(warnings.contains("c.programme"), "{warnings}");
}
