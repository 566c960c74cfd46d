//! Delivers credentials to every host, and waits for each node to confirm that it uses them.
//!
//! Each host gets its certificates and the newest trust bundle (the signed list of CAs and
//! revocations). A running node loads them without a restart. Delivery is idempotent, and does not
//! touch hosts that are up to date.
//!
//! The bundle is then written to the replicated log (see [`publish`](super::publish)), so that it
//! also reaches nodes on hosts that the controller could not contact. This must be the last step. A
//! CA rotation removes the old CA from one node at a time, whereas a bundle in the log takes effect
//! on all nodes at once.
//!
//! A node that did not receive the credentials must never be reported as updated.

use super::ca_step::delivery_step;
use super::commands::KeyManager;
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::facts::members::hint_to_list;
use crate::facts::placement::locate::found_elsewhere;
use crate::host::wait::in_parallel;
use crate::keys::ClusterKeys;
use paxos_ssh_interface::wire::error::{Code, Failure};

/// Returns the hint that tells the operator to run `keys resume`; see [`KeyManager::resume`].
pub(crate) fn resume_hint() -> String {
    ctl_hint!("then continue: {}", "keys resume")
}

/// The outcome of delivering credentials to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryState {
    /// The node reports that it uses the new credentials.
    Active,
    /// The keys are installed; the node is stopped, and loads them when it starts.
    OnNextStart,
    /// The node is not installed yet. `deploy` will install the credentials.
    NotInstalled,
    /// The node got its certificates, but keeps its trust bundle.
    BundleWithheld,
    /// Delivery failed, but the operator allowed this node to be skipped.
    LeftOut,
}

impl DeliveryState {
    /// Returns a machine-readable name and a human-readable description.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            DeliveryState::Active => ("active", "active"),
            DeliveryState::OnNextStart => {
                ("at_its_start", "stopped; the change takes effect when it starts")
            }
            DeliveryState::NotInstalled => {
                ("not_installed", "not installed yet; deploy installs it")
            }
            DeliveryState::BundleWithheld => ("bundle_withheld", "keeps its trust bundle"),
            DeliveryState::LeftOut => ("left_out", "skipped; keys resume delivers it"),
        }
    }
}

/// The delivery outcome for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    pub node: String,
    pub reached: DeliveryState,
}

/// A recipient that could not be updated, and the reason. It is either a node that did not get the
/// newest keys, or a person who did not get a new certificate.
#[derive(Debug, Clone)]
pub struct Missed {
    pub name: String,
    pub why: Failure,
}

impl<'a> KeyManager<'a> {
    /// Delivers the credentials to every host, and waits until each running node uses them. If
    /// delivery to one node fails, it continues for the others. The error lists the failed nodes,
    /// except for those that the operator allowed to be skipped (`left_out`).
    pub(crate) fn deliver(
        &self,
        keys: &ClusterKeys,
        on_step: StepCallback<'_>,
    ) -> Result<Vec<Delivered>, Failure> {
        on_step(&delivery_step(keys.trust_bundle().epoch))?;
        self.deliver_quietly(keys, on_step)
    }

    /// Like [`KeyManager::deliver`], but does not print the progress line that announces the
    /// delivery. The caller has already printed it.
    pub(super) fn deliver_quietly(
        &self,
        keys: &ClusterKeys,
        on_step: StepCallback<'_>,
    ) -> Result<Vec<Delivered>, Failure> {
        let (delivered, missed) = self.deliver_to_reachable(keys, on_step)?;
        if missed.is_empty() {
            return Ok(delivered);
        }
        let mut failure = incomplete_delivery(keys, missed.into_iter().map(|it| it.why));
        if let Ok(Some((role, _))) = keys.rotating()
            && keys.has_paused(role).unwrap_or(false)
        {
            failure.hint.push_str(&format!(
                "\nthat command also continues the rotation of the {role} CA, so first make sure \
                 that the users have their new files"
            ));
        }
        Err(failure)
    }

    /// Delivers the credentials to every reachable host. Returns the outcomes and the failures.
    /// Nodes in `left_out` do not count as failures.
    pub(super) fn deliver_to_reachable(
        &self,
        keys: &ClusterKeys,
        on_step: StepCallback<'_>,
    ) -> Result<(Vec<Delivered>, Vec<Missed>), Failure> {
        self.record_on_hosts(keys, on_step)?;
        let topology = &self.cluster.topology;
        let outcomes =
            in_parallel(&topology.nodes, |node| self.deliver_to(keys, node, None, false));
        let mut delivered = Vec::new();
        let mut missed = Vec::new();
        for (node, outcome) in topology.nodes.iter().zip(outcomes) {
            let reached = match outcome {
                Ok(reached) => reached,
                Err(error) if self.left_out.contains(&node.name) => {
                    on_step(&format!("left out: {error}"))?;
                    DeliveryState::LeftOut
                }
                Err(error) => {
                    missed.push(Missed { name: node.name.clone(), why: error.into() });
                    continue;
                }
            };
            delivered.push(Delivered { node: node.name.clone(), reached });
        }

        // If a node is not installed where the inventory says, the inventory may be wrong. Check
        // whether the node is installed elsewhere, where it would still have the old credentials.
        let absent = delivered.iter().filter(|it| it.reached == DeliveryState::NotInstalled);
        let mut absent: Vec<String> = absent.map(|it| it.node.clone()).collect();
        absent.retain(|name| !self.left_out.contains(name));
        for stray in found_elsewhere(self.cluster, &absent) {
            delivered.retain(|it| it.node != stray.name);
            let why = format!("{stray}, not where the inventory says, so it got no credentials");
            let hint = "use the inventory that the cluster was deployed with";
            missed.push(Missed { why: Failure::new(Code::Internal, why, hint), name: stray.name });
        }

        self.publish(keys, &delivered, on_step)?;
        // A member that the inventory does not list cannot be reached, so it counts as missed.
        for (name, _) in self.cluster.members_known_to(&self.active(&delivered))? {
            if topology.node(&name).is_some() {
                continue;
            }
            let why =
                format!("{name} is a member but not in the inventory, so it got no credentials");
            if self.left_out.contains(&name) {
                on_step(&format!("left out: {why}"))?;
            } else {
                let why = Failure::new(Code::Internal, why, hint_to_list(&name));
                missed.push(Missed { why, name });
            }
        }
        Ok((delivered, missed))
    }

    /// Adds this copy's certificates to the record on the reachable hosts, which must be locked. A
    /// failure is only a warning, because it must not hold up a revocation or a renewal.
    pub(crate) fn record_on_hosts(
        &self,
        keys: &ClusterKeys,
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        let written = self.cluster.write_records(keys, None);
        for error in written.map_or_else(|failure| vec![failure.message], |it| it.errors) {
            on_step(&format!("warning: the record of certificates was not updated: {error}"))?;
        }
        Ok(())
    }

    /// Fails if the cluster has a member that the inventory does not list. Such a member gets no
    /// new certificates, so dropping a CA would lock it out.
    pub(super) fn must_list_all_members(&self) -> Result<(), Failure> {
        let members = self.cluster.members_known_to(&self.nodes_not_left_out())?;
        let mut unlisted: Vec<String> = members.into_iter().map(|(name, _)| name).collect();
        unlisted
            .retain(|it| self.cluster.topology.node(it).is_none() && !self.left_out.contains(it));
        if unlisted.is_empty() {
            return Ok(());
        }
        let names = unlisted.join(",");
        let message = format!(
            "the inventory lacks members of the cluster, which a rotation would lock out: {names}"
        );
        let hint = format!("{}; or lock them out with --force {names}", hint_to_list(&names));
        Err(Failure::new(Code::BadSettings, message, hint))
    }

    /// Returns the nodes that confirmed the new credentials.
    pub(super) fn active(&self, delivered: &[Delivered]) -> Vec<&'a NodeSpec> {
        let active = delivered.iter().filter(|one| one.reached == DeliveryState::Active);
        active.filter_map(|one| self.cluster.topology.node(&one.node)).collect()
    }
}

/// Builds the error for an incomplete delivery. `missed` holds the error of each failed node.
pub(super) fn incomplete_delivery(
    keys: &ClusterKeys,
    missed: impl IntoIterator<Item = Failure>,
) -> Failure {
    let epoch = keys.trust_bundle().epoch;
    let message = format!(
        "trust bundle {epoch} is signed, but not active on every node; the others still accept \
         revoked keys and old CAs"
    );
    unfinished(&message, missed, resume_hint())
}

/// Like [`incomplete_delivery`], with a custom message and a final hint `last`.
pub(crate) fn unfinished(
    message: &str,
    missed: impl IntoIterator<Item = Failure>,
    last: String,
) -> Failure {
    let (reasons, mut hints): (Vec<String>, Vec<String>) =
        missed.into_iter().map(|why| (why.message, why.hint)).unzip();
    hints.push(last);
    let message = format!("{message}:\n  {}", reasons.join("\n  "));
    Failure::new(Code::Internal, message, hints.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestCluster, TestHost, file};
    use super::*;
    use crate::facts::state::ClusterState;
    use crate::keys::tests::key_line;
    use paxos_ssh_interface::transport::pki::identity;
    use std::time::SystemTime;

    #[test]
    fn a_host_with_current_keys_is_not_changed() {
        let fixture = TestCluster::new();
        assert_eq!(fixture.each(|host| host.reloads), [1, 1, 1]);
        let delivered = fixture.resume().unwrap();
        assert!(delivered.iter().all(|one| one.reached == DeliveryState::Active), "{delivered:?}");
        assert_eq!(fixture.each(|host| host.reloads), [1, 1, 1]);
    }

    #[test]
    fn a_revocation_reaches_all_that_can_be_reached_and_names_the_others() {
        let fixture = TestCluster::new();
        fixture.at("n1", |host| host.running = false);
        fixture.at("n2", |host| host.offline = true);
        let failure = fixture.revoke("operator").unwrap_err();
        assert!(failure.message.contains("n2: cannot look at the host: it is away"), "{failure:?}");
        assert!(!failure.message.contains("n1") && !failure.message.contains("n3"), "{failure:?}");
        assert!(failure.hint.ends_with("paxos-ctl keys resume"), "{}", failure.hint);
        assert_eq!(fixture.epochs(), [1, 1, 2]);
        let is_current = fixture.keys().operator_is_current(SystemTime::now());
        assert!(is_current.unwrap(), "it has another certificate");

        fixture.at("n2", |host| host.offline = false);
        let delivered = fixture.resume().unwrap();
        let reached: Vec<DeliveryState> = delivered.iter().map(|one| one.reached).collect();
        assert_eq!(
            reached,
            [DeliveryState::OnNextStart, DeliveryState::Active, DeliveryState::Active]
        );
        assert_eq!(fixture.epochs(), [1, 2, 2]);
        let [first, second, _] = fixture.each(file(identity::BUNDLE));
        assert_eq!(first, second, "it is installed for the next start");
    }

    #[test]
    fn a_host_without_certificates_here_gets_the_bundle_and_an_empty_one_nothing() {
        let fixture = TestCluster::new();
        fixture.at("n1", |host| host.key = Some(key_line()));
        fixture.at("n3", |host| *host = TestHost::default());
        let before = fixture.at("n1", |host| file(identity::HOST_CERTIFICATE)(host));
        assert_eq!(fixture.revoke("operator").unwrap()[2].reached, DeliveryState::NotInstalled);
        assert_eq!(fixture.epochs(), [2, 2, 0]);
        assert_eq!(fixture.at("n1", |host| file(identity::HOST_CERTIFICATE)(host)), before);
    }

    #[test]
    fn a_node_that_runs_without_a_public_key_is_not_taken_for_an_empty_host() {
        let fixture = TestCluster::new();
        fixture.at("n1", |host| host.key = None);
        let failure = fixture.revoke("operator").unwrap_err();
        assert!(failure.message.contains("n1: "), "{}", failure.message);
        assert_eq!(fixture.epochs(), [1, 2, 2]);
    }

    #[test]
    fn a_node_that_reports_a_newer_bundle_does_not_count_as_updated() {
        let fixture = TestCluster::new();
        fixture.at("n2", |host| host.active.0 = 9);
        let failure = fixture.resume().unwrap_err();
        assert!(failure.message.contains("n2: ") && failure.message.contains("epoch 9"));
    }

    #[test]
    fn a_member_that_no_inventory_names_is_not_forgotten() {
        let mut fixture = TestCluster::new();
        let id = fixture.keys().cluster_id();
        let topology = &mut fixture.cluster.topology;
        let state = ClusterState::founded(topology, id, || 9);
        state.save(fixture.folder.path()).unwrap();
        topology.nodes.pop();
        let failure = fixture.resume().unwrap_err();
        assert!(failure.message.contains("n3 is a member"), "{}", failure.message);
    }
}
