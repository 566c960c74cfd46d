//! Reads an inventory file, and the variable files in the adjacent `group_vars/` and `host_vars/`
//! directories. An inventory that is not plain YAML is left to Ansible.
//!
//! As in Ansible, a variable file is read only if it is named after a group or a host in the
//! inventory. For a host `db1`, the first existing path among `db1`, `db1.yml`, `db1.yaml` and
//! `db1.json` is used. If that path is a directory, its files are read in the order of their names.

use super::ansible::Kind;
use super::groups::{self, Host, Origin, Sources, Tree, VAULT_MARK, names_in};
use super::membership::ALL;
use super::problem::{Fault, Problem};
use super::sidecars::SIDECARS;
use super::yaml::FILE_BYTES_MAX;
use super::{is_node, listing};
use crate::host::reach::capture::OUTPUT_BYTES_MAX;
use paxos_ssh_interface::files::encoding::decode_lossy;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

/// The extensions of variable files, in the order in which they are tried.
const EXTENSIONS: [&str; 4] = ["", ".yml", ".yaml", ".json"];

/// The maximum size of Ansible's listing of an inventory, and of a file that Ansible is to read.
pub const LISTING_BYTES_MAX: u64 = OUTPUT_BYTES_MAX as u64;

/// How much of an inventory file is read before its limit is chosen.
const KIND_BYTES: u64 = 4096;

/// The maximum nesting depth of a directory of variable files. It prevents endless recursion
/// through a symlink loop.
pub const FOLDER_DEPTH_MAX: usize = 16;

/// Reads the inventory `file`, which may also be a directory.
///
/// # Errors
/// Fails if a file cannot be read, if a size or depth limit is exceeded, or if the inventory needs
/// Ansible and Ansible cannot list it.
pub fn gather(file: &Path) -> Result<Sources, Box<Problem>> {
    if file.is_dir() {
        return through_ansible(file, Kind::Directory);
    }
    let bytes = read_inventory(file)?;
    let text = decode_lossy(&bytes);
    if listing::is_listing(&text) {
        check_size(file, &bytes, LISTING_BYTES_MAX)?;
        // The mask can also replace a number or part of a name, so the whole file is unreliable.
        if text.contains(listing::MASK) {
            return Err(problem(file, Fault::Masked("this listing".to_owned())));
        }
        return from_listing(file, &text, Origin { is_dynamic: true, ..Origin::default() });
    }
    if let Some(kind) = Kind::of(file, &text) {
        // Only a program may have any size.
        if kind != Kind::Script {
            check_size(file, &bytes, LISTING_BYTES_MAX)?;
        }
        return through_ansible(file, kind);
    }
    check_size(file, &bytes, FILE_BYTES_MAX)?;
    let mut sources = with_variable_files(file, text)?;
    let vault_groups = take_encrypted(&mut sources.group_files);
    let vault_hosts = take_encrypted(&mut sources.host_files);
    if vault_groups.is_empty() && vault_hosts.is_empty() {
        return Ok(sources);
    }
    // Ansible only warns about some mistakes, such as `host:` for `hosts:`, so look for them first.
    let (tree, problems) = groups::read(&sources);
    if let Some(problem) = problems.into_iter().next() {
        return Err(Box::new(problem));
    }
    if concerns_cluster(&tree, &vault_groups, &vault_hosts) {
        return through_ansible(file, Kind::EncryptedVariables);
    }
    Ok(sources)
}

/// Removes the encrypted files from `files`, and returns the names of their groups or hosts.
fn take_encrypted(files: &mut Vec<(String, PathBuf, String)>) -> Vec<String> {
    let encrypted = files.extract_if(.., |(_, _, text)| text.starts_with(VAULT_MARK));
    encrypted.map(|(name, _, _)| name).collect()
}

/// Returns whether the variables of these groups and hosts apply to a node or a sidecar of `tree`.
/// Also returns true if `tree` has no node, because those variables might be what defines the
/// nodes.
fn concerns_cluster(tree: &Tree, groups: &[String], hosts: &[String]) -> bool {
    let is_ours = |host: &Host| is_node(host) || host.groups.contains(SIDECARS);
    let is_affected = |host: &Host| {
        hosts.contains(&host.name)
            || groups.iter().any(|group| group == ALL || host.groups.contains(group))
    };
    !tree.hosts.iter().any(is_node)
        || tree.hosts.iter().any(|host| is_ours(host) && is_affected(host))
}

fn through_ansible(file: &Path, kind: Kind) -> Result<Sources, Box<Problem>> {
    let origin = kind.origin(file);
    let json = kind.list(file, origin).map_err(|fault| problem(file, fault))?;
    from_listing(file, &json, origin)
}

fn from_listing(file: &Path, json: &str, origin: Origin) -> Result<Sources, Box<Problem>> {
    let tree = listing::read(file, json).map_err(|fault| problem(file, fault))?;
    Ok(Sources { file: file.to_owned(), listed: Some(tree), origin, ..Sources::default() })
}

/// Adds the files in `group_vars/` and `host_vars/` to the `text` of a YAML inventory.
fn with_variable_files(file: &Path, text: String) -> Result<Sources, Box<Problem>> {
    let mut sources = Sources { file: file.to_owned(), text, ..Sources::default() };
    let folder = file.parent().unwrap_or(Path::new("."));
    let [of_groups, of_hosts] = ["group_vars", "host_vars"].map(|name| folder.join(name));
    // The group and host names are needed only to find variable files. If neither directory exists,
    // skip parsing the inventory for those names.
    if of_groups.is_dir() || of_hosts.is_dir() {
        let (groups, hosts) = names_in(&sources);
        sources.group_files = read_variable_files(&of_groups, &groups)?;
        sources.host_files = read_variable_files(&of_hosts, &hosts)?;
    }
    Ok(sources)
}

fn problem(file: &Path, fault: Fault) -> Box<Problem> {
    Box::new(Problem { file: file.to_owned(), line: 0, fault })
}

/// Returns the size of `file`, which is 0 for a pipe.
fn size_of_file(file: &Path) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.len())
}

/// Reads an inventory file, up to one byte more than its limit. The limit is higher for a file that
/// may be a listing. Of a file that exceeds both limits, only enough is read to tell its kind.
fn read_inventory(file: &Path) -> Result<Vec<u8>, Box<Problem>> {
    let read = || {
        let mut open = File::open(file)?;
        let mut bytes = Vec::new();
        open.by_ref().take(KIND_BYTES).read_to_end(&mut bytes)?;
        if size_of_file(file) <= LISTING_BYTES_MAX {
            let is_json = decode_lossy(&bytes).trim_start().starts_with('{');
            let bytes_max = if is_json { LISTING_BYTES_MAX } else { FILE_BYTES_MAX };
            open.take(bytes_max + 1 - bytes.len() as u64).read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    };
    read().map_err(|error| unreadable(file, &error))
}

/// Reads a variable file. It may be a pipe, whose size is unknown.
fn read_variable_file(file: &Path) -> Result<String, Box<Problem>> {
    let mut bytes = Vec::new();
    File::open(file)
        .and_then(|open| open.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| unreadable(file, &error))?;
    check_size(file, &bytes, FILE_BYTES_MAX)?;
    Ok(decode_lossy(&bytes))
}

fn unreadable(file: &Path, error: &std::io::Error) -> Box<Problem> {
    problem(file, Fault::Unreadable(error.to_string()))
}

/// Checks the size of `file`, of which `bytes` have been read.
fn check_size(file: &Path, bytes: &[u8], bytes_max: u64) -> Result<(), Box<Problem>> {
    if size_of_file(file).max(bytes.len() as u64) > bytes_max {
        return Err(problem(file, Fault::TooLarge));
    }
    Ok(())
}

/// Reads the variable files for `names`. Returns the group or host name, path and contents of each
/// file.
fn read_variable_files(
    folder: &Path,
    names: &[String],
) -> Result<Vec<(String, PathBuf, String)>, Box<Problem>> {
    let mut files = Vec::new();
    if !folder.is_dir() {
        return Ok(files);
    }
    for name in names {
        for path in paths(folder, name)? {
            let text = read_variable_file(&path)?;
            files.push((name.clone(), path, text));
        }
    }
    Ok(files)
}

/// Returns the variable files of the group or host `name`. A name that would lead outside `folder`
/// has none.
fn paths(folder: &Path, name: &str) -> Result<Vec<PathBuf>, Box<Problem>> {
    let is_inside =
        |name: &str| Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    if name.is_empty() || !is_inside(name) {
        return Ok(Vec::new());
    }
    let candidates = EXTENSIONS.map(|extension| folder.join(format!("{name}{extension}")));
    let Some(path) = candidates.into_iter().find(|path| path.exists()) else {
        return Ok(Vec::new());
    };
    if path.is_dir() {
        let mut found = Vec::new();
        collect(&path, FOLDER_DEPTH_MAX, &mut found)?;
        Ok(found)
    } else {
        Ok(vec![path])
    }
}

/// Recursively collects the variable files in `folder`. Skips hidden files, editor backups and
/// files with other extensions.
fn collect(folder: &Path, levels: usize, found: &mut Vec<PathBuf>) -> Result<(), Box<Problem>> {
    let unreadable = |error| unreadable(folder, &error);
    if levels == 0 {
        let what = "levels of nested directories";
        return Err(problem(folder, Fault::Limit { what, max: FOLDER_DEPTH_MAX }));
    }
    let entries: Result<Vec<_>, _> = std::fs::read_dir(folder).map_err(unreadable)?.collect();
    let mut names: Vec<_> = entries.map_err(unreadable)?.iter().map(|e| e.file_name()).collect();
    names.sort();
    for name in names {
        let extension = extension(&name);
        let path = folder.join(&name);
        let Some(extension) = extension else { continue };
        if path.is_dir() {
            if extension.is_empty() {
                collect(&path, levels - 1, found)?;
            }
        } else if path.is_file() && EXTENSIONS.contains(&extension.as_str()) {
            found.push(path);
        }
    }
    Ok(())
}

/// Returns a file name's extension, including the dot. Returns `None` for a hidden file or an
/// editor backup.
fn extension(name: &OsStr) -> Option<String> {
    let name = name.to_string_lossy();
    if name.starts_with('.') || name.ends_with('~') {
        return None;
    }
    Some(name.rfind('.').map_or(String::new(), |point| name[point..].to_owned()))
}
