//! The errors that an inventory can have. Each error includes its file, its line and advice on how
//! to fix it.

use crate::files::yaml::YamlFault;
use crate::paxos::quorum::QuorumError;
use crate::wire::error::{Code, Failure};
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
#[expect(missing_docs, reason = "the text of each error says what its fields are")]
pub enum Fault {
    /// The file cannot be read.
    #[error("cannot read it: {0}; give the path of an inventory file")]
    Unreadable(String),
    /// The file is not valid YAML, or exceeds a limit.
    #[error(transparent)]
    Yaml(#[from] YamlFault),
    /// A mapping has a duplicate key.
    #[error("\"{0}\" stands here a second time; remove one")]
    Twice(String),
    /// A size or nesting limit is exceeded.
    #[error("more than {max} {what}, which is the limit; split it up, or check it for a slip")]
    Limit {
        /// What there are too many of, as a plural noun for the message.
        what: &'static str,
        max: usize,
    },
    /// The inventory is encrypted.
    #[error("ansible-vault encrypted this file; run `ansible-vault view` and use its output")]
    EncryptedFile,
    /// A value has the wrong YAML type.
    #[error("{what} is {found}, but must be {wanted}; mend it")]
    Shape { what: String, found: &'static str, wanted: &'static str },
    /// A group may hold `hosts`, `children` and `vars` only.
    #[error("group {group} has {key:?}; a group holds hosts, children and vars, nothing else")]
    GroupKey { group: String, key: String },
    /// The groups form a cycle.
    #[error("group {0} is its own descendant; take one of the children away")]
    GroupLoop(String),
    /// A host range is malformed.
    #[error("\"{0}\" is no range of hosts; write node[1:5] or node[a:e]")]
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
    #[error("paxos_people: {name} is not usable: {reason}; mend it")]
    Person { name: String, reason: String },
    /// A variable has an invalid value.
    #[error("{variable} is {value:?}, but must be {wanted}")]
    Value { variable: String, value: String, wanted: &'static str },
    /// A warning that an invalid value is ignored. It is not an error, because the first release
    /// accepted any value, and inventories written for that release must keep working.
    #[error("{variable} is {value:?}, which has no effect; write {wanted}")]
    NoEffect { variable: &'static str, value: String, wanted: &'static str },
    /// A setting is invalid. The message starts with the name of the variable that contains it.
    #[error("{0}")]
    Setting(String),
    /// A setting cannot be set directly, because it is derived from other parts of the inventory.
    #[error("paxos_settings: {key} cannot be set here; use {instead}")]
    SetElsewhere { key: String, instead: &'static str },
    /// A value contains a Jinja template, which only Ansible can expand.
    #[error(
        "{variable} is the template {value:?}; templates are not filled in here, write the value"
    )]
    Template { variable: String, value: String },
    /// A value that only Ansible can decrypt.
    #[error("{variable} is encrypted with ansible-vault, which is not read here; write the value")]
    Encrypted { variable: String },
    /// A variable of Ansible's kubectl plugin is unsupported, and belongs in a kubeconfig file
    /// instead.
    #[error(
        "{variable} has no effect here; write what it says into a kubeconfig file, and name it \
         with ansible_kubectl_kubeconfig"
    )]
    NotInKubeconfig { variable: &'static str },
    /// A value contains a character that is not valid UTF-8.
    #[error("{variable} is {value:?}, with a letter that is not UTF-8; save the file as UTF-8")]
    LostLetter {
        variable: String,
        /// The value, with replacement characters for the invalid bytes.
        value: String,
    },
    /// A required variable is missing, and may be defined in an encrypted file that was skipped.
    #[error(
        "ansible-vault encrypted this file, so it was passed over; \
         if it has {variable}, write that into a plain file"
    )]
    PassedOver { variable: &'static str },
    /// A required variable is missing.
    #[error("host {host} has no {variable}; {hint}")]
    Missing { host: String, variable: &'static str, hint: &'static str },
    /// No host belongs to any cluster.
    #[error("no host has paxos_cluster; set it under all: vars: and give each host a paxos_id")]
    NoNodes,
    /// No nodes were found, and `hosts`, `vars` or `children` appears where a group name is
    /// expected.
    #[error("\"{0}\" stands here as if it were a group; put it under all:")]
    NotInGroup(&'static str),
    /// The inventory contains hosts of more than one cluster.
    #[error(
        "host {host} is in cluster {cluster}, but {other_host} is in {other}; \
         keep one inventory per cluster"
    )]
    SeveralClusters { host: String, cluster: String, other_host: String, other: String },
    /// A node or cluster name is not usable in certificate principals and file paths.
    #[error(
        "\"{0}\" cannot name a {1}; use lower-case letters, digits, \"-\" and \".\", at most 63, \
         beginning with a letter or a digit"
    )]
    Name(String, &'static str),
    /// Two nodes have the same ID.
    #[error("hosts {first} and {second} both have paxos_id {id}; give each an id of its own")]
    IdTwice { id: u64, first: String, second: String },
    /// A proposer ID is outside the range 0 to 99.
    #[error(
        "proposer id {id} of host {host} is above 99; \
         set paxos_proposer_id to a free one of 0 to 99"
    )]
    ProposerId { host: String, id: u64 },
    /// Two proposers have the same proposer ID.
    #[error(
        "hosts {first} and {second} both have proposer id {id}; \
         set paxos_proposer_id of one to a free one of 0 to 99"
    )]
    ProposerIdTwice { id: u8, first: String, second: String },
    /// Two nodes have the same address and port.
    #[error("hosts {first} and {second} both have the address {address}; set paxos_port of one")]
    AddressTwice { address: String, first: String, second: String },
    /// Two nodes on the same host use the same directory.
    #[error(
        "hosts {first} and {second} both use the directory {directory}; set paxos_data_dir of one"
    )]
    DirectoryTwice { directory: String, first: String, second: String },
    /// A cluster-wide variable has different values on different hosts.
    #[error("host {host} has another {variable} than {other_host}; set it once, under all: vars:")]
    Differs { host: String, variable: &'static str, other_host: String },
    /// The quorum sizes are invalid.
    #[error(
        "{0}; mend paxos_quorum_phase1 and paxos_quorum_phase2, or leave both out for majorities"
    )]
    Quorum(QuorumError),
    /// No host has a required role.
    #[error("no host is {role}; put at least one into the group {group}")]
    NoRole {
        /// The role's name with its article, such as "an acceptor".
        role: &'static str,
        group: &'static str,
    },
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
        Failure::new(
            Code::BadSettings,
            message,
            "mend the inventory and try again; nothing was changed",
        )
    }
}
