//! Detects the Ansible inventory formats that `paxos-ctl` does not support: INI files, plugin
//! configurations and inventory scripts. The user then gets a conversion hint instead of a YAML
//! syntax error.

use crate::desired::problem::init_hint;
use crate::wire::error::{Code, Failure};
use std::path::{Path, PathBuf};

/// Returns an error if the inventory is in an unsupported format, or `None` if it appears to be
/// plain YAML.
pub(crate) fn refusal(file: &Path, text: &str) -> Option<Failure> {
    let path = file.to_string_lossy();
    if text.lines().any(|line| line.starts_with("- ")) && text.contains("hosts:") {
        let message = format!("{path} looks like a playbook, which paxos-ctl does not use");
        let hint = format!("give only the inventory. {}", init_hint());
        return Some(Failure::new(Code::BadSettings, message, hint));
    }
    let form = form(text)?;
    let message = format!("{path} is {form}, but only YAML inventories are supported");
    let hint = format!(
        "convert it: ansible-inventory -i {} --list --yaml > {}\n{}",
        shell_words::quote(&path),
        shell_words::quote(&converted_path(file).to_string_lossy()),
        init_hint()
    );
    Some(Failure::new(Code::BadSettings, message, hint))
}

/// Returns the output path for the suggested command `ansible-inventory … > PATH`. The path must
/// differ from `file`. Otherwise the shell's redirection would truncate the inventory before the
/// command could read it.
fn converted_path(file: &Path) -> PathBuf {
    let converted = file.with_extension("yaml");
    if converted != file {
        return converted;
    }
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    file.with_file_name(format!("{name}-converted.yaml"))
}

fn form(text: &str) -> Option<&'static str> {
    let names_plugin =
        |line: &str| line.strip_prefix("plugin:").is_some_and(|n| !n.trim().is_empty());
    match text {
        _ if text.starts_with("#!") => Some("a program that prints an inventory"),
        _ if text.lines().any(names_plugin) => Some("the configuration of an inventory plugin"),
        _ => is_ini(text).then_some("an INI inventory"),
    }
}

/// Returns whether `text` starts with an INI section header or a line of the form
/// `host name=value`.
fn is_ini(text: &str) -> bool {
    let has_content = |line: &&str| !line.is_empty() && !line.starts_with(['#', ';']);
    let Some(first) = text.lines().map(str::trim).find(has_content) else { return false };
    let section = first.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    match section {
        Some((name, _comment)) => !name.is_empty() && !name.contains([',', '"', '\'', '{']),
        None => {
            let variable =
                |word: &str| word.split_once('=').map_or("", |(name, _)| name).to_owned();
            let is_name = |name: &str| {
                !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            };
            !first.contains(": ") && first.split_whitespace().skip(1).any(|w| is_name(&variable(w)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_and_scripts_are_recognised_and_no_hint_overwrites_its_input() {
        assert_eq!(form("#!/bin/sh\necho '{}'\n"), Some("a program that prints an inventory"));
        let plugin = "# ours\nplugin: amazon.aws.aws_ec2\nregions: [eu]\n";
        assert_eq!(form(plugin), Some("the configuration of an inventory plugin"));
        assert_eq!(form("plugin:\n  hosts:\n"), None, "a group may have that name");
        assert_eq!(converted_path(Path::new("a/hosts.ini")), Path::new("a/hosts.yaml"));
        assert_eq!(converted_path(Path::new("hosts.yaml")), Path::new("hosts-converted.yaml"));
    }

    #[test]
    fn ini_is_detected_by_its_first_line() {
        for text in [
            "[coord]\nn1 ansible_host=127.0.0.1\n",
            "; hosts\n\n[coord:children]\nweb\n",
            "n1 ansible_host=10.0.0.1 paxos_id=1\n[web]\nn1\n",
        ] {
            assert!(is_ini(text), "{text}");
        }
        for text in [
            "",
            "all:\n  hosts:\n",
            "all: {hosts: {n1: {x: a=b}}}",
            "[a, b]",
            "---\nall:\n",
            "n1\n",
        ] {
            assert!(!is_ini(text), "{text}");
        }
    }
}
