//! Finds the inventory among the arguments, and opens its cluster.

use super::arguments::Arguments;
use super::playbook;
use super::progress::HostProgress;
use crate::keys::passphrase;
use paxos_ssh_controller::desired::problem::{InventoryError, init_hint};
use paxos_ssh_controller::desired::{Desired, files, state_directory};
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::host::reach::host_pool::HostPool;
use paxos_ssh_controller::host::watch::Watched;
use paxos_ssh_controller::keys::location::Places;
use paxos_ssh_interface::advice::with_invocation;
use paxos_ssh_interface::files::environment;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Splits the positional arguments into the inventory path and the node names.
///
/// The inventory is chosen in this order:
///
/// 1. The first argument that looks like a path.
/// 2. The value of `-i` or `PAXOS_INVENTORY`.
/// 3. The first argument that is the name of an existing file, or else of a directory.
pub(super) fn split(
    parsed: &Arguments,
    args: &[String],
) -> Result<(PathBuf, Vec<String>), Failure> {
    let is_path = |word: &String| {
        word.contains('/') || [".yaml", ".yml", ".ini", ".json"].iter().any(|it| word.ends_with(it))
    };
    let is_file = |word: &String| parsed.inventory.is_none() && Path::new(word).is_file();
    let is_folder = |word: &String| parsed.inventory.is_none() && Path::new(word).is_dir();
    let mut names = args.to_vec();
    let index = names.iter().position(is_path).or_else(|| names.iter().position(is_file));
    let index = index.or_else(|| names.iter().position(is_folder));
    let named = index.map(|index| PathBuf::from(names.remove(index)));
    if let Some(named) = &named {
        check_argument(named, parsed.inventory.as_deref())?;
    }
    match named.or_else(|| parsed.inventory.clone()) {
        Some(file) => Ok((file, names)),
        None => {
            let message = match names.first() {
                None => "no inventory was given".to_owned(),
                Some(name) => format!("no inventory was given, and \"{name}\" is not a file"),
            };
            let hint = ctl_hint!(
                "pass it as an argument ({}), with -i FILE, or in PAXOS_INVENTORY",
                "status inventory/local.yaml"
            );
            Err(Failure::usage(message, format!("{hint}. {}", init_hint())))
        }
    }
}

/// Guards against running a program by mistake: Ansible runs an inventory that is executable, and
/// the executable files in an inventory directory. Refuses such a positional argument, unless it is
/// clearly meant as the inventory. `option` is the value of `-i` or `PAXOS_INVENTORY`.
fn check_argument(path: &Path, option: Option<&Path>) -> Result<(), Failure> {
    let resolved = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if option.is_some_and(|option| resolved(option) == resolved(path)) {
        return Ok(());
    }
    let reason = if is_program(path, b"\x7fELF") {
        "is a binary"
    } else if option.is_some() && (path.is_dir() || is_program(path, b"#!")) {
        "is a directory or a script, and -i or PAXOS_INVENTORY gives another inventory"
    } else if path.is_dir() && has_executable(path, files::FOLDER_DEPTH_MAX) {
        "contains executable files, which Ansible would run"
    } else {
        return Ok(());
    };
    let typed = path.to_string_lossy();
    let hint = format!("if it is the inventory, pass it as -i {}", shell_words::quote(&typed));
    Err(Failure::usage(format!("the argument \"{typed}\" {reason}"), hint))
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

/// Returns whether `path` is an executable file that begins with `magic`.
fn is_program(path: &Path, magic: &[u8]) -> bool {
    let mut start = vec![0; magic.len()];
    is_executable(path)
        && File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start == magic
}

/// Returns whether Ansible would find an executable file in the directory `path`. Assumes so for a
/// directory that is too deep to search.
fn has_executable(path: &Path, levels: usize) -> bool {
    path.read_dir().into_iter().flatten().flatten().any(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "group_vars" || name == "host_vars" {
            return false;
        }
        levels == 0 || is_executable(&entry.path()) || has_executable(&entry.path(), levels - 1)
    })
}

/// Loads the inventory `file`. Returns the cluster's handle, and its desired state.
pub(super) fn open(parsed: &Arguments, file: &Path) -> Result<(Cluster, Desired), Failure> {
    let sources =
        files::gather(file).map_err(|problem| InventoryError { problems: vec![*problem] })?;
    let desired = Desired::from_sources(&sources, &state_directory())
        .map_err(|error| playbook::refusal(file, &sources.text).unwrap_or_else(|| error.into()))?;
    let topology = desired.topology.clone();

    let path_error = |what: &str, path: &Path, error: std::io::Error| {
        let message = format!("cannot find {what} {}: {error}", path.display());
        Failure::new(Code::BadSettings, message, "give a path that exists")
    };
    let typed_path = file;
    let file =
        std::fs::canonicalize(file).map_err(|error| path_error("the inventory", file, error))?;
    let absolute = |path: &Path| plain(path).map_err(|error| path_error("the keys", path, error));
    let default_keys_dir = Places::of(&file, &topology.cluster).choose().and_then(absolute);
    let keys_dir = parsed.keys_dir.as_deref().map_or_else(|| default_keys_dir.clone(), absolute)?;
    if keys_dir.starts_with(&file) {
        let message = format!(
            "the keys directory {} is inside the inventory, where Ansible would read its files",
            keys_dir.display()
        );
        return Err(Failure::new(Code::BadSettings, message, "choose another with --keys-dir"));
    }
    record_flags(
        typed_path,
        (default_keys_dir.as_ref() != Ok(&keys_dir)).then_some(keys_dir.as_path()),
    );

    let tool = std::env::current_exe();
    let tool =
        tool.map_err(|error| path_error("the running binary", Path::new("paxos-ctl"), error))?;
    let mut binaries = desired.binaries();
    binaries.push(tool.clone());
    let host = Arc::new(HostPool::new(Watched::by(Arc::new(HostProgress)), binaries));
    let cluster = Cluster {
        topology,
        file,
        keys_dir,
        own_binary: tool,
        binary: None,
        backup: None,
        host,
        prompt: passphrase::prompt,
        plain_keys: desired.people.iter().filter_map(|it| it.listed().ok()).collect(),
        force: false,
    };
    Ok((cluster, desired))
}

/// Records the `-i` and `--keys-dir` flags, so that commands suggested in hints refer to the same
/// cluster.
fn record_flags(inventory: &Path, keys_dir: Option<&Path>) {
    let flag = |name: &str, path: Option<&Path>| {
        let flag = |path: &Path| format!(" {name} {}", shell_words::quote(&path.to_string_lossy()));
        path.map(flag).unwrap_or_default()
    };
    let is_in_environment =
        environment::path("PAXOS_INVENTORY").is_some_and(|named| named == inventory);
    with_invocation(|invocation| {
        invocation.inventory_flag = flag("-i", (!is_in_environment).then_some(inventory));
        invocation.keys_flag = flag("--keys-dir", keys_dir);
    });
}

/// Makes `path` absolute and removes `..` components. The path does not need to exist.
fn plain(path: &Path) -> std::io::Result<PathBuf> {
    use std::path::Component;
    let mut plain = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        match part {
            Component::ParentDir => _ = plain.pop(),
            part => plain.push(part),
        }
    }
    Ok(plain)
}
