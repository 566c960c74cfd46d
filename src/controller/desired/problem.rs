//! The errors that an inventory can have. Each error includes its file, its line and advice on how
//! to fix it.

use crate::host::reach::capture::OUTPUT_BYTES_MAX;
use paxos_ssh_core::paxos::quorum::QuorumError;
use paxos_ssh_interface::files::yaml::{FILE_BYTES_MAX, YamlFault};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::fmt;
use std::path::PathBuf;
use thiserror::Error;

/// One mistake in an inventory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The file that contains the mistake.
    pub file: PathBuf,
    /// The line number, starting at 1. It is 0 for a problem with the whole file.
    pub line: u64,
    /// The kind of mistake.
    pub fault: Fault,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.file.display(), self.fault),
            line => write!(f, "{}:{line}: {}", self.file.display(), self.fault),
        }
    }
}

/// The kinds of mistake in an inventory.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "each error message explains its fields")]
pub enum Fault {
    /// The file cannot be read.
    #[error("cannot read the file: {0}; give the path of an inventory file")]
    Unreadable(String),
    /// The file is not valid YAML, or exceeds a limit.
    #[error(transparent)]
    Yaml(#[from] YamlFault),
    /// A mapping has a duplicate key.
    #[error("duplicate key \"{0}\"; remove one")]
    Twice(String),
    /// A size or nesting limit is exceeded.
    #[error("more than {max} {what}, which is the limit; split it up, or check for a mistake")]
    Limit {
        /// What there are too many of, as a plural noun for the message.
        what: &'static str,
        max: usize,
    },
    /// Only Ansible can read the inventory, for the given reason, and it is not installed.
    #[error(
        "this inventory {0}, so reading it needs ansible-inventory, which is not on the PATH; \
         install Ansible (the package ansible-core)"
    )]
    NoAnsible(&'static str),
    /// Ansible could not list the inventory.
    #[error("ansible-inventory {0}")]
    Ansible(String),
    /// Ansible could not list an inventory that has encrypted files.
    #[error(
        "Ansible cannot read this inventory, which has files that are encrypted with \
         ansible-vault. If it lacks the password, set ANSIBLE_VAULT_PASSWORD_FILE to a file that \
         holds it, or set ANSIBLE_ASK_VAULT_PASS=1. Its error may quote a secret, so it is not \
         shown here; to see it, run: {command}"
    )]
    AnsibleWithVault { command: String },
    /// An inventory script lacks the permission to run. Holds its path, quoted for a shell.
    #[error("the inventory script is not executable; run: chmod +x {0}")]
    NotExecutable(String),
    /// A script in an inventory directory has failed. Holds its path, quoted for a shell.
    #[error(
        "the inventory script {0} has failed, or ansible.cfg does not enable scripts; to see its \
         error, run: {0} --list"
    )]
    ScriptFailed(String),
    /// A file in an inventory directory should be JSON, but is empty or invalid.
    #[error("{0} is not valid JSON, and may have been cut off; fix it or remove it")]
    SourceNotJson(String),
    /// Ansible's settings cannot be read.
    #[error("ansible-config {0}; to test it, run: ansible-config dump")]
    AnsibleSettings(String),
    /// Our plugin for inventory directories cannot be used.
    #[error(
        "cannot add the plugin that detects failed inventory scripts: {0}; check that TMPDIR is \
         writable, and that ansible-core is 2.19 or later"
    )]
    AnsiblePlugin(String),
    /// Ansible has replaced text in a saved listing. Holds where the replacement was found.
    #[error(
        "{0} contains $REDACTED$, which Ansible prints in place of any text that is also a value \
         in a vault; pass the inventory itself, or save its listing with the option --output of \
         ansible-inventory"
    )]
    Masked(String),
    /// Ansible has read a value as infinite, or as not a number.
    #[error(
        "Ansible reads {variable} as a number that is not finite; if it is text, set it in a YAML \
         file, in quotes"
    )]
    NotFinite { variable: String },
    /// An inventory file is too large.
    #[error(
        "more than {FILE_BYTES_MAX} bytes in one file, which is the limit (for a listing of \
         Ansible it is {OUTPUT_BYTES_MAX} bytes); split it up, or check for a mistake"
    )]
    TooLarge,
    /// The JSON is not what Ansible prints.
    #[error("this is not the output of `ansible-inventory --list` without further options: {0}")]
    Listing(String),
    /// An invalid value that may come from an encrypted file.
    #[error("{variable} must be {wanted}; its value is not shown, because it may be from a vault")]
    Concealed { variable: String, wanted: &'static str },
    /// A value has the wrong YAML type.
    #[error("{what} is {found}, but must be {wanted}")]
    Shape { what: String, found: &'static str, wanted: &'static str },
    /// A group may hold `hosts`, `children` and `vars` only.
    #[error("unexpected key {key:?} in group {group}; use only hosts, children and vars")]
    GroupKey { group: String, key: String },
    /// The groups form a cycle.
    #[error("group {0} is its own descendant; remove a child group to break the cycle")]
    GroupLoop(String),
    /// A host range is malformed.
    #[error("invalid host range \"{0}\"; use node[1:5] or node[a:e]")]
    Range(String),
    /// The inventory has too many hosts.
    #[error("more than {0} hosts; check the ranges")]
    TooManyHosts(usize),
    /// A variable name is misspelt, or starts with `paxos_` but is unknown.
    #[error("unknown variable {}; {}", name.escape_debug(), match nearest {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => "paxos_* variables are listed in docs/reference/inventory.md".to_owned(),
    })]
    UnknownVariable { name: String, nearest: Option<String> },
    /// A group name is misspelt, or starts with `paxos_` but is unknown.
    #[error("unknown group {}; {}", name.escape_debug(), match nearest {
        Some(nearest) => format!("did you mean {nearest}?"),
        None => "the groups are paxos_proposers, paxos_acceptors, paxos_learners and paxos_clients"
            .to_owned(),
    })]
    UnknownGroup { name: String, nearest: Option<String> },
    /// An entry of `paxos_people` is invalid.
    #[error("paxos_people: invalid entry {name}: {reason}")]
    Person { name: String, reason: String },
    /// A variable has an invalid value.
    #[error("{variable} is {value:?}, but must be {wanted}")]
    Value { variable: String, value: String, wanted: &'static str },
    /// A setting is invalid. The message starts with the name of the variable that contains it.
    #[error("{0}")]
    Setting(String),
    /// A setting cannot be set directly, because it is derived from other parts of the inventory.
    #[error("paxos_settings: {key} cannot be set here; use {instead}")]
    SetElsewhere { key: String, instead: &'static str },
    /// A value contains a Jinja template, which only Ansible can expand.
    #[error(
        "{variable} is the template {value:?}; templates are not supported, so use a literal value"
    )]
    Template { variable: String, value: String },
    /// A value that only Ansible can decrypt.
    #[error(
        "{variable} is encrypted with ansible-vault, which is not supported; use a plain value"
    )]
    Encrypted { variable: String },
    /// A variable of Ansible's kubectl plugin is unsupported, and belongs in a kubeconfig file
    /// instead.
    #[error(
        "{variable} has no effect here; move the setting to a kubeconfig file, and set \
         ansible_kubectl_kubeconfig to its path"
    )]
    NotInKubeconfig { variable: &'static str },
    /// A value contains a character that is not valid UTF-8.
    #[error("{variable} is {value:?}, which is not valid UTF-8; save the file as UTF-8")]
    LostLetter {
        variable: String,
        /// The value, with replacement characters for the invalid bytes.
        value: String,
    },
    /// A required variable is missing.
    #[error("host {host} has no {variable}; {hint}")]
    Missing { host: String, variable: &'static str, hint: &'static str },
    /// No host belongs to any cluster.
    #[error("no host has paxos_cluster; set it under all: vars: and give each host a paxos_id")]
    NoNodes,
    /// No nodes were found, and `hosts`, `vars` or `children` appears where a group name is
    /// expected.
    #[error("found \"{0}\" where a group name is expected; put it under all:")]
    NotInGroup(&'static str),
    /// The inventory contains hosts of more than one cluster.
    #[error(
        "host {host} is in cluster {cluster}, but {other_host} is in {other}; \
         keep one inventory per cluster"
    )]
    SeveralClusters { host: String, cluster: String, other_host: String, other: String },
    /// A node or cluster name is not usable in certificate principals and file paths.
    #[error(
        "invalid {1} name \"{0}\"; use at most 63 lower-case letters, digits, \"-\" and \".\", \
         starting with a letter or a digit"
    )]
    Name(String, &'static str),
    /// Two nodes have the same ID.
    #[error("hosts {first} and {second} both have paxos_id {id}; give each a unique id")]
    IdTwice { id: u64, first: String, second: String },
    /// A proposer ID is outside the range 0 to 99.
    #[error(
        "proposer id {id} of host {host} is above 99; set paxos_proposer_id to an unused id from \
         0 to 99"
    )]
    ProposerId { host: String, id: u64 },
    /// Two proposers have the same proposer ID.
    #[error(
        "hosts {first} and {second} both have proposer id {id}; give one of them an unused \
         paxos_proposer_id from 0 to 99"
    )]
    ProposerIdTwice { id: u8, first: String, second: String },
    /// Two nodes have the same address and port.
    #[error(
        "hosts {first} and {second} both have the address {address}; set paxos_port for one of \
         them"
    )]
    AddressTwice { address: String, first: String, second: String },
    /// Two nodes on the same host use the same directory.
    #[error(
        "hosts {first} and {second} both use the directory {directory}; set paxos_data_dir for \
         one of them"
    )]
    DirectoryTwice { directory: String, first: String, second: String },
    /// A cluster-wide variable has different values on different hosts.
    #[error(
        "host {host} has a different {variable} than {other_host}; set it once, under all: vars:"
    )]
    Differs { host: String, variable: &'static str, other_host: String },
    /// The quorum sizes are invalid.
    #[error("{0}; fix paxos_quorum_phase1 and paxos_quorum_phase2, or omit both to use majorities")]
    Quorum(QuorumError),
    /// No host has a required role.
    #[error("no host is {role}; put at least one into the group {group}")]
    NoRole {
        /// The role's name with its article, such as "an acceptor".
        role: &'static str,
        group: &'static str,
    },
}

impl Fault {
    /// Returns the fault without the value that it quotes.
    pub(super) fn concealed(self) -> Fault {
        let (variable, wanted) = match self {
            Fault::Value { variable, wanted, .. } => (variable, wanted),
            Fault::Template { variable, .. } => (variable, "a literal value, and not a template"),
            Fault::LostLetter { variable, .. } => (variable, "valid UTF-8"),
            other => return other,
        };
        Fault::Concealed { variable, wanted }
    }
}

/// All problems found in an inventory, sorted by file and line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InventoryError {
    /// The problems. The list is never empty.
    pub problems: Vec<Problem>,
}

impl fmt::Display for InventoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<String> = self.problems.iter().map(Problem::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for InventoryError {}

impl From<InventoryError> for Failure {
    fn from(error: InventoryError) -> Failure {
        let count = error.problems.len();
        let message = match count {
            1 => format!("the inventory cannot be used: {error}"),
            _ => format!("the inventory cannot be used, for {count} reasons:\n{error}"),
        };
        let hint = format!("fix the inventory and try again; nothing was changed. {}", init_hint());
        Failure::new(Code::BadSettings, message, hint)
    }
}

/// Returns the sentence that tells a user without a usable inventory how to get one.
pub fn init_hint() -> String {
    ctl_hint!("To print a starter inventory, run {} or {}", "init HOST", "init --local")
}
