//! Runs `ansible-inventory` to list the inventories that only Ansible can read: INI files,
//! directories, scripts, plugin configurations, and anything with encrypted files.
//!
//! The listing contains the decrypted secrets of the whole fleet. It is never written to a file,
//! and only the `paxos_*` and `ansible_*` variables are taken from it. Ansible's error messages can
//! quote a decrypted file, so they are passed on only if the inventory has no such file.

mod command;
mod failed_sources;

use super::groups::{Origin, VAULT_MARK};
use super::problem::Fault;
use super::yaml::{self, Value};
use crate::host::reach::capture::CaptureError;
use command::{NO_LOG, PLUGINS, PROGRAM, STRICT};
use failed_sources::FailedSources;
use paxos_ssh_interface::files::environment;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The limit on the nesting of directories in the search for encrypted files.
const DEPTH_MAX: usize = 16;

/// A kind of inventory that needs Ansible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    Script,
    Plugin,
    /// An INI or TOML file.
    OtherFormat,
    Encrypted,
    /// A YAML file with encrypted files in `group_vars/` or `host_vars/`.
    EncryptedVariables,
}

impl Kind {
    /// Returns the kind of the inventory `file`, or `None` if it is to be read as YAML.
    pub(super) fn of(file: &Path, text: &str) -> Option<Kind> {
        let is_program = is_program(text.as_bytes());
        if is_program && is_executable(file) {
            return Some(Kind::Script);
        }
        if text.starts_with(VAULT_MARK) {
            return Some(Kind::Encrypted);
        }
        match yaml::parse(text).map(|node| node.value) {
            Ok(Value::Map(entries)) => {
                let mut plugins = entries.iter().filter(|entry| entry.key == "plugin");
                // A mapping would be a group with that name.
                let has_plugin = plugins.any(|it| matches!(it.node.value, Value::Scalar(_)));
                has_plugin.then_some(Kind::Plugin)
            }
            _ if is_program => Some(Kind::Script),
            _ => is_other_format(file, text).then_some(Kind::OtherFormat),
        }
    }

    /// Completes the sentence "this inventory …".
    fn description(self) -> &'static str {
        match self {
            Kind::Directory => "is a directory",
            Kind::Script => "is a program",
            Kind::Plugin => "configures an inventory plugin",
            Kind::OtherFormat => "is not in YAML",
            Kind::Encrypted => "is encrypted with ansible-vault",
            Kind::EncryptedVariables => "has variable files that are encrypted with ansible-vault",
        }
    }

    /// Describes an inventory of this kind at `source`.
    pub(super) fn origin(self, source: &Path) -> Origin {
        let variables = ["group_vars", "host_vars"].map(|name| folder_of(source).join(name));
        let mut paths = variables.iter().map(|path| path.as_path()).chain([source]);
        Origin {
            needs_ansible: true,
            is_dynamic: !matches!(self, Kind::OtherFormat | Kind::EncryptedVariables),
            has_vault: paths.any(|path| has_encrypted_file(path, DEPTH_MAX)),
        }
    }

    /// Returns Ansible's JSON for the inventory at `source`.
    pub(super) fn list(self, source: &Path, origin: Origin) -> Result<String, Fault> {
        if self == Kind::Script && !is_executable(source) {
            return Err(Fault::NotExecutable(quoted(source)));
        }
        let path = environment::variable("PATH").unwrap_or_default();
        if !std::env::split_paths(&path).any(|folder| is_executable(&folder.join(PROGRAM))) {
            return Err(Fault::NoAnsible(self.description()));
        }
        let failed_sources = (self == Kind::Directory).then(FailedSources::install).transpose()?;
        let variables = match &failed_sources {
            Some(plugin) => plugin.variables()?,
            // Otherwise Ansible reads a script that has failed as an INI file, which can succeed.
            None if self == Kind::Script => vec![(PLUGINS, "script".to_owned())],
            None => Vec::new(),
        };
        let listed = command::list(source, &folder_of(source), &variables);

        // A source that has failed is reported first, because it can make later sources fail too.
        let failed = failed_sources.map_or(Ok(None), |plugin| plugin.first());
        if let Ok(Some(file)) = &failed {
            return Err(fault_of_source(file));
        }
        let json = listed.map_err(|error| match error {
            CaptureError::Failed { .. } if origin.has_vault => {
                Fault::AnsibleWithVault { command: self.command_for_user(source) }
            }
            error => Fault::Ansible(error.to_string()),
        })?;
        failed?;
        Ok(String::from_utf8_lossy(&json).into_owned())
    }

    /// Returns a shell command that shows why Ansible cannot list `source`, and logs no secret.
    fn command_for_user(self, source: &Path) -> String {
        let only_scripts = (self == Kind::Script).then_some((PLUGINS, "script"));
        let variables = [STRICT, NO_LOG].into_iter().chain(only_scripts);
        let prefix = String::from_iter(variables.map(|(name, value)| format!("{name}={value} ")));
        format!("{prefix}{PROGRAM} --list -i {} --output /dev/null", quoted(source))
    }
}

/// Describes the failure of `file`, which is a script or a JSON file in an inventory directory.
fn fault_of_source(file: &Path) -> Fault {
    let mut start = Vec::new();
    let read = File::open(file).and_then(|open| open.take(256).read_to_end(&mut start));
    match read {
        Err(error) => Fault::Unreadable(error.to_string()),
        Ok(_) if !is_program(start.trim_ascii_start()) => Fault::SourceNotJson(quoted(file)),
        Ok(_) if !is_executable(file) => Fault::NotExecutable(quoted(file)),
        Ok(_) => Fault::ScriptFailed(quoted(file)),
    }
}

/// Returns whether a file that begins with `start` is a script or a binary.
fn is_program(start: &[u8]) -> bool {
    start.starts_with(b"#!") || start.starts_with(b"\x7fELF")
}

/// Returns the directory that holds the `group_vars/` and `host_vars/` of the inventory `source`.
fn folder_of(source: &Path) -> PathBuf {
    let mut folder = Path::new(".").join(source);
    if !source.is_dir() {
        folder.pop();
    }
    folder
}

fn quoted(path: &Path) -> String {
    shell_words::quote(&path.to_string_lossy()).into_owned()
}

fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|found| found.permissions().mode() & 0o111 != 0)
}

/// Returns whether `path` is an encrypted file, or a directory that contains one.
fn has_encrypted_file(path: &Path, levels: usize) -> bool {
    if path.is_file() {
        let mut start = [0; VAULT_MARK.len()];
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut start));
        return read.is_ok() && start == VAULT_MARK.as_bytes();
    }
    let mut entries = path.read_dir().into_iter().flatten().flatten();
    // Assume the worst of a directory that is too deep to search.
    entries.any(|entry| levels == 0 || has_encrypted_file(&entry.path(), levels - 1))
}

/// Guesses whether a file that is not a YAML mapping is in another format, such as INI. If not, the
/// file is treated as broken YAML, because the YAML parser's error is then more useful.
fn is_other_format(file: &Path, text: &str) -> bool {
    let has_content = |line: &&str| !line.is_empty() && !line.starts_with(['#', ';']);
    let Some(first) = text.lines().map(str::trim).find(has_content) else { return false };
    let looks_like_yaml =
        first.starts_with(['{', '-', '%']) || first.contains(": ") || first.ends_with(':');
    if looks_like_yaml {
        return false;
    }
    let extension = file.extension().unwrap_or_default().to_ascii_lowercase();
    let is_named_yaml = ["yaml", "yml", "json"].iter().any(|name| extension == *name);
    let is_ini_section = first.starts_with('[') && !first.contains([',', '"', '\'', '{']);
    !is_named_yaml || is_ini_section || first.contains('=')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_not_yaml_is_left_to_ansible() {
        let other = Some(Kind::OtherFormat);
        for (name, text, kind) in [
            ("hosts", "[coord]\nn1 ansible_host=127.0.0.1\n", other),
            ("hosts", "; hosts\n\n[coord:children]\nweb\n", other),
            ("hosts", "n1\nn2\n", other),
            ("hosts.yml", "n1 paxos_id=1\n[web]\nn1\n", other),
            ("hosts.toml", "[all.vars]\npaxos_cluster = \"c\"\n", other),
            ("hosts", "#!/bin/sh\necho '{}'\n", Some(Kind::Script)),
            ("aws_ec2.yml", "# ours\nplugin: amazon.aws.aws_ec2\n", Some(Kind::Plugin)),
            ("hosts.yml", "$ANSIBLE_VAULT;1.1;AES256\n3132\n", Some(Kind::Encrypted)),
            ("hosts.yml", "plugin:\n  hosts:\n", None),
            ("hosts.ini", "all: {hosts: {n1: {x: a=b}}}", None),
            ("hosts", "---\nall:\n\thosts:\n", None),
            ("hosts", "all:\n\thosts:\n", None),
            ("hosts.yml", "[a, b]", None),
            ("hosts", "", None),
        ] {
            assert_eq!(Kind::of(Path::new(name), text), kind, "{name}: {text}");
        }
    }
}
