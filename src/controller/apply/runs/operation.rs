//! The operations that `paxos-ctl resume` can continue, and their encoding in a journal. A journal
//! is the file that records one run (one invocation) of a `paxos-ctl` command.
//!
//! A journal stores an operation as a verb and a list of arguments. Journals of earlier releases
//! must stay readable, so the order and spelling of the arguments must not change. The operations
//! of `paxos-ctl keys` are in
//! [`rotation::operation`](crate::apply::rotation::operation).

use crate::apply::deploy::revisions::{from_args, to_arg};
use crate::facts::journal::Run;
use crate::plan::MemberOptions;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::PathBuf;

/// The hint for a run that cannot be resumed.
pub(super) const REPEAT_HINT: &str = "run the same command again";

/// Selects the hosts to deploy to, and the members to remove or replace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeployOptions {
    /// A pattern of node and group names.
    pub limit: Option<String>,
    pub members: MemberOptions,
}

/// A multi-step change to a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Deploy(DeployOptions),
    /// Upgrades the nodes. `binary` is the path of the new binary. `program` is the
    /// [name](crate::host::program::Program::name) of that build, such as `0.1.0-ab`.
    Upgrade {
        program: String,
        binary: PathBuf,
    },
    Rollback {
        program: String,
        binary: Option<PathBuf>,
    },
    /// Raises the cluster version to this number, or by one if `None`.
    Raise(Option<u16>),
    /// Sets the number of voters.
    Scale(usize),
    /// Restarts these nodes, or all if the list is empty.
    Restart(Vec<String>),
    Restore {
        file: PathBuf,
        revision: Option<u64>,
    },
    /// Recovers from quorum loss, using the log of the surviving node `from`.
    Recover {
        from: String,
        lost: Vec<String>,
        revision: Option<u64>,
    },
}

impl Operation {
    /// The verbs of all variants.
    pub(super) const VERBS: [&str; 8] =
        ["deploy", "upgrade", "rollback", "raise", "scale", "restart", "restore", "recover"];

    /// Returns the operation's name. The name is written to the journal, and to the lock that the
    /// operation takes on each host.
    pub fn verb(&self) -> &'static str {
        match self {
            Operation::Deploy(_) => "deploy",
            Operation::Upgrade { .. } => "upgrade",
            Operation::Rollback { .. } => "rollback",
            Operation::Raise(_) => "raise",
            Operation::Scale(_) => "scale",
            Operation::Restart(_) => "restart",
            Operation::Restore { .. } => "restore",
            Operation::Recover { .. } => "recover",
        }
    }

    /// Returns the arguments to store in the journal.
    pub fn args(&self) -> Vec<String> {
        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        match self {
            Operation::Deploy(options) => options.args(),
            Operation::Upgrade { program, binary } => vec![program.clone(), text(binary)],
            Operation::Rollback { program, binary } => {
                [program.clone()].into_iter().chain(binary.as_ref().map(text)).collect()
            }
            Operation::Raise(version) => version.iter().map(u16::to_string).collect(),
            Operation::Scale(voters) => vec![voters.to_string()],
            Operation::Restart(nodes) => nodes.clone(),
            Operation::Restore { file, revision } => {
                [text(file)].into_iter().chain(to_arg(*revision)).collect()
            }
            Operation::Recover { from, lost, revision } => {
                [std::slice::from_ref(from), lost, to_arg(*revision).as_slice()].concat()
            }
        }
    }

    /// Reads the operation of a run. Fails if the run cannot be resumed.
    pub(super) fn of(run: &Run) -> Result<Operation, Failure> {
        let id = &run.id;
        let first = run.words.first();
        let program = first.cloned().unwrap_or_default();
        let binary = run.words.get(1).map(PathBuf::from);
        let (revision, other_args) = from_args(&run.words);
        match run.verb.as_str() {
            "deploy" => Ok(Operation::Deploy(DeployOptions::resumed(&run.words))),
            // If the journal lacks the binary's path, fall back to a deployment, which installs the
            // binary that the state file records.
            "upgrade" => match binary {
                Some(binary) => Ok(Operation::Upgrade { program, binary }),
                None => Ok(Operation::Deploy(DeployOptions::resumed(&[]))),
            },
            "rollback" => Ok(Operation::Rollback { program, binary }),
            "raise" => Ok(Operation::Raise(first.and_then(|arg| arg.parse().ok()))),
            "scale" => match first.and_then(|arg| arg.parse().ok()) {
                Some(voters) => Ok(Operation::Scale(voters)),
                None => Err(Failure::usage(format!("run {id} has no voter count"), REPEAT_HINT)),
            },
            "restart" => Ok(Operation::Restart(run.words.clone())),
            "restore" => match first {
                Some(file) => Ok(Operation::Restore { file: file.into(), revision }),
                None => Err(Failure::usage(format!("run {id} has no backup path"), REPEAT_HINT)),
            },
            "recover" => match other_args.split_first() {
                Some((from, lost)) => {
                    Ok(Operation::Recover { from: from.clone(), lost: lost.to_vec(), revision })
                }
                None => {
                    let message = format!("run {id} has no list of lost nodes");
                    let hint = ctl_hint!("repeat {} with the same options to continue", "recover");
                    Err(Failure::new(Code::BadSettings, message, hint))
                }
            },
            other => Err(Failure::usage(
                format!("cannot resume run {id}: {other} is not resumable"),
                REPEAT_HINT,
            )),
        }
    }
}

impl DeployOptions {
    fn args(&self) -> Vec<String> {
        let list = |flag: &str, names: &[String]| {
            (!names.is_empty()).then(|| format!("{flag} {}", names.join(",")))
        };
        let args = [
            list("--remove", &self.members.remove),
            list("--replace", &self.members.replace),
            self.members.purge.then(|| "--purge".to_owned()),
            self.limit.as_ref().map(|pattern| format!("--limit {pattern}")),
        ];
        args.into_iter().flatten().collect()
    }

    /// Parses the options of a resumed deployment from the arguments in its journal.
    pub(super) fn resumed(args: &[String]) -> DeployOptions {
        let value =
            |flag: &str| args.iter().find_map(|arg| arg.strip_prefix(flag)?.strip_prefix(' '));
        let list = |flag: &str| -> Vec<String> {
            value(flag).into_iter().flat_map(|names| names.split(',')).map(str::to_owned).collect()
        };
        let members = MemberOptions {
            remove: list("--remove"),
            purge: args.iter().any(|arg| arg == "--purge"),
            replace: list("--replace"),
            is_resumed: true,
        };
        DeployOptions { limit: value("--limit").map(str::to_owned), members }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned(args: &[&str]) -> Vec<String> {
        args.iter().map(|arg| (*arg).to_owned()).collect()
    }

    #[test]
    fn every_operation_has_its_released_form_in_the_journal() {
        let remove = owned(&["n4", "n5"]);
        let replace = owned(&["n2"]);
        let members = MemberOptions { remove, purge: true, replace, is_resumed: true };
        let deploy = Operation::Deploy(DeployOptions { limit: Some("n*".to_owned()), members });
        let program = || "0.1.0-ab".to_owned();
        let binary = || Some(PathBuf::from("/p"));
        let from = "n1".to_owned();
        let lost = owned(&["n2", "n3"]);
        let revision = Some(9);
        let cases: [(Operation, &[&str]); 8] = [
            (deploy, &["--remove n4,n5", "--replace n2", "--purge", "--limit n*"]),
            (Operation::Upgrade { program: program(), binary: "/p".into() }, &["0.1.0-ab", "/p"]),
            (Operation::Rollback { program: program(), binary: binary() }, &["0.1.0-ab", "/p"]),
            (Operation::Raise(Some(3)), &["3"]),
            (Operation::Scale(5), &["5"]),
            (Operation::Restart(owned(&["n1"])), &["n1"]),
            (Operation::Restore { file: "/b".into(), revision }, &["/b", "--revision=9"]),
            (Operation::Recover { from, lost, revision }, &["n1", "n2", "n3", "--revision=9"]),
        ];
        for ((operation, args), verb) in cases.into_iter().zip(Operation::VERBS) {
            assert_eq!((operation.verb(), operation.args()), (verb, owned(args)));
            assert_eq!(Operation::of(&Run::in_test(verb, args)).unwrap(), operation);
        }
    }

    #[test]
    fn a_run_without_its_arguments_or_of_another_verb_is_refused() {
        for verb in ["scale", "restore", "recover", "stop"] {
            assert!(Operation::of(&Run::in_test(verb, &[])).is_err(), "{verb}");
        }
    }
}
