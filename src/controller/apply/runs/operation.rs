//! The operations that `paxos-ctl resume` can continue, and their encoding in a journal.
//!
//! A journal stores an operation as a verb and a list of arguments. Journals of earlier releases
//! must stay readable, so the order and spelling of the arguments must not change.

use crate::apply::rotation::rotate::Goal;
use crate::facts::journal::Run;
use crate::plan::MemberOptions;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::path::PathBuf;

/// The common prefix of the verbs of `paxos-ctl keys`.
pub(super) const KEYS: &str = "keys ";

/// The verb that the daily renewal timer runs.
pub(super) const RENEW: &str = "keys renew";

/// `keys rotate` has this first argument if it rotates a node's key.
const NODE_ARG: &str = "--node";

/// `keys rotate` has this first argument if it renews all certificates from one CA.
const ALL_ARG: &str = "--all";

const REVISION_FLAG: &str = "--revision=";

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
///
/// Several variants have a field `epoch`. It holds the epoch of the newest trust bundle when the
/// run started. See [`Operation::continuation`].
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
    RotateCa {
        role: CaRole,
        goal: Goal,
        epoch: Option<u64>,
    },
    RotateNode {
        node: String,
        epoch: Option<u64>,
    },
    /// Renews all certificates that this CA signed.
    RenewAll(CaRole),
    UndoRotation {
        epoch: Option<u64>,
    },
    /// Delivers the newest keys, and continues a rotation that is under way.
    ResumeKeys(Goal),
    Revoke {
        target: String,
        reason: String,
        /// An ID that stays the same when the command is resumed.
        request: String,
    },
    /// Renews the certificates that are due. Holds the arguments of `keys renew`.
    Renew(Vec<String>),
}

/// Returns whether the command `verb` can be resumed. Commands that cannot be resumed write a
/// journal too, but only for auditing.
pub(super) fn is_resumable(verb: &str) -> bool {
    let others =
        ["deploy", "upgrade", "rollback", "raise", "scale", "restart", "restore", "recover"];
    verb.starts_with(KEYS) || others.contains(&verb)
}

impl Operation {
    /// Returns the operation's name. The name is written to the journal, and to the lock that the
    /// operation takes on each host.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::Deploy(_) => "deploy",
            Self::Upgrade { .. } => "upgrade",
            Self::Rollback { .. } => "rollback",
            Self::Raise(_) => "raise",
            Self::Scale(_) => "scale",
            Self::Restart(_) => "restart",
            Self::Restore { .. } => "restore",
            Self::Recover { .. } => "recover",
            Self::RotateCa { .. } | Self::RotateNode { .. } | Self::RenewAll(_) => "keys rotate",
            Self::UndoRotation { .. } => "keys rollback",
            Self::ResumeKeys(_) => "keys resume",
            Self::Revoke { .. } => "keys revoke",
            Self::Renew(_) => RENEW,
        }
    }

    /// Returns the arguments to store in the journal.
    pub fn args(&self) -> Vec<String> {
        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        let number = |epoch: &Option<u64>| epoch.map(|it| it.to_string()).unwrap_or_default();
        let flag = |revision: &Option<u64>| revision.map(|it| format!("{REVISION_FLAG}{it}"));
        match self {
            Self::Deploy(options) => options.args(),
            Self::Upgrade { program, binary } => vec![program.clone(), text(binary)],
            Self::Rollback { program, binary } => {
                [program.clone()].into_iter().chain(binary.as_ref().map(text)).collect()
            }
            Self::Raise(version) => version.iter().map(u16::to_string).collect(),
            Self::Scale(voters) => vec![voters.to_string()],
            Self::Restart(args) | Self::Renew(args) => args.clone(),
            Self::Restore { file, revision } => {
                [text(file)].into_iter().chain(flag(revision)).collect()
            }
            Self::Recover { from, lost, revision } => {
                [from].into_iter().chain(lost).cloned().chain(flag(revision)).collect()
            }
            Self::RotateCa { role, goal, epoch } => {
                vec![role.name().into(), number(epoch), goal.name().into()]
            }
            Self::RotateNode { node, epoch } => vec![NODE_ARG.into(), number(epoch), node.clone()],
            Self::RenewAll(role) => vec![ALL_ARG.into(), String::new(), role.name().into()],
            Self::UndoRotation { epoch } => vec![number(epoch)],
            Self::ResumeKeys(Goal::Done) => Vec::new(),
            Self::ResumeKeys(goal) => vec![goal.name().into()],
            Self::Revoke { target, reason, request } => {
                vec![target.clone(), reason.clone(), request.clone()]
            }
        }
    }

    /// Reads the operation that a run has requested. Fails if the run cannot be resumed.
    pub(super) fn of(run: &Run) -> Result<Operation, Failure> {
        let id = &run.id;
        let arg = |at: usize| run.words.get(at).cloned().unwrap_or_default();
        let path = |at: usize| run.words.get(at).map(PathBuf::from);
        let missing = |what: &str| Failure::usage(format!("run {id} has no {what}"), REPEAT_HINT);
        let mut flags = run.words.iter().filter_map(|word| word.strip_prefix(REVISION_FLAG));
        let revision = flags.find_map(|number| number.parse().ok());
        Ok(match run.verb.as_str() {
            "deploy" => Self::Deploy(DeployOptions::resumed(&run.words)),
            "upgrade" => {
                let binary = path(1).ok_or_else(|| missing("binary path"))?;
                Self::Upgrade { program: arg(0), binary }
            }
            "rollback" => Self::Rollback { program: arg(0), binary: path(1) },
            "raise" => Self::Raise(arg(0).parse().ok()),
            "scale" => Self::Scale(arg(0).parse().map_err(|_| missing("voter count"))?),
            "restart" => Self::Restart(run.words.clone()),
            "restore" => {
                Self::Restore { file: path(0).ok_or_else(|| missing("backup path"))?, revision }
            }
            "recover" => {
                let mut nodes = run.words.iter().filter(|word| !word.starts_with(REVISION_FLAG));
                let Some(from) = nodes.next().cloned() else {
                    let message = format!("run {id} has no list of lost nodes");
                    let hint = ctl_hint!("repeat {} with the same options to continue", "recover");
                    return Err(Failure::new(Code::BadSettings, message, hint));
                };
                Self::Recover { from, lost: nodes.cloned().collect(), revision }
            }
            "keys rotate" if arg(0) == ALL_ARG => {
                CaRole::from_name(&arg(2)).map_or(Self::ResumeKeys(Goal::Done), Self::RenewAll)
            }
            "keys rotate" if arg(0) == NODE_ARG => {
                Self::RotateNode { node: arg(2), epoch: arg(1).parse().ok() }
            }
            "keys rotate" => {
                let Some((role, goal)) = CaRole::from_name(&arg(0)).zip(Goal::named(&arg(2)))
                else {
                    let message = format!("run {id} has no record of what it was rotating");
                    let hint = ctl_hint!("{} continues an unfinished rotation", "keys resume");
                    return Err(Failure::new(Code::BadSettings, message, hint));
                };
                Self::RotateCa { role, goal, epoch: arg(1).parse().ok() }
            }
            "keys rollback" => Self::UndoRotation { epoch: arg(0).parse().ok() },
            "keys resume" => Self::ResumeKeys(Goal::named(&arg(0)).unwrap_or(Goal::Done)),
            "keys revoke" => {
                let request = run.words.get(2).cloned().ok_or_else(|| missing("request id"))?;
                Self::Revoke { target: arg(0), reason: arg(1), request }
            }
            RENEW => Self::Renew(run.words.clone()),
            // `keys repair` also delivers the newest keys, and ends a rotation.
            other if other.starts_with(KEYS) => Self::ResumeKeys(Goal::Done),
            other => {
                let message = format!("cannot resume run {id}: {other} is not resumable");
                return Err(Failure::usage(message, REPEAT_HINT));
            }
        })
    }

    /// Returns the operation that completes `run`, which has requested this operation. `current` is
    /// the epoch of the newest trust bundle.
    ///
    /// If a rotation has already changed the bundle, the keys directory records its progress, and
    /// `keys resume` continues it. Every other operation starts over.
    pub(super) fn continuation(self, run: &Run, current: u64) -> Operation {
        // If the run executed no step, any increase of the epoch was caused by another command.
        let began = |epoch: Option<u64>| run.steps > 0 && epoch.is_some_and(|it| current > it);
        match self {
            Self::RotateCa { goal, epoch, .. } if began(epoch) => Self::ResumeKeys(goal),
            Self::RotateNode { epoch, .. } | Self::UndoRotation { epoch } if began(epoch) => {
                Self::ResumeKeys(Goal::Done)
            }
            operation => operation,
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
            ..MemberOptions::default()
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

    fn read(verb: &str, args: &[&str]) -> Result<Operation, Failure> {
        Operation::of(&Run::in_test(verb, args))
    }

    #[test]
    fn every_operation_has_its_released_form_in_the_journal() {
        use Operation::*;
        let check = |operation: Operation, verb: &str, args: &[&str]| {
            assert_eq!((operation.verb(), operation.args()), (verb, owned(args)));
            assert_eq!(read(verb, args).unwrap(), operation);
            assert!(is_resumable(verb), "{verb}");
        };
        let remove = owned(&["n4", "n5"]);
        let replace = owned(&["n2"]);
        let members =
            MemberOptions { remove, purge: true, replace, is_resumed: true, ..Default::default() };
        let deploy = Deploy(DeployOptions { limit: Some("n*".to_owned()), members });
        check(deploy, "deploy", &["--remove n4,n5", "--replace n2", "--purge", "--limit n*"]);
        let program = "0.1.0-ab";
        check(
            Upgrade { program: program.into(), binary: "/p".into() },
            "upgrade",
            &[program, "/p"],
        );
        let binary = Some("/p".into());
        check(Rollback { program: program.into(), binary }, "rollback", &[program, "/p"]);
        check(Raise(Some(3)), "raise", &["3"]);
        check(Scale(5), "scale", &["5"]);
        check(Restart(owned(&["n1"])), "restart", &["n1"]);
        let revision = Some(9);
        check(Restore { file: "/b".into(), revision }, "restore", &["/b", "--revision=9"]);
        let recover = Recover { from: "n1".into(), lost: owned(&["n2", "n3"]), revision };
        check(recover, "recover", &["n1", "n2", "n3", "--revision=9"]);

        let role = CaRole::Peer;
        let goal = Goal::Learned;
        let epoch = Some(4);
        check(RotateCa { role, goal, epoch }, "keys rotate", &["peer", "4", "learned"]);
        check(RotateNode { node: "n1".into(), epoch }, "keys rotate", &["--node", "4", "n1"]);
        check(RenewAll(role), "keys rotate", &["--all", "", "peer"]);
        check(UndoRotation { epoch }, "keys rollback", &["4"]);
        check(ResumeKeys(goal), "keys resume", &["learned"]);
        check(ResumeKeys(Goal::Done), "keys resume", &[]);
        let revoke = Revoke { target: "bob".into(), reason: "".into(), request: "7".into() };
        check(revoke, "keys revoke", &["bob", "", "7"]);
        check(Renew(owned(&["--person=bob"])), "keys renew", &["--person=bob"]);
    }

    #[test]
    fn a_run_without_its_arguments_or_of_another_verb_is_refused() {
        for verb in ["upgrade", "scale", "restore", "recover", "keys rotate", "keys revoke", "stop"]
        {
            assert!(read(verb, &[]).is_err(), "{verb}");
        }
    }

    #[test]
    fn a_run_that_changed_the_bundle_is_continued_and_any_other_starts_again() {
        use Operation::{RenewAll, ResumeKeys};
        for (verb, args, continued) in [
            ("keys rotate", &["peer", "4", "learned"][..], ResumeKeys(Goal::Learned)),
            ("keys rotate", &["--node", "4", "n1"], ResumeKeys(Goal::Done)),
            ("keys rotate", &["--all", "", "peer"], RenewAll(CaRole::Peer)),
            ("keys resume", &["learned"], ResumeKeys(Goal::Learned)),
            ("keys rollback", &["4"], ResumeKeys(Goal::Done)),
        ] {
            let requested = read(verb, args).unwrap();
            let after = |steps, epoch| {
                requested.clone().continuation(&Run { steps, ..Run::in_test(verb, args) }, epoch)
            };
            assert_eq!(after(0, 5), requested);
            assert_eq!(after(1, 4), requested);
            assert_eq!(after(1, 5), continued);
        }
    }
}
