//! The steps of a CA rotation, and their descriptions in the output and the journal.

use crate::keys::ca_stages::Phase;
use paxos_ssh_interface::transport::pki::bundle::CaRole;

/// The description of a step that renews certificates.
pub(super) const RENEW_DUE: &str = "renew the certificates that are due";

/// Describes a step that delivers the trust bundle with this epoch (version number).
pub(super) fn delivery_step(epoch: u64) -> String {
    format!("deliver trust bundle {epoch} to the nodes")
}

/// A step of a CA rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CaStep {
    /// Makes the new CA, which signs nothing yet.
    Create,
    /// Renews each certificate that expires soon, or that was signed by a CA other than the current
    /// signer.
    Certify,
    /// Delivers the trust bundle with this epoch, and the certificates, to all nodes.
    Deliver(u64),
    /// Makes the new CA the signer.
    Switch,
    /// Makes the old CA the signer again.
    Return,
    /// Logs in to every running node, to verify that none still needs the CA that is being retired.
    Prove,
    /// Removes the CA that is being retired from the trust bundle.
    Retire,
    /// Makes this node stop trusting the CA that is being retired.
    Drop(String),
    /// Deletes the private key of the retired CA.
    Settle,
}

impl CaStep {
    /// Describes this step of the stage `phase`. A step that several stages have is described by
    /// its purpose in each, so no description occurs twice in a rotation.
    pub(super) fn describe(&self, role: CaRole, phase: Phase) -> String {
        let ca = role.title();
        let is_rollback = matches!(phase, Phase::Returning | Phase::DroppingNew);
        let (kept, retired) = if is_rollback { ("old", "new") } else { ("new", "old") };
        let has_switched = matches!(phase, Phase::Switched | Phase::Returning);
        match self {
            CaStep::Create => format!("create a new {ca}"),
            CaStep::Certify if phase == Phase::Learning => RENEW_DUE.to_owned(),
            // The root key signs only the trust bundle.
            CaStep::Certify if role == CaRole::Root && has_switched => {
                "check the certificates".to_owned()
            }
            CaStep::Certify if has_switched => {
                format!("sign the certificates with the {kept} {ca}")
            }
            CaStep::Certify => format!("check that no certificate depends on the {retired} {ca}"),
            CaStep::Deliver(epoch) if phase == Phase::Learning => {
                format!("make the nodes trust both the old and the new {ca} (trust bundle {epoch})")
            }
            CaStep::Deliver(epoch) if has_switched => {
                format!("deliver the certificates and trust bundle {epoch} to the nodes")
            }
            CaStep::Deliver(epoch) => {
                format!("confirm that the nodes trust only the {kept} {ca} (trust bundle {epoch})")
            }
            CaStep::Switch => format!("switch to the new {ca} for signing"),
            CaStep::Return => format!("switch back to the old {ca} for signing"),
            CaStep::Prove => "test a login to every running node".to_owned(),
            CaStep::Retire => format!("remove the {retired} {ca} from the trust bundle"),
            CaStep::Drop(node) => format!("{node}: stop trusting the {retired} {ca}"),
            CaStep::Settle => format!("delete the {retired} {ca} from the keys directory"),
        }
    }
}
