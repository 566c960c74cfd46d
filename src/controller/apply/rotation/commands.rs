//! Shared setup for the `paxos-ctl keys` commands: opens the keys directory, locks the hosts and
//! loads the CA keys.
//!
//! Loading a private key may prompt for a passphrase, so each command loads the keys it needs
//! before it locks a host or writes anything.

use super::catch_up::HostsReport;
use super::rotate_node::REPLACED;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::keys::KeysError;
use crate::keys::issuer::Issuer;
use crate::plan::step::{Action, Plan, SidecarAction, Step};
use paxos_ssh_interface::transport::pki::bundle::CaRole::{self, Host, Operator, Peer, Root};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::time::SystemTime;

/// Signs certificates and trust bundles (lists of trusted CAs and revocations), and delivers them
/// to the nodes.
#[derive(Clone, Copy)]
pub struct KeyManager<'a> {
    pub(crate) cluster: &'a Cluster,
    /// Nodes to skip if their hosts are unreachable.
    pub(crate) left_out: &'a [String],
}

impl<'a> KeyManager<'a> {
    /// Creates a manager for which any unreachable node is an error.
    pub fn of(cluster: &'a Cluster) -> KeyManager<'a> {
        KeyManager { cluster, left_out: &[] }
    }

    /// Allows the `left_out` nodes to be unreachable. Fails if a name is neither in the inventory
    /// nor a member.
    pub fn leaving_out(self, left_out: &'a [String]) -> Result<KeyManager<'a>, Failure> {
        for name in left_out.iter().filter(|name| self.cluster.topology.node(name).is_none()) {
            if self.cluster.topology.sidecars.iter().all(|sidecar| sidecar.name != *name)
                && self.cluster.unlisted_members()?.iter().all(|(member, _)| member != name)
            {
                return Err(self.cluster.unknown_node(name));
            }
        }
        Ok(KeyManager { left_out, ..self })
    }

    /// Opens the keys for signing certificates, and updates the keys directory if the hosts hold a
    /// newer trust bundle. Certificates have validity dates, so this also checks for clock skew.
    pub fn issuer(&self) -> Result<(Issuer, HostsReport), Failure> {
        self.issuer_for(&[])
    }

    /// Like [`KeyManager::issuer`], for a command that signs certificates for `users`.
    pub fn issuer_for(&self, users: &[&str]) -> Result<(Issuer, HostsReport), Failure> {
        let mut issuer = self.open_issuer()?;
        let report = self.catch_up_for(&mut issuer, users)?;
        self.must_agree_on_time()?;
        Ok((issuer, report))
    }

    /// Opens and locks the existing keys, without contacting the hosts.
    pub fn open_issuer(&self) -> Result<Issuer, Failure> {
        // Fail here if the keys are missing. Otherwise `open_or_make_keys` would create new keys.
        self.cluster.existing_keys()?;
        self.cluster.open_or_make_keys()
    }

    pub(super) fn nodes_not_left_out(&self) -> Vec<&'a NodeSpec> {
        let nodes = self.cluster.topology.nodes.iter();
        nodes.filter(|node| !self.left_out.contains(&node.name)).collect()
    }

    /// Locks every host that has a node installed. `take_over` steals the locks from a hung
    /// `paxos-ctl`.
    pub(super) fn lock_hosts(&self, verb: &str, take_over: bool) -> Result<ClusterLock, Failure> {
        ClusterLock::of_installed(self.cluster, verb, take_over).map_err(|mut failure| {
            if failure.code == Code::Busy {
                let other = "; to revoke a key now, stop the other paxos-ctl and add --take-over";
                failure.hint.push_str(other);
            }
            failure
        })
    }
}

/// The kinds of signing that commands do. Each kind needs different CA keys.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Signing {
    /// `keys revoke`, `keys rollback` and `recover` sign a trust bundle with the root key. No other
    /// key is loaded, so that further passphrase prompts do not delay an urgent revocation.
    Bundle,
    /// `keys renew` without arguments. Only the operator CA's key is loaded in advance, and only if
    /// the operator's own certificate is due for renewal.
    Operator,
    /// `keys renew NODE` signs host and peer certificates.
    Nodes,
    /// `keys rotate --hosts`, `--peers` and `--operators` reissue all certificates of one CA.
    All(CaRole),
    /// `keys rotate --node` signs certificates for the new key, and a bundle that revokes the old
    /// key.
    NodeKey,
    /// `keys rotate --ca` signs bundles, and issues certificates from the new CA.
    NewCa(CaRole),
    /// The final stage of `keys rotate --ca`, in which the nodes stop trusting a CA. The root key
    /// is not needed, because the trust bundle for this stage has already been signed.
    DroppedCa(CaRole),
}

impl Signing {
    /// Returns the CAs whose private keys are needed, in the order of their passphrase prompts.
    fn cas(self) -> Vec<CaRole> {
        match self {
            Signing::Operator | Signing::DroppedCa(Root) => vec![],
            Signing::Bundle | Signing::NewCa(Root | Operator) => vec![Root],
            Signing::All(role) => vec![role],
            Signing::DroppedCa(Operator) => vec![Operator],
            Signing::Nodes | Signing::DroppedCa(Host | Peer) => vec![Host, Peer],
            Signing::NodeKey => vec![Host, Peer, Root],
            // A node's host and peer certificates are reissued together.
            Signing::NewCa(Host | Peer) => vec![Root, Host, Peer],
        }
    }
}

impl Issuer {
    /// Loads the private keys that a command needs, so that all passphrase prompts happen now.
    /// Fails if a key is unavailable.
    pub(crate) fn prepare(&self, signing: Signing) -> Result<(), KeysError> {
        if let Signing::NewCa(role) = signing {
            // Get the old CA key's passphrase now, because the new CA key will be encrypted with
            // the same passphrase.
            self.signers.passphrase(role)?;
        }
        self.load_signers(&signing.cas())?;
        // Every other command also renews the operator's own certificate when it is due.
        if matches!(signing, Signing::Bundle) || self.keys.operator_is_current(SystemTime::now())? {
            return Ok(());
        }
        defer_key_error(self.load_signers(&[Operator]))
    }

    /// Like [`Issuer::prepare`], but loads the keys that are needed to resume all unfinished
    /// rotations.
    ///
    /// A missing key is not an error here, so that the command can still deliver the credentials
    /// that are already signed. The error is reported after that delivery.
    pub(super) fn prepare_to_resume(&self) -> Result<(), KeysError> {
        if let Some((role, phase)) = self.keys.rotating()? {
            let signing =
                if phase.drops_ca() { Signing::DroppedCa(role) } else { Signing::NewCa(role) };
            defer_key_error(self.prepare(signing))?;
        }
        if self.keys.node_directories()?.iter().any(|node| node.join(REPLACED).exists()) {
            // Load each CA separately, so that the others are still loaded if one is unavailable.
            for ca in Signing::NodeKey.cas() {
                defer_key_error(self.load_signers(&[ca]))?;
            }
        }
        Ok(())
    }

    /// Finds the private keys that the steps of a deployment need.
    pub(crate) fn prepare_to_deploy(
        &self,
        cluster: &Cluster,
        plan: &Plan,
    ) -> Result<(), KeysError> {
        let now = SystemTime::now();
        let steps_with =
            |action: Action| plan.steps.iter().filter(move |step| step.action == action);
        let has_step = |action: Action| steps_with(action).next().is_some();
        if has_step(Action::Merge(self.keys.bundle.epoch)) || has_step(Action::RevokeKey) {
            defer_key_error(self.load_signers(&[Root]))?;
        }
        if has_step(Action::IssueOperator) {
            self.load_signers(&[Operator])?;
        }
        for (_, action) in plan.steps.iter().filter_map(Step::of_sidecar) {
            match action {
                SidecarAction::Certify(_) => defer_key_error(self.load_signers(&[Operator]))?,
                SidecarAction::Revoke | SidecarAction::RevokeOld => {
                    defer_key_error(self.load_signers(&[Root]))?;
                }
                _ => {}
            }
        }
        let is_uncertified = |name: &String| {
            // Treat a node with unreadable certificates as uncertified, because the deployment will
            // reissue them.
            cluster.topology.node(name).is_some_and(|node| {
                !self.keys.is_certified(&node.name, node.id, now).unwrap_or(false)
            })
        };
        if steps_with(Action::Certify).flat_map(|step| &step.nodes).any(is_uncertified) {
            self.load_signers(&Signing::Nodes.cas())?;
        }
        Ok(())
    }

    fn load_signers(&self, roles: &[CaRole]) -> Result<(), KeysError> {
        for role in roles {
            match role {
                Root => {
                    let bundle = &self.keys.bundle;
                    self.signers.root_keys(bundle, &bundle.roots(self.keys.root()))?;
                }
                role => _ = self.ca(*role)?,
            }
        }
        Ok(())
    }
}

/// Ignores errors about an unavailable private key. The step that needs the key reports them later.
fn defer_key_error(outcome: Result<(), KeysError>) -> Result<(), KeysError> {
    match outcome {
        Err(error) if error.is_key_unavailable() || matches!(error, KeysError::Load(_)) => Ok(()),
        outcome => outcome,
    }
}
