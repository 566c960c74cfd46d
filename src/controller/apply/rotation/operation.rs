//! The `paxos-ctl keys` operations that `paxos-ctl resume` can continue. A *run* (one invocation of
//! `paxos-ctl`) records its operation and arguments in a *journal* file. This module encodes and
//! decodes those arguments.
//!
//! The *trust bundle* is the signed list of CAs and revocations, and its *epoch* increases with
//! every change. Some operations record the epoch when they start. `resume` uses it to determine
//! whether the run has already changed the bundle. If so, the operation is continued. Otherwise it
//! starts over.

use super::rotate::Goal;
use crate::facts::cluster::Cluster;
use crate::facts::journal::Run;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::{Code, Failure};

/// The common prefix of these operations' names in the journal.
pub(crate) const PREFIX: &str = "keys ";

/// The operation that the daily renewal timer runs.
pub(crate) const RENEW: &str = "keys renew";

const ROTATE: &str = "keys rotate";
const ROLL_BACK: &str = "keys rollback";
const RESUME: &str = "keys resume";
const REVOKE: &str = "keys revoke";

/// In the journal, `keys rotate` has this first argument if it rotates a node's key.
const NODE_ARG: &str = "--node";

/// In the journal, `keys rotate` has this first argument if it renews all certificates from one CA.
const ALL_ARG: &str = "--all";

/// A change to the keys of a running cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyOperation {
    RotateCa(CaRole, Goal),
    RotateNode(String),
    /// Renews all certificates that this CA signed.
    RenewAll(CaRole),
    RollBack,
    /// Delivers the newest keys, and continues a rotation that is under way.
    Resume(Goal),
    Revoke {
        target: String,
        reason: String,
        /// An ID that stays the same when the command is resumed. Journals of older releases lack
        /// it.
        request: Option<String>,
    },
    /// Renews the certificates that are due. Holds the arguments of `keys renew`.
    Renew(Vec<String>),
}

impl KeyOperation {
    /// Returns the operation's name in the journal.
    pub fn verb(&self) -> &'static str {
        match self {
            Self::RotateCa(..) | Self::RotateNode(_) | Self::RenewAll(_) => ROTATE,
            Self::RollBack => ROLL_BACK,
            Self::Resume(_) => RESUME,
            Self::Revoke { .. } => REVOKE,
            Self::Renew(_) => RENEW,
        }
    }

    /// Returns the arguments to store in the journal. `epoch` is that of the newest trust bundle
    /// when the run starts.
    pub fn args(&self, epoch: u64) -> Vec<String> {
        let epoch = epoch.to_string();
        match self {
            Self::RotateCa(role, goal) => vec![role.name().into(), epoch, goal.name().into()],
            Self::RotateNode(node) => vec![NODE_ARG.into(), epoch, node.clone()],
            Self::RenewAll(role) => vec![ALL_ARG.into(), String::new(), role.name().into()],
            Self::RollBack => vec![epoch],
            Self::Resume(Goal::Done) => Vec::new(),
            Self::Resume(goal) => vec![goal.name().into()],
            Self::Revoke { target, reason, request } => {
                [target, reason].into_iter().chain(request).cloned().collect()
            }
            Self::Renew(args) => args.clone(),
        }
    }

    /// Returns the operation that completes an unfinished run. `epoch` is the current trust
    /// bundle's epoch.
    pub(crate) fn completing(run: &Run, epoch: u64) -> Result<Self, Failure> {
        let arg = |at: usize| run.words.get(at).map(String::as_str).unwrap_or_default();
        // The run has begun to make changes if it executed a step and the epoch has increased. If
        // it executed no step, any increase was caused by another command.
        let began =
            |at: usize| run.steps > 0 && arg(at).parse().is_ok_and(|before: u64| epoch > before);
        let resume = Self::Resume(Goal::Done);
        Ok(match (run.verb.as_str(), arg(0)) {
            (ROTATE, ALL_ARG) => CaRole::from_name(arg(2)).map_or(resume, Self::RenewAll),
            // A rotation that has begun can be resumed without the node's name, because the keys
            // directory records which node is being rotated.
            (ROTATE, NODE_ARG) if began(1) => resume,
            (ROTATE, NODE_ARG) => Self::RotateNode(arg(2).to_owned()),
            (ROTATE, role) => {
                let (Some(goal), Some(role)) = (Goal::named(arg(2)), CaRole::from_name(role))
                else {
                    let message = format!("run {} has no record of what it was rotating", run.id);
                    let hint = ctl_hint!("{} continues an unfinished rotation", "keys resume");
                    return Err(Failure::new(Code::BadSettings, message, hint));
                };
                if began(1) { Self::Resume(goal) } else { Self::RotateCa(role, goal) }
            }
            (ROLL_BACK, _) if !began(0) => Self::RollBack,
            // Repeating a revocation is safe. If the trust bundle already contains the revocation,
            // the command only delivers the bundle to the nodes again.
            (REVOKE, target) => Self::Revoke {
                target: target.into(),
                reason: arg(1).into(),
                request: run.words.get(2).cloned(),
            },
            (RENEW, _) => Self::Renew(run.words.clone()),
            (RESUME, goal) => Goal::named(goal).map_or(resume, Self::Resume),
            _ => resume,
        })
    }
}

/// Returns the epoch of the cluster's newest trust bundle.
pub fn epoch(cluster: &Cluster) -> Result<u64, Failure> {
    Ok(cluster.existing_keys()?.trust_bundle().epoch)
}

impl Goal {
    fn name(self) -> &'static str {
        match self {
            Goal::Learned => "learned",
            Goal::Switched => "switched",
            Goal::Done => "done",
            Goal::Undone => "undone",
        }
    }

    /// Parses a goal name. `undone` is not accepted, because only a rollback has that goal.
    pub fn named(name: &str) -> Option<Goal> {
        [Goal::Learned, Goal::Switched, Goal::Done].into_iter().find(|goal| goal.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use KeyOperation::{RenewAll, Resume, RollBack, RotateCa, RotateNode};

    #[test]
    fn a_run_that_changed_the_bundle_is_continued_and_any_other_starts_again() {
        let peer = CaRole::Peer;
        let done = Resume(Goal::Done);
        let ca = &["peer", "4", "learned"][..];
        for (verb, args, unchanged, changed) in [
            (ROTATE, ca, RotateCa(peer, Goal::Learned), Resume(Goal::Learned)),
            (ROTATE, &["--node", "4", "n1"], RotateNode("n1".to_owned()), done.clone()),
            (ROTATE, &["--all", "", "peer"], RenewAll(peer), RenewAll(peer)),
            (RESUME, &["learned"], Resume(Goal::Learned), Resume(Goal::Learned)),
            (ROLL_BACK, &["4"], RollBack, done.clone()),
        ] {
            let refused = Run::in_test(verb, args);
            assert_eq!(KeyOperation::completing(&refused, 5).unwrap(), unchanged);
            let run = Run { steps: 1, ..refused };
            assert_eq!(KeyOperation::completing(&run, 4).unwrap(), unchanged);
            assert_eq!(KeyOperation::completing(&run, 5).unwrap(), changed);
        }
        assert!(KeyOperation::completing(&Run::in_test(ROTATE, &[]), 4).is_err());
    }
}
