//! Issues certificates to nodes and people, and collects signing failures.
//!
//! A command does not abort if a CA's private key is unavailable. It first delivers everything that
//! was signed, and reports the failure at the end. That way, a problem with one certificate cannot
//! delay an urgent revocation.

use super::commands::KeyManager;
use super::delivery::{Missed, resume_hint, unfinished};
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::host::error::HostError;
use crate::host::wait::in_parallel;
use crate::keys::KeysError;
use crate::keys::ca_stages::Phase;
use crate::keys::issuer::Issuer;
use crate::plan::step::{Action, Step};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::Failure;
use std::time::SystemTime;

/// The certificates that were issued, and the errors for the rest.
#[derive(Default)]
pub(crate) struct Certified {
    /// Nodes with new certificates.
    pub(crate) nodes: Vec<String>,
    /// People with new certificates.
    pub(crate) people: Vec<String>,
    /// Nodes whose keys could not be read. Their certificates may be outdated.
    pub(crate) unread: Vec<HostError>,
    /// The first reason why a certificate could not be signed.
    pub(crate) unsigned: Option<Failure>,
    /// Nodes whose certificates could not be signed.
    pub(crate) unsigned_nodes: Vec<String>,
}

impl KeyManager<'_> {
    /// Issues certificates to `nodes`. `key_of` returns a node's public key in OpenSSH format, or
    /// `None` if the node is not installed. `sign` returns whether it issued new certificates.
    pub(crate) fn certify_nodes(
        &self,
        nodes: &[&NodeSpec],
        key_of: impl Fn(&NodeSpec) -> Result<Option<String>, HostError> + Sync,
        mut sign: impl FnMut(&NodeSpec, &str) -> Result<bool, KeysError>,
    ) -> Result<Certified, Failure> {
        let mut certified = Certified::default();
        for (node, line) in nodes.iter().zip(in_parallel(nodes, |node| key_of(node))) {
            match line {
                Ok(None) => {}
                Ok(Some(line)) => match certified.signed(sign(node, &line))? {
                    Some(true) => certified.nodes.push(node.name.clone()),
                    Some(false) => {}
                    None => certified.unsigned_nodes.push(node.name.clone()),
                },
                Err(_) if self.left_out.contains(&node.name) => {}
                Err(error) => certified.unread.push(error),
            }
        }
        Ok(certified)
    }

    /// Reissues every certificate that was not signed by a current CA. Also renews node and
    /// operator certificates that expire soon.
    pub(crate) fn certify_outdated(&self, issuer: &Issuer) -> Result<Certified, Failure> {
        let now = SystemTime::now();
        let key_of = |node: &NodeSpec| self.certified_key_of(issuer.keys(), node);
        let sign = |node: &NodeSpec, line: &str| issuer.renew_if_due(node, line, now);
        let mut certified = self.certify_nodes(&self.cluster.named_nodes(&[])?, key_of, sign)?;
        certified.people = certified.signed(issuer.recertify_people(now))?.unwrap_or_default();
        certified.signed(issuer.ensure_operator(now))?;
        Ok(certified)
    }
}

impl Issuer {
    /// Renews a node's certificates if they are due, and returns whether it did. `line` is the
    /// node's public key in OpenSSH format. Does nothing if that key is revoked, because other
    /// nodes would reject it even with a new certificate.
    pub(crate) fn renew_if_due(
        &self,
        node: &NodeSpec,
        line: &str,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        Ok(!self.keys.is_revoked(line) && self.ensure_node(&node.name, node.id, line, now)?)
    }
}

impl Certified {
    /// Handles a signing result. If the CA's private key is unavailable or signing was interrupted,
    /// saves the error for later and returns `None`. Other errors are returned immediately.
    pub(crate) fn signed<T>(
        &mut self,
        outcome: Result<T, KeysError>,
    ) -> Result<Option<T>, Failure> {
        match outcome {
            Ok(signed) => Ok(Some(signed)),
            Err(error) if error.is_key_unavailable() || matches!(error, KeysError::Interrupted) => {
                self.unsigned.get_or_insert(error.into());
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Removes and returns the nodes that could not be certified, with their errors.
    pub(crate) fn take_missed(&mut self) -> Vec<Missed> {
        let why = self.unsigned.take();
        let unsigned = self.unsigned_nodes.drain(..);
        let unsigned = unsigned.filter_map(|name| Some(Missed { name, why: why.clone()? }));
        let unread = self.unread.drain(..);
        let unread = unread.map(|error| Missed { name: error.node.clone(), why: error.into() });
        unsigned.chain(unread).collect()
    }

    /// Reports who got a new certificate, then renews the operator's certificate if it is due.
    pub(crate) fn end_with_operator(
        &mut self,
        issuer: &Issuer,
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        for name in self.nodes.iter().chain(&self.people) {
            on_step(&format!("{name}: renew its certificates"))?;
        }
        if self.signed(issuer.ensure_operator(SystemTime::now()))? == Some(true) {
            on_step(&Step::from(Action::IssueOperator).to_string())?;
        }
        Ok(())
    }

    /// Checks that a CA rotation may stop trusting the old CA. Fails if a node or person has no
    /// certificate from the new CA yet, and would therefore be locked out.
    pub(crate) fn may_drop(&self, role: CaRole, phase: Phase) -> Result<(), Failure> {
        if phase != Phase::DroppingOld {
            return Ok(());
        }
        let are_nodes_certified = self.unsigned_nodes.is_empty() && self.unread.is_empty();
        match role {
            // The root key signs trust bundles, not certificates.
            CaRole::Root => Ok(()),
            CaRole::Operator => self.must_be_complete(),
            // These CAs certify only nodes, so a person's missing certificate does not matter.
            CaRole::Host | CaRole::Peer if are_nodes_certified => Ok(()),
            CaRole::Host | CaRole::Peer => self
                .fail_if_incomplete("a node has no new certificate, so the old CA stays trusted"),
        }
    }

    /// Appends the saved signing error, if any, to the message of `failure`.
    pub(crate) fn add_signing_error(&self, mut failure: Failure) -> Failure {
        if let Some(why) = &self.unsigned {
            failure.message = format!("{}; in addition, {}", failure.message, why.message);
        }
        failure
    }

    /// Fails unless all certificates were signed.
    ///
    /// A successful delivery to all nodes does not prove this. A node may have been unreachable
    /// during signing but reachable during delivery, in which case it received its old certificates
    /// again. The next stage of a CA rotation would lock that node out.
    pub(crate) fn must_be_complete(&self) -> Result<(), Failure> {
        self.fail_if_incomplete(
            "the available credentials were delivered, but not everything was signed",
        )
    }

    /// Fails if a node's key could not be read, or if a certificate could not be signed. In the
    /// second case, the error message starts with `unsigned_message`.
    fn fail_if_incomplete(&self, unsigned_message: &str) -> Result<(), Failure> {
        if !self.unread.is_empty() {
            let unread = self.unread.iter().cloned().map(Failure::from);
            let message = "not every node received a new certificate";
            return Err(unfinished(message, unread, resume_hint()));
        }
        let Some(why) = &self.unsigned else { return Ok(()) };
        let hint = format!("{}; {}", why.hint, resume_hint());
        Err(Failure::new(why.code, format!("{unsigned_message}: {}", why.message), hint))
    }
}
