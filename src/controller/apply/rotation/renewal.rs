//! Renews certificates with the current CAs.
//!
//! A renewed certificate gets a full new lifetime. The old certificate stays valid until it
//! expires, so no login fails and an interrupted run can safely be repeated.
//!
//! [`KeyManager::renew`] is designed to run on a schedule, and renews the certificates that are
//! due. If it cannot reach a node or update a Kubernetes Secret, it continues with the others. The
//! next run retries what failed.

use super::ca_step::delivery_step;
use super::certified::Certified;
use super::commands::{KeyManager, Signing};
use super::delivery::{Delivered, Missed, unfinished};
use super::rotate_all::must_not_be_rotating_all;
use super::sidecars::{self, Renewing};
use crate::apply::credentials_folder::CredentialsFolder;
use crate::apply::kubernetes::ApplicationSecret;
use crate::apply::nodes::exclusive::ClusterLock;
use crate::desired::NodeSpec;
use crate::facts::cluster::StepCallback;
use crate::facts::sidecars::Sidecar;
use crate::keys::{ClusterKeys, Issuer, KeysError, OPERATOR};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use std::time::SystemTime;

/// Whose certificates are to be renewed.
#[derive(Debug, Clone, Default)]
pub struct RenewalRequest {
    /// Nodes to renew unconditionally. If empty, all nodes whose certificates are due are renewed.
    pub nodes: Vec<String>,
    /// People and applications whose certificates are renewed if they are due.
    pub people: Vec<String>,
    /// Kubernetes Secrets to update. Their applications' certificates are renewed first if they are
    /// due.
    pub secrets: Vec<ApplicationSecret>,
    /// Folders to update in the same way.
    pub folders: Vec<CredentialsFolder>,
    /// The path that each of the `folders` will have on another machine.
    pub files_in: Option<String>,
}

/// The result of a [`RenewalRequest`].
#[derive(Debug)]
pub struct Renewal {
    /// Nodes, people and applications with new certificates.
    pub renewed: Vec<String>,
    /// What could not be renewed or delivered.
    pub missed: Vec<Missed>,
    pub delivered: Vec<Delivered>,
    /// When the next renewal is due. If anything failed, this is the start time of this run, which
    /// means that the next renewal is due immediately.
    pub next_due: Option<SystemTime>,
}

/// The result of renewing all certificates of a kind.
#[derive(Debug)]
pub struct Renewed {
    /// Nodes and people with new certificates.
    pub names: Vec<String>,
    pub delivered: Vec<Delivered>,
}

impl RenewalRequest {
    /// Returns the names of the people and applications, without duplicates.
    pub fn people(&self) -> BTreeSet<&str> {
        let applications = self.secrets.iter().map(|secret| secret.application.as_str());
        let owners = self.folders.iter().map(|folder| folder.name.as_str());
        self.people.iter().map(String::as_str).chain(applications).chain(owners).collect()
    }
}

impl Renewal {
    /// Combines the errors in `missed` into a single failure.
    pub fn failure(&self) -> Option<Failure> {
        let code = self.missed.first()?.why.code;
        let mut reasons = Vec::from_iter(self.missed.iter().map(|one| one.why.clone()));
        // A missing CA key produces the same error for every node.
        reasons.dedup();
        let last = ctl_hint!("then renew again: {}", "keys renew");
        Some(unfinished("not everything was renewed", reasons, last).with_code(code))
    }
}

/// Returns the error for a person who is skipped because no host was reached.
fn maybe_revoked(name: &str) -> Missed {
    let message = format!("no host could be reached to check that {name} is not revoked");
    let why = Failure::new(Code::Internal, message, "check the connections to the hosts");
    Missed { name: name.to_owned(), why }
}

/// Renews the requested certificates of people, if they are due, and returns their names.
fn renew_people(issuer: &Issuer, wanted: &RenewalRequest, missed: &mut Vec<Missed>) -> Vec<String> {
    let mut renewed = Vec::new();
    for name in wanted.people() {
        // The new CA must not certify a key that the lost copy has put under this name.
        if let Err(why) = must_not_be_rotating_all(issuer.keys()) {
            missed.push(Missed { name: name.to_owned(), why });
            continue;
        }
        match issuer.renew_person_if_due(name, SystemTime::now()) {
            Ok(true) => renewed.push(name.to_owned()),
            Ok(false) => {}
            Err(error) => missed.push(Missed { name: name.to_owned(), why: error.into() }),
        }
    }
    renewed
}

impl ClusterKeys {
    /// Returns the earliest renewal time among `nodes`, `people` and the operator.
    fn first_due(
        &self,
        nodes: &[NodeSpec],
        people: &BTreeSet<&str>,
    ) -> Result<Option<SystemTime>, KeysError> {
        let nodes = nodes.iter().map(|node| self.node_is_due_at(&node.name));
        let people = people.iter().chain([&OPERATOR]).map(|name| self.person_is_due_at(name));
        let times: Vec<Option<SystemTime>> = nodes.chain(people).collect::<Result<_, _>>()?;
        Ok(times.into_iter().flatten().min())
    }
}

impl KeyManager<'_> {
    /// Signs the requested people's certificates again if their CA has been replaced. A renewal
    /// then records and delivers them.
    pub fn recertify(&self, wanted: &RenewalRequest) -> Result<(), Failure> {
        let names = Vec::from_iter(wanted.people());
        let (issuer, report) = self.issuer_for(&names)?;
        must_not_be_rotating_all(issuer.keys())?;
        report.records.must_be_majority()?;
        for name in names {
            issuer.recertify_person(name, SystemTime::now())?;
        }
        Ok(())
    }

    /// Renews the requested certificates, and the operator's certificate if it is due. Works even
    /// if all certificates have expired. Fails only if it cannot start or is interrupted; other
    /// errors go to [`Renewal::missed`].
    pub fn renew(
        &self,
        wanted: &RenewalRequest,
        on_step: StepCallback<'_>,
    ) -> Result<Renewal, Failure> {
        let nodes = self.cluster.named_nodes(&wanted.nodes)?;
        let is_scheduled = wanted.nodes.is_empty();
        let (mut issuer, report) = self.issuer_for(&Vec::from_iter(wanted.people()))?;
        // Load the CA keys before locking the hosts, because loading may prompt for a passphrase. A
        // scheduled run does not know yet whether any node is due, so it loads the host and peer
        // CAs later, if it needs them.
        let signing = if is_scheduled { Signing::Operator } else { Signing::Nodes };
        issuer.prepare(signing)?;
        // If the local trust bundle and the hosts' bundles have diverged, their merge must be
        // signed with the root key. If that fails, record the error and continue. The renewal then
        // still respects all revocations, but delivers no bundle.
        let merge_error = issuer.merge().err().map(|why| why.with_code(Code::Internal));
        let unmerged = merge_error.map(|why| Missed { name: "trust bundle".to_owned(), why });
        let _exclusive = ClusterLock::of_installed(self.cluster, "keys renew", false)?;
        report.catch_up.notes.iter().try_for_each(|note| on_step(note))?;

        // Sign the certificates of the nodes, the people and the operator.
        let now = SystemTime::now();
        let sign = |node: &NodeSpec, line: &str| {
            if is_scheduled {
                issuer.renew_if_due(node, line, now)
            } else {
                // Unlike `renew_if_due`, this fails if the key is revoked.
                issuer.certify_node(None, &node.name, node.id, line, now).map(|()| true)
            }
        };
        let key_of = |node: &NodeSpec| self.certified_key_of(issuer.keys(), node);
        let mut certified = self.certify_nodes(&nodes, key_of, sign)?;
        let mut missed = Vec::from_iter(unmerged.into_iter().chain(certified.take_missed()));
        if report.reached_any_host {
            certified.people = renew_people(&issuer, wanted, &mut missed);
        } else {
            missed.extend(wanted.people().into_iter().map(maybe_revoked));
        }
        certified.end_with_operator(&issuer, on_step)?;
        // `take_missed` has removed the nodes' errors, so any error left is the operator's.
        let operator = certified.unsigned.take();
        missed.extend(operator.map(|why| Missed { name: OPERATOR.to_owned(), why }));

        // Deliver the credentials to the Secrets and folders, the nodes, and the sidecars.
        self.record_on_hosts(issuer.keys(), on_step)?;
        self.write_secrets_and_folders(issuer.keys(), wanted, &mut missed, on_step)?;
        on_step(&match issuer.keys() {
            keys if keys.needs_merge => "deliver the certificates to the nodes".to_owned(),
            keys => delivery_step(keys.trust_bundle().epoch),
        })?;
        let (delivered, unreached) = self.deliver_to_reachable(issuer.keys(), on_step)?;
        missed.extend(unreached);
        let sidecars = self.renew_sidecars(&issuer, on_step)?;
        missed.extend(sidecars.missed.into_iter().map(|(name, why)| Missed { name, why }));

        // Keep only the first error for each name.
        let mut missed_names = BTreeSet::new();
        missed.retain(|it| missed_names.insert(it.name.clone()));
        let mut renewed = [certified.nodes, certified.people, sidecars.renewed].concat();
        renewed.retain(|name| !missed_names.contains(name));
        let next_due = if missed.is_empty() {
            let first = issuer.keys().first_due(&self.cluster.topology.nodes, &wanted.people())?;
            first.into_iter().chain(sidecars.next_due).min()
        } else {
            Some(now)
        };
        Ok(Renewal { renewed, missed, delivered, next_due })
    }

    /// Delivers changed credentials to the sidecars. Call this after the nodes have been updated.
    pub fn deliver_to_sidecars(&self, on_step: StepCallback<'_>) -> Result<(), Failure> {
        if !sidecars::are_deployed(self.cluster) && self.cluster.topology.sidecars.is_empty() {
            return Ok(());
        }
        let issuer = self.open_issuer()?;
        let missed = self.update_sidecars(&issuer, Renewing::Nothing, on_step)?.missed;
        if missed.is_empty() {
            return Ok(());
        }
        let reasons = missed.into_iter().map(|(_, why)| why);
        let message = "the nodes have the new credentials, but some sidecars do not";
        Err(unfinished(message, reasons, ctl_hint!("then deliver them: {}", "keys renew")))
    }

    /// Writes the newest credentials to the requested Secrets and folders. Skips the people and
    /// applications that are already in `missed`, because their renewal failed. If a write fails,
    /// adds the error to `missed`.
    fn write_secrets_and_folders(
        &self,
        keys: &ClusterKeys,
        wanted: &RenewalRequest,
        missed: &mut Vec<Missed>,
        on_step: StepCallback<'_>,
    ) -> Result<(), Failure> {
        let skipped: BTreeSet<String> = missed.iter().map(|one| one.name.clone()).collect();
        for secret in wanted.secrets.iter().filter(|it| !skipped.contains(&it.application)) {
            let name = secret.application.clone();
            on_step(&format!("put the key and certificate of {name} into its Secret"))?;
            if let Err(why) = secret.put(keys, &self.cluster.topology.nodes) {
                missed.push(Missed { name, why });
            }
        }
        for folder in wanted.folders.iter().filter(|it| !skipped.contains(&it.name)) {
            let name = folder.name.clone();
            on_step(&format!("write the credentials of {name} to {}", folder.path.display()))?;
            if let Err(why) = folder.write(self.cluster, keys, wanted.files_in.as_deref()) {
                missed.push(Missed { name, why });
            }
        }
        Ok(())
    }

    /// Renews all certificates of one kind, whether or not they are due. `role` selects the kind:
    /// the nodes' host certificates, the nodes' peer certificates, or the valid certificates of the
    /// people in the keys directory. Revoked certificates are not renewed.
    pub fn renew_all(&self, role: CaRole, on_step: StepCallback<'_>) -> Result<Renewed, Failure> {
        let (mut issuer, _) = self.issuer()?;
        issuer.prepare(Signing::All(role))?;
        issuer.merge()?;
        let _exclusive = ClusterLock::of_all(self.cluster, "keys rotate")?;
        on_step(&format!("renew the {role} certificates"))?;

        let now = SystemTime::now();
        let mut certified = if role == CaRole::Operator {
            // The sidecars are renewed below. Unreadable installation records are reported there.
            let sidecars = Sidecar::all(self.cluster).unwrap_or_default();
            let sidecars = Vec::from_iter(sidecars.iter().map(Sidecar::key_name));
            let mut certified = Certified::default();
            let renewed = issuer.renew_people(&sidecars, now);
            certified.people = certified.signed(renewed)?.unwrap_or_default();
            certified
        } else {
            let mut revoked = Vec::new();
            let sign = |node: &NodeSpec, line: &str| {
                if issuer.keys().is_revoked(line) {
                    revoked.push(node.name.clone());
                    return Ok(false);
                }
                issuer.certify_node(Some(role), &node.name, node.id, line, now).map(|()| true)
            };
            let nodes = self.cluster.named_nodes(&[])?;
            let key_of = |node: &NodeSpec| self.certified_key_of(issuer.keys(), node);
            let certified = self.certify_nodes(&nodes, key_of, sign)?;
            for node in revoked {
                on_step(&format!("{node}: not renewed, because its key is revoked"))?;
            }
            certified
        };
        certified.end_with_operator(&issuer, on_step)?;

        let delivered = self.deliver(issuer.keys(), on_step)?;
        certified.must_be_complete()?;
        if role == CaRole::Operator {
            let sidecars = self.update_sidecars(&issuer, Renewing::All, on_step)?;
            if !sidecars.missed.is_empty() {
                let reasons = sidecars.missed.into_iter().map(|(_, why)| why);
                let last = ctl_hint!("then renew again: {}", "keys rotate --operators");
                return Err(unfinished("not every sidecar has a new certificate", reasons, last));
            }
            certified.people.extend(sidecars.renewed);
        }
        Ok(Renewed { names: [certified.nodes, certified.people].concat(), delivered })
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestCluster, file, silent};
    use super::*;
    use paxos_ssh_interface::transport::pki::identity;
    use paxos_ssh_interface::wire::error::Code;

    #[test]
    fn a_revoked_key_does_not_block_other_renewals() {
        let fixture = TestCluster::new();
        fixture.revoke("n1").unwrap();
        std::fs::remove_file(fixture.folder.path().join("nodes/n2/host-cert.pub")).unwrap();
        assert_eq!(fixture.renew(&[]).unwrap().renewed, ["n2"]);
        let named = fixture.renew(&["n1"]).unwrap_err();
        assert!(named.message.contains("is revoked"), "{}", named.message);
    }

    #[test]
    fn an_unreachable_node_does_not_block_other_renewals() {
        let fixture = TestCluster::new();
        let serials = || fixture.each(|host| host.active.1);
        let nothing = fixture.renew(&[]).unwrap();
        assert!(nothing.renewed.is_empty() && nothing.failure().is_none(), "{nothing:?}");
        // The operator's certificate is due first, because it is valid for only 30 days.
        let left = nothing.next_due.unwrap().duration_since(SystemTime::now()).unwrap();
        let days = left.as_secs() / (24 * 3600);
        assert!((21..=23).contains(&days), "{days}");
        assert_eq!(fixture.each(|host| host.reloads), [1, 1, 1]);

        let before = serials();
        for node in ["n1", "n2", "n3"] {
            let path = fixture.folder.path().join("nodes").join(node).join("host-cert.pub");
            std::fs::remove_file(path).unwrap();
        }
        fixture.at("n2", |host| host.offline = true);
        let renewal = fixture.renew(&[]).unwrap();
        assert_eq!(renewal.renewed, ["n1", "n3"]);
        let missed: Vec<&str> = renewal.missed.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(missed, ["n2"]);
        let failure = renewal.failure().unwrap();
        assert!(failure.message.contains("n2: ") && !failure.message.contains("n3"), "{failure:?}");
        assert!(renewal.next_due.unwrap() <= SystemTime::now(), "it is still due");
        let after = serials();
        assert_eq!([0, 1, 2].map(|node| after[node] != before[node]), [true, false, true]);

        fixture.at("n2", |host| host.offline = false);
        assert_eq!(fixture.renew(&[]).unwrap().renewed, ["n2"]);
        assert_ne!(serials()[1], before[1]);
    }

    #[test]
    fn without_the_key_of_a_ca_each_node_is_named_and_the_rest_is_delivered() {
        let fixture = TestCluster::new();
        let path = |name: &str| fixture.folder.path().join(name);
        std::fs::remove_file(path("nodes/n1/host-cert.pub")).unwrap();
        std::fs::rename(path("host-authority"), path("aside")).unwrap();
        let renewal = fixture.renew(&[]).unwrap();
        let missed: Vec<&str> = renewal.missed.iter().map(|one| one.name.as_str()).collect();
        assert_eq!((missed, renewal.renewed.len()), (vec!["n1"], 0));
        assert_eq!(renewal.failure().unwrap().code, Code::BadSettings);
        assert_eq!(renewal.delivered.len(), 3);
    }

    #[test]
    fn all_certificates_of_a_kind_are_renewed_and_no_others() {
        let fixture = TestCluster::new();
        let serials = || [fixture.each(|host| host.active.1), fixture.each(|host| host.active.2)];
        let renew = |role| fixture.manager().renew_all(role, &mut silent);
        let before = serials();
        fixture.revoke("n3").unwrap();
        let mut steps = Vec::new();
        let mut on_step = |step: &str| {
            steps.push(step.to_owned());
            Ok(())
        };
        let renewed = fixture.manager().renew_all(CaRole::Host, &mut on_step).unwrap();
        assert_eq!(renewed.names, ["n1", "n2"]);
        assert!(
            steps.contains(&"n3: not renewed, because its key is revoked".to_owned()),
            "{steps:?}"
        );
        let hosts = serials();
        assert_eq!(hosts[1], before[1]);
        assert!(hosts[0][0] != before[0][0] && hosts[0][1] != before[0][1]);
        assert_eq!(hosts[0][2], before[0][2]);
        renew(CaRole::Peer).unwrap();
        let peers = serials();
        assert_eq!(peers[0], hosts[0]);
        assert!(peers[1][0] != before[1][0] && peers[1][1] != before[1][1]);
        let [first, second, _] = fixture.each(file(identity::MEMBERS));
        assert_eq!(first, second, "all have the new certificates");
        assert_eq!(renew(CaRole::Operator).unwrap().names, ["operator"]);
        assert_eq!(serials(), peers);
        fixture.at("n1", |host| host.offline = true);
        let failure = renew(CaRole::Host).unwrap_err();
        assert!(failure.message.contains("n1: ") && !failure.message.contains("n2: "));
        let left_out = ["n1".to_owned()];
        let without = fixture.manager().leaving_out(&left_out).unwrap();
        without.renew_all(CaRole::Host, &mut silent).unwrap();
    }
}
