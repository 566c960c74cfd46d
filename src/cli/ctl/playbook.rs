//! Recognises an Ansible playbook that was given in place of an inventory.

use paxos_ssh_controller::desired::problem::init_hint;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::Path;

/// Returns an error if `text` looks like a playbook.
pub(super) fn refusal(file: &Path, text: &str) -> Option<Failure> {
    if !(text.lines().any(|line| line.starts_with("- ")) && text.contains("hosts:")) {
        return None;
    }
    let message = format!("{} looks like a playbook, which paxos-ctl does not use", file.display());
    let hint = format!("give only the inventory. {}", init_hint());
    Some(Failure::new(Code::BadSettings, message, hint))
}
