//! Runs `ansible-inventory` to list the inventories that only Ansible can read: INI files,
//! directories, scripts, plugin configurations, and anything with encrypted files.
//!
//! The listing contains the decrypted secrets of the whole fleet. It is never written to a file,
//! and only the `paxos_*` and `ansible_*` variables are taken from it. Ansible's error messages can
//! quote a decrypted file, so they are passed on only if the inventory has no such file.

use super::groups::{Origin, VAULT_MARK};
use super::problem::Fault;
use super::yaml::{self, Value};
use crate::host::reach::capture::{CaptureError, capture};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const PROGRAM: &str = "ansible-inventory";

/// The timeout for a listing. A plugin may query a cloud, and Ansible may ask for a password.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Makes Ansible fail for a source that it cannot parse. By default it warns, and lists the rest.
const STRICT: &str = "ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED";

/// Selects the plugins that may read a source.
const PLUGINS: &str = "ANSIBLE_INVENTORY_ENABLED";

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
        let is_program = text.starts_with("#!") || text.starts_with("\x7fELF");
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
        let mut variables = vec![(STRICT, "1")];
        if self == Kind::Script {
            if !is_executable(source) {
                return Err(Fault::NotExecutable(quoted(source)));
            }
            // Otherwise Ansible reads a script that has failed as an INI file, which can succeed.
            variables.push((PLUGINS, "script"));
        }
        let mut command = Command::new(PROGRAM);
        command.arg("--list").arg("--inventory").arg(Path::new(".").join(source));
        // Without this option, the variable files in the working directory would override those of
        // the inventory.
        command.arg("--playbook-dir").arg(folder_of(source));
        // `UNPARSED_FAILED` makes Ansible fail for an empty directory, which `STRICT` does not
        // cover. `EXPORT=0` makes Ansible resolve group variables, whatever its configuration says.
        command.env("ANSIBLE_INVENTORY_UNPARSED_FAILED", "1").env("ANSIBLE_INVENTORY_EXPORT", "0");
        command.envs(variables.iter().copied());
        match capture(&mut command, TIMEOUT) {
            Ok(json) => Ok(String::from_utf8_lossy(&json).into_owned()),
            Err(CaptureError::Missing) => Err(Fault::NoAnsible(self.description())),
            Err(CaptureError::Failed { .. }) if origin.has_vault => {
                let words = variables.iter().map(|(name, value)| format!("{name}={value} "));
                let prefix = String::from_iter(words);
                let command = format!("{prefix}{PROGRAM} --list -i {} >/dev/null", quoted(source));
                Err(Fault::AnsibleWithVault { command })
            }
            Err(error) => Err(Fault::Ansible(error.to_string())),
        }
    }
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
