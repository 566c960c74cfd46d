//! Errors from reading or creating keys, each with a hint on what to do next.
//!
//! A message must never include a private key or a passphrase.

use paxos_ssh_interface::advice::{Advise, decode, rounded};
use paxos_ssh_interface::transport::client::config_text::Unwritable;
use paxos_ssh_interface::transport::pki::bundle::{BundleError, CaRole};
use paxos_ssh_interface::transport::pki::certify::IssueError;
use paxos_ssh_interface::transport::pki::identity::TrustError;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The hint for a CA's private key that is missing.
const FIND_KEY: &str = "put it back for this command, or add it to an ssh-agent (ssh-add, \
    SSH_AUTH_SOCK); if another operator has replaced that key, copy it from their keys directory";

/// Why keys could not be read or made.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each error message explains its variant")]
pub enum KeysError {
    #[error("no keys for cluster {cluster} found in {directory}; {}", self.hint())]
    Missing { cluster: String, directory: PathBuf },
    #[error("the keys in {directory} belong to cluster {found}, not {wanted}; {}", self.hint())]
    OtherCluster { directory: PathBuf, found: String, wanted: String },
    #[error("{directory} has been used before, but {missing} is missing; {}", self.hint())]
    Incomplete { directory: PathBuf, missing: &'static str },
    #[error("{path} is not usable: {reason}; {}", self.hint())]
    Malformed { path: PathBuf, reason: String },
    #[error(
        "another paxos-ctl{} is using {directory}; {}",
        .pid.map_or_else(String::new, |pid| format!(" (pid {pid})")), self.hint()
    )]
    Busy { directory: PathBuf, pid: Option<u32> },
    #[error("cannot {what} {path}: {source}; {}", self.hint())]
    File { what: &'static str, path: PathBuf, source: io::Error },
    #[error("invalid certificate lifetime {}; {}", rounded(*.0), self.hint())]
    Lifetime(Duration),
    #[error("the key of {name} in the inventory is not usable: {reason}")]
    PlainKey { name: String, reason: String },
    #[error("{0:?} cannot be written into an ssh_config; {hint}", hint = self.hint())]
    Path(PathBuf),
    #[error(transparent)]
    SshConfig(#[from] Unwritable),
    /// A CA's private key is neither in one of `paths` nor in the ssh-agent. `agent` explains why
    /// the ssh-agent could not provide it.
    #[error(
        "the {role} key {print} is needed to sign, but was not found in {}, and {agent}; {}",
        .paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", "),
        self.hint()
    )]
    NoSigner { role: CaRole, print: String, paths: Vec<PathBuf>, agent: String },
    #[error("{path} has a passphrase: {why}; {next}")]
    Locked { path: PathBuf, why: String, next: &'static str },
    #[error(
        "the {role} key is kept in an ssh-agent, but its replacement would be written to disk \
         without a passphrase; {}",
        self.hint()
    )]
    NeedsSuccessor { role: CaRole, path: PathBuf },
    #[error("interrupted at the passphrase prompt; {}", self.hint())]
    Interrupted,
    #[error("{0} was not issued with these keys; {hint}", hint = self.hint())]
    NotIssued(String),
    #[error("the certificate of {0} is revoked; {hint}", hint = self.hint())]
    Rejected(String),
    #[error("the certificate of {0} is from a CA that was replaced; {hint}", hint = self.hint())]
    CaReplaced(String),
    #[error("a certificate of {0} was not written by paxos-ctl; {hint}", hint = self.hint())]
    Forged(String),
    #[error("{0} is both a node and a person; {hint}", hint = self.hint())]
    Ambiguous(String),
    /// A CA cannot be revoked, because that would invalidate every certificate it signed.
    #[error(
        "{print} is the {role} CA; revoking it would immediately lock out everyone whose \
         certificate it signed; {}",
        self.hint()
    )]
    RevokedCa { print: String, role: CaRole },
    /// A certificate cannot be issued for a revoked key.
    #[error("the key {print} of {name} is revoked; {}", self.hint())]
    RevokedKey { name: String, print: String, next: &'static str },
    #[error("{path}: {source}")]
    Bundle { path: PathBuf, source: BundleError },
    #[error(transparent)]
    Load(#[from] TrustError),
    #[error(transparent)]
    Issue(#[from] IssueError),
}

impl Advise for KeysError {
    fn hint(&self) -> String {
        let hint: &str = match self {
            Self::Missing { .. } => "run deploy to create them, or specify --keys-dir",
            Self::OtherCluster { wanted, .. } => &format!("specify the --keys-dir of {wanted}"),
            Self::Incomplete { .. } => {
                "restore it from a backup, because a new one would not match this cluster"
            }
            Self::Malformed { .. } => "restore it from a backup",
            Self::Busy { .. } => "wait until it is done, or stop it",
            Self::File { .. } => "check its owner and the free disk space",
            Self::Lifetime(_) => "use a lifetime between 1 second and 366 days",
            Self::Path(_) => {
                "move the keys to a path without quotation marks, backslashes, dollar signs and \
                 control characters"
            }
            Self::NoSigner { role: CaRole::Root, .. } => &ctl_hint!(
                "{FIND_KEY}; if one of two root keys was lost during a rotation: {}",
                "keys repair"
            ),
            Self::NoSigner { .. } => {
                &ctl_hint!("{FIND_KEY}; if it is lost, replace it: {}", "keys repair")
            }
            Self::NeedsSuccessor { path, .. } => {
                let path = shell_words::quote(&path.to_string_lossy()).into_owned();
                &format!(
                    "create the new key with a passphrase, and repeat the command: ssh-keygen -t \
                     ed25519 -f {path} && ssh-add {path}"
                )
            }
            Self::Interrupted => "run the same command again",
            Self::NotIssued(_) => &ctl_hint!("{} shows the issued certificates", "keys list --all"),
            Self::Rejected(name) => {
                &ctl_hint!("issue a new one: {}", "keys issue {name} --role ROLE")
            }
            Self::CaReplaced(name) => &ctl_hint!(
                "check its key and permissions with {}, and then run: {}",
                "keys list --all",
                "keys renew --person {name} --recertify"
            ),
            Self::Forged(name) => &ctl_hint!(
                "the CA's key may be stolen; revoke the name with {}, and then issue it again",
                "keys revoke person:{name}"
            ),
            Self::Ambiguous(_) => "specify the serial number or the key file instead",
            Self::RevokedCa { role, .. } => &ctl_hint!("replace it: {}", "keys rotate --ca {role}"),
            Self::Locked { next, .. } | Self::RevokedKey { next, .. } => &decode(next),
            Self::PlainKey { .. } => "correct the inventory",
            Self::SshConfig(error) => &error.hint(),
            Self::Bundle { source, .. } => &source.hint(),
            Self::Load(error) => &error.hint(),
            Self::Issue(error) => &error.hint(),
        };
        hint.to_owned()
    }
}

impl KeysError {
    /// Returns whether the error only means that a signing key is currently unavailable: the key
    /// was not found, it could not be decrypted, or the ssh-agent refused to sign.
    pub(crate) fn is_key_unavailable(&self) -> bool {
        matches!(
            self,
            KeysError::NoSigner { .. }
                | KeysError::Locked { .. }
                | KeysError::Issue(IssueError::Refused { .. })
        )
    }

    /// Returns the kind of failure, for the exit status.
    pub(crate) fn failure_code(&self) -> Code {
        match self {
            KeysError::Busy { .. } => Code::Busy,
            KeysError::Lifetime(_)
            | KeysError::Ambiguous(_)
            | KeysError::Issue(IssueError::Name(_) | IssueError::Source(_)) => Code::Usage,
            KeysError::NotIssued(_) => Code::NotFound,
            KeysError::Issue(IssueError::Refused { .. }) => Code::Denied,
            KeysError::Interrupted => Code::Interrupted,
            KeysError::File { .. } | KeysError::Issue(_) => Code::Internal,
            _ => Code::BadSettings,
        }
    }

    pub(crate) fn malformed(path: &Path, reason: impl Into<String>) -> KeysError {
        KeysError::Malformed { path: path.to_owned(), reason: reason.into() }
    }

    pub(crate) fn file(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> KeysError {
        let path = path.to_owned();
        move |source| KeysError::File { what, path, source }
    }
}

impl From<KeysError> for Failure {
    fn from(error: KeysError) -> Failure {
        Failure::of(error.failure_code(), &error)
    }
}
