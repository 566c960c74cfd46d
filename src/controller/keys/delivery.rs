//! Delivers the cluster's keys to every host, and has every node confirm that it uses them.
//!
//! Each host gets the newest bundle and its certificates from the keys directory here. A running
//! node loads them without a restart. What is to be done follows from what hosts and nodes report,
//! so anyone can repeat it, as often as they like; a host that has everything is left alone.
//!
//! Then the bundle goes into the cluster's log as well (see [`publish`](super::publish)), for nodes
//! whose host was not reached. That comes last, because nodes drop a CA one at a time.
//!
//! What must never happen: a node that did not get the keys counts as updated.

use super::ClusterKeys;
use super::commands::KeyManager;
use crate::controller::cluster::Progress;
use crate::controller::inventory::NodeSpec;
use crate::controller::step::{CaAction, Step};
use crate::controller::wait::in_parallel;
use crate::wire::failure::{Code, Failure};

/// The last hint of a command that [`KeyManager::resume`] continues.
pub(super) const RESUME: &str = "then continue: paxos-ctl keys resume";

/// How far the keys came on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reached {
    /// The node reports that it uses them.
    Active,
    /// They lie there; the node does not run, and loads them when it starts.
    AtItsStart,
    /// Nothing of the cluster's is on the host yet; `deploy` brings everything.
    NotInstalled,
    /// It was not reached, and the operator left it out.
    LeftOut,
}

impl Reached {
    /// In a word for programs, and in words for people.
    pub(crate) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Reached::Active => ("active", "active"),
            Reached::AtItsStart => ("at_its_start", "stopped; active after its next start"),
            Reached::NotInstalled => ("not_installed", "not installed yet; deploy installs it"),
            Reached::LeftOut => ("left_out", "skipped; keys resume delivers it"),
        }
    }
}

/// How far the keys came for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delivered {
    pub(crate) node: String,
    pub(crate) reached: Reached,
}

/// A node without the newest keys, or a person without a new certificate.
#[derive(Debug, Clone)]
pub(crate) struct Missed {
    pub(crate) name: String,
    pub(crate) why: Failure,
}

impl<'a> KeyManager<'a> {
    /// Delivers these keys to every host, and waits until each running node reports that it uses
    /// them. The error names each node that does not have them and was not left out, with the
    /// reason; all others have them.
    pub(in crate::controller) fn deliver(
        &self,
        keys: &ClusterKeys,
        say: Progress<'_>,
    ) -> Result<Vec<Delivered>, Failure> {
        say(&Step::from(CaAction::Deliver(keys.bundle().epoch)).to_string())?;
        self.bring(keys, say)
    }

    /// As [`KeyManager::deliver`], for a step that was reported.
    pub(super) fn bring(
        &self,
        keys: &ClusterKeys,
        say: Progress<'_>,
    ) -> Result<Vec<Delivered>, Failure> {
        let (delivered, missed) = self.bring_where_possible(keys, say)?;
        if missed.is_empty() {
            return Ok(delivered);
        }
        let missed = missed.into_iter().map(|Missed { why, .. }| (why.message, why.hint));
        Err(not_all(keys.bundle().epoch, missed.collect()))
    }

    /// Delivers these keys to every host that can be reached. Returns the nodes that do not have
    /// them as well, except those that were left out.
    pub(super) fn bring_where_possible(
        &self,
        keys: &ClusterKeys,
        say: Progress<'_>,
    ) -> Result<(Vec<Delivered>, Vec<Missed>), Failure> {
        let inventory = &self.cluster.inventory;
        let outcomes =
            in_parallel(&inventory.nodes, |node| self.deliver_to(keys, node, None, false));
        let (mut delivered, mut missed) = (Vec::new(), Vec::new());
        for (node, outcome) in inventory.nodes.iter().zip(outcomes) {
            let reached = match outcome {
                Ok(reached) => reached,
                Err(error) if self.left_out.contains(&node.name) => {
                    say(&format!("left out: {error}"))?;
                    Reached::LeftOut
                }
                Err(error) => {
                    missed.push(Missed { name: node.name.clone(), why: error.into() });
                    continue;
                }
            };
            delivered.push(Delivered { node: node.name.clone(), reached });
        }
        self.publish(keys, &delivered, say)?;
        let state = self.cluster.state()?;
        let members = state.iter().flat_map(|state| state.known().members);
        let members = members.map(|member| member.name);
        missed.extend(members.filter(|name| inventory.node(name).is_none()).map(|name| {
            let why =
                format!("{name} is a member but not in the inventory, so it did not get the keys");
            let hint = format!("put {name} back into the inventory");
            Missed { why: Failure::new(Code::Internal, why, hint), name }
        }));
        Ok((delivered, missed))
    }

    /// The nodes that report these keys.
    pub(super) fn active(&self, delivered: &[Delivered]) -> Vec<&'a NodeSpec> {
        let active = delivered.iter().filter(|one| one.reached == Reached::Active);
        active.filter_map(|one| self.cluster.inventory.node(&one.node)).collect()
    }
}

/// The failure of a delivery. `missed` has the reason and what to do for each node that was not
/// reached.
pub(super) fn not_all(epoch: u64, missed: Vec<(String, String)>) -> Failure {
    let message = format!(
        "trust bundle {epoch} is signed, but not active on every node; the others still accept \
         revoked keys and old CAs"
    );
    unfinished(&message, missed, RESUME)
}

/// As [`not_all`], with another message, and what to do when everything else is done.
pub(super) fn unfinished(message: &str, missed: Vec<(String, String)>, last: &str) -> Failure {
    let (reasons, mut hints): (Vec<String>, Vec<String>) = missed.into_iter().unzip();
    hints.push(last.to_owned());
    let message = format!("{message}:\n  {}", reasons.join("\n  "));
    Failure::new(Code::Internal, message, hints.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::host::Host;
    use crate::controller::host::agent_call::{Answer, Call};
    use crate::controller::keys::ca_stages::Phase;
    use crate::controller::keys::signers::nobody;
    use crate::controller::plan::tests::three_nodes;
    use crate::transport::bundle::CaRole;
    use crate::transport::certify;
    use crate::wire::report::tests::sample;
    use crate::wire::report::{BundleReport, CertificateReport, CertificatesReport, JsonId};
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};
    use std::sync::Mutex;

    use crate::controller::cluster::Cluster;
    use crate::controller::host::{HostError, HostState, NodePaths};
    use crate::controller::keys::install::in_keys;
    use crate::controller::keys::issued::Target;
    use crate::controller::keys::renewal::{Renewal, RenewalRequest};
    use crate::controller::keys::rotate::Goal;
    use crate::controller::keys::tests::{issuer, key_line};
    use crate::controller::state::ClusterState;
    use crate::transport::identity;
    use crate::wire::report::StatusReport;
    use std::time::SystemTime;

    /// What a simulated host holds.
    #[derive(Clone, Default)]
    struct Stage {
        key: Option<String>,
        /// The key that is to take its place.
        next: Option<String>,
        files: BTreeMap<String, Vec<u8>>,
        running: bool,
        /// What the node uses: epoch and serials.
        active: (u64, u64, u64),
        reloads: usize,
        /// Whether the host cannot be reached.
        away: bool,
        /// How many looks at it fail.
        misses: usize,
    }

    #[derive(Default)]
    struct Play(Mutex<BTreeMap<String, Stage>>);

    impl Play {
        fn at<T>(
            &self,
            paths: &NodePaths,
            act: impl FnOnce(&mut Stage) -> T,
        ) -> Result<T, HostError> {
            let mut stages = self.0.lock().unwrap();
            let stage = stages.get_mut(&paths.node).unwrap();
            if stage.away { Err(away(paths)) } else { Ok(act(stage)) }
        }
    }

    fn away(paths: &NodePaths) -> HostError {
        HostError::new(paths, "look at the host", "it is away", "start it")
    }

    fn certificate_in(stage: &Stage, name: &str) -> Option<certify::Certificate> {
        let text = stage.files.get(&in_keys(name)).cloned().unwrap_or_default();
        let text = String::from_utf8(text).unwrap();
        certify::Certificate::from_openssh(text.trim()).ok()
    }

    fn serial_in(stage: &Stage, name: &str) -> u64 {
        certificate_in(stage, name).map_or(0, |certificate| certificate.serial())
    }

    /// As on a host: the next key as soon as the certificate is for it.
    fn in_use(stage: &Stage) -> Option<String> {
        let certificate = certificate_in(stage, identity::HOST_CERTIFICATE);
        let is_for = |line: &String| {
            let key = certify::PublicKey::from_openssh(line.trim()).unwrap();
            certificate.as_ref().is_some_and(|c| c.public_key() == key.key_data())
        };
        stage.next.clone().filter(is_for).or(stage.key.clone())
    }

    impl Host for Play {
        fn call(&self, call: Call) -> Result<Answer, HostError> {
            match call {
                Call::Find { paths, files, .. } => {
                    let missed = |stage: &mut Stage| {
                        let left = stage.misses.checked_sub(1);
                        stage.misses = left.unwrap_or_default();
                        left.is_some()
                    };
                    if self.at(&paths, missed)? {
                        return Err(away(&paths));
                    }
                    let found = self.at(&paths, |stage| HostState {
                        running: stage.running.then_some(7),
                        node_key: in_use(stage),
                        files: files.iter().map(|name| stage.files.get(name).cloned()).collect(),
                        ..HostState::default()
                    });
                    Ok(Answer::Found(Box::new(found?)))
                }
                Call::NextNodeKey { paths, .. } => self.at(&paths, |stage| {
                    Answer::Line(stage.next.get_or_insert_with(key_line).clone())
                }),
                Call::SettleNodeKey(paths) => self.at(&paths, |stage| {
                    stage.key = stage.next.take().or(stage.key.take());
                    Answer::Done
                }),
                Call::Receive { paths, name, bytes, .. } => self.at(&paths, |stage| {
                    stage.files.insert(name, bytes);
                    Answer::Done
                }),
                Call::Reload(paths) => self.at(&paths, |stage| Answer::Told(reload(stage))),
                Call::Status(paths) => self.at(&paths, |stage| {
                    Answer::Line(serde_json::to_string(&status(stage)).unwrap())
                }),
                Call::LogTail(..) => Ok(Answer::Lines(Vec::new())),
                Call::Acquire(..) => Ok(Answer::Held(None)),
                Call::Renew(_) | Call::Release(_) => Ok(Answer::Done),
                call => unreachable!("{call:?} is not for keys"),
            }
        }

        fn receive_executable(&self, _: &NodePaths, _: &Path) -> Result<(), HostError> {
            unreachable!("no executable is delivered")
        }
    }

    fn reload(stage: &mut Stage) -> Option<u32> {
        if !stage.running {
            return None;
        }
        stage.reloads += 1;
        let bundle = stage.files.get(&in_keys(identity::BUNDLE)).cloned();
        let text = String::from_utf8(bundle.unwrap_or_default()).unwrap();
        let epoch = text.lines().find_map(|line| line.strip_prefix("epoch "));
        let host = serial_in(stage, identity::HOST_CERTIFICATE);
        let peer = serial_in(stage, identity::PEER_CERTIFICATE);
        stage.active = (epoch.unwrap_or("0").parse().unwrap(), host, peer);
        Some(7)
    }

    fn status(stage: &Stage) -> StatusReport {
        let (epoch, host, peer) = stage.active;
        let life = |serial| CertificateReport { serial: JsonId(serial), remaining_seconds: 1 };
        let bundle = BundleReport { epoch, revocations: 0, problem: None, in_log: None };
        StatusReport {
            bundle: Some(bundle),
            certificates: Some(CertificatesReport { host: life(host), peer: life(peer) }),
            ..sample()
        }
    }

    /// A cluster whose three nodes run with the keys of epoch 1.
    struct Scene {
        folder: tempfile::TempDir,
        cluster: Cluster,
        play: std::sync::Arc<Play>,
    }

    fn silent(_: &str) -> Result<(), Failure> {
        Ok(())
    }

    impl Scene {
        fn new() -> Scene {
            let folder = tempfile::tempdir().unwrap();
            let play = std::sync::Arc::new(Play::default());
            let inventory = three_nodes();
            let issuer = issuer(folder.path());
            issuer.ensure_operator(SystemTime::now()).unwrap();
            for node in &inventory.nodes {
                let line = key_line();
                issuer.ensure_node(&node.name, node.id, &line, SystemTime::now()).unwrap();
                let stage = Stage { key: Some(line), running: true, ..Stage::default() };
                play.0.lock().unwrap().insert(node.name.clone(), stage);
            }
            drop(issuer);
            let (keys_dir, tool) = (folder.path().to_owned(), PathBuf::from("/bin/true"));
            let (host, ask) = (play.clone(), nobody);
            let file = "i.yaml".into();
            let (binary, backup) = (None, None);
            let cluster = Cluster { inventory, file, keys_dir, tool, binary, backup, host, ask };
            let scene = Scene { folder, cluster, play };
            scene.resume().unwrap();
            scene
        }

        fn manager(&self) -> KeyManager<'_> {
            KeyManager::of(&self.cluster)
        }

        fn resume(&self) -> Result<Vec<Delivered>, Failure> {
            self.manager().resume(Goal::Done, false, &mut silent).map(|(_, delivered)| delivered)
        }

        fn revoke(&self, name: &str) -> Result<Vec<Delivered>, Failure> {
            let target = Target::Name(name.to_owned());
            self.manager().revoke(&target, "", false, &mut silent).map(|(_, delivered)| delivered)
        }

        fn renew(&self, names: &[&str]) -> Result<Renewal, Failure> {
            let nodes = names.iter().map(|name| (*name).to_owned()).collect();
            self.manager().renew(&RenewalRequest { nodes, ..Default::default() }, &mut silent)
        }

        fn keys(&self) -> ClusterKeys {
            ClusterKeys::open_existing(self.folder.path(), "c").unwrap()
        }

        fn at<T>(&self, node: &str, act: impl FnOnce(&mut Stage) -> T) -> T {
            act(self.play.0.lock().unwrap().get_mut(node).unwrap())
        }

        fn each<T>(&self, see: impl Fn(&Stage) -> T) -> [T; 3] {
            ["n1", "n2", "n3"].map(|node| self.at(node, |stage| see(stage)))
        }

        fn epochs(&self) -> [u64; 3] {
            self.each(|stage| stage.active.0)
        }
    }

    fn file(name: &str) -> impl Fn(&Stage) -> Vec<u8> {
        let name = in_keys(name);
        move |stage| stage.files[&name].clone()
    }

    #[test]
    fn what_is_as_it_should_be_is_left_alone() {
        let scene = Scene::new();
        assert_eq!(scene.each(|stage| stage.reloads), [1, 1, 1]);
        let delivered = scene.resume().unwrap();
        assert!(delivered.iter().all(|one| one.reached == Reached::Active), "{delivered:?}");
        assert_eq!(scene.each(|stage| stage.reloads), [1, 1, 1]);
    }

    #[test]
    fn a_revocation_reaches_all_that_can_be_reached_and_names_the_others() {
        let scene = Scene::new();
        scene.at("n1", |stage| stage.running = false);
        scene.at("n2", |stage| stage.away = true);
        let failure = scene.revoke("operator").unwrap_err();
        assert!(failure.message.contains("n2: cannot look at the host: it is away"), "{failure:?}");
        assert!(!failure.message.contains("n1") && !failure.message.contains("n3"), "{failure:?}");
        assert!(failure.hint.ends_with("paxos-ctl keys resume"), "{}", failure.hint);
        assert_eq!(scene.epochs(), [1, 1, 2]);
        let is_current = scene.keys().operator_is_current(SystemTime::now());
        assert!(is_current.unwrap(), "it has another certificate");

        scene.at("n2", |stage| stage.away = false);
        let delivered = scene.resume().unwrap();
        let reached: Vec<Reached> = delivered.iter().map(|one| one.reached).collect();
        assert_eq!(reached, [Reached::AtItsStart, Reached::Active, Reached::Active]);
        assert_eq!(scene.epochs(), [1, 2, 2]);
        let [first, second, _] = scene.each(file(identity::BUNDLE));
        assert_eq!(first, second, "it lies there for its start");
    }

    #[test]
    fn a_host_without_certificates_here_gets_the_bundle_and_an_empty_one_nothing() {
        let scene = Scene::new();
        scene.at("n1", |stage| stage.key = Some(key_line()));
        scene.at("n3", |stage| *stage = Stage::default());
        let before = scene.at("n1", |stage| file(identity::HOST_CERTIFICATE)(stage));
        assert_eq!(scene.revoke("operator").unwrap()[2].reached, Reached::NotInstalled);
        assert_eq!(scene.epochs(), [2, 2, 0]);
        assert_eq!(scene.at("n1", |stage| file(identity::HOST_CERTIFICATE)(stage)), before);
    }

    #[test]
    fn an_old_copy_of_the_keys_signs_nothing_and_overwrites_nothing() {
        let scene = Scene::new();
        let path = scene.folder.path().join(identity::BUNDLE);
        let old = std::fs::read(&path).unwrap();
        scene.revoke("operator").unwrap();
        let new = std::fs::read(&path).unwrap();
        std::fs::write(&path, &old).unwrap();
        let failure = scene.resume().unwrap_err();
        assert!(failure.message.contains("n1: ") && failure.message.contains("old copy"));
        // With a second bundle the old copy would be ahead of the one that it lacks.
        for serial in [2, 3] {
            let revoked = scene.manager().revoke(&Target::Serial(serial), "", false, &mut silent);
            let failure = revoked.unwrap_err();
            assert!(failure.message.contains("old copy"), "{}", failure.message);
            assert!(failure.hint.contains("--keys-dir"), "{}", failure.hint);
        }
        assert!(scene.manager().rotate(CaRole::Peer, Goal::Done, &mut silent).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), old);
        assert!(scene.each(file(identity::BUNDLE)).iter().all(|bundle| *bundle == new));
        assert_eq!(scene.epochs(), [2, 2, 2]);
    }

    #[test]
    fn a_node_that_runs_without_a_public_key_is_not_taken_for_an_empty_host() {
        let scene = Scene::new();
        scene.at("n1", |stage| stage.key = None);
        let failure = scene.revoke("operator").unwrap_err();
        assert!(failure.message.contains("n1: "), "{}", failure.message);
        assert_eq!(scene.epochs(), [1, 2, 2]);
    }

    #[test]
    fn one_whose_key_is_revoked_keeps_no_other_from_being_renewed() {
        let scene = Scene::new();
        scene.revoke("n1").unwrap();
        std::fs::remove_file(scene.folder.path().join("nodes/n2/host-cert.pub")).unwrap();
        assert_eq!(scene.renew(&[]).unwrap().renewed, ["n2"]);
        let named = scene.renew(&["n1"]).unwrap_err();
        assert!(named.message.contains("is revoked"), "{}", named.message);
    }

    #[test]
    fn an_unreachable_node_keeps_no_other_from_being_renewed() {
        let scene = Scene::new();
        let serials = || scene.each(|stage| stage.active.1);
        let nothing = scene.renew(&[]).unwrap();
        assert!(nothing.renewed.is_empty() && nothing.failure().is_none(), "{nothing:?}");
        // The operator's certificate is the first one: it is valid for 30 days.
        let left = nothing.next_due.unwrap().duration_since(SystemTime::now()).unwrap();
        let days = left.as_secs() / (24 * 3600);
        assert!((21..=23).contains(&days), "{days}");
        assert_eq!(scene.each(|stage| stage.reloads), [1, 1, 1]);

        let before = serials();
        for node in ["n1", "n2", "n3"] {
            let path = scene.folder.path().join("nodes").join(node).join("host-cert.pub");
            std::fs::remove_file(path).unwrap();
        }
        scene.at("n2", |stage| stage.away = true);
        let renewal = scene.renew(&[]).unwrap();
        assert_eq!(renewal.renewed, ["n1", "n3"]);
        let missed: Vec<&str> = renewal.missed.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(missed, ["n2"]);
        let failure = renewal.failure().unwrap();
        assert!(failure.message.contains("n2: ") && !failure.message.contains("n3"), "{failure:?}");
        assert!(renewal.next_due.unwrap() <= SystemTime::now(), "it is due still");
        let after = serials();
        assert_eq!([0, 1, 2].map(|node| after[node] > before[node]), [true, false, true]);

        scene.at("n2", |stage| stage.away = false);
        assert_eq!(scene.renew(&[]).unwrap().renewed, ["n2"]);
        assert!(serials()[1] > before[1]);
    }

    #[test]
    fn without_the_key_of_a_ca_each_node_is_named_and_the_rest_is_delivered() {
        let scene = Scene::new();
        let path = |name: &str| scene.folder.path().join(name);
        std::fs::remove_file(path("nodes/n1/host-cert.pub")).unwrap();
        std::fs::rename(path("host-authority"), path("aside")).unwrap();
        let renewal = scene.renew(&[]).unwrap();
        let missed: Vec<&str> = renewal.missed.iter().map(|one| one.name.as_str()).collect();
        assert_eq!((missed, renewal.renewed.len()), (vec!["n1"], 0));
        assert_eq!(renewal.failure().unwrap().code, Code::BadSettings);
        assert_eq!(renewal.delivered.len(), 3);
    }

    #[test]
    fn who_was_away_when_certificates_were_made_is_waited_for() {
        let scene = Scene::new();
        let mut say = |step: &str| {
            if step.contains("peer CA sign") {
                scene.at("n3", |stage| stage.misses = 1);
            }
            Ok(())
        };
        let rotated = scene.manager().rotate(CaRole::Peer, Goal::Switched, &mut say);
        let failure = rotated.unwrap_err();
        assert!(failure.message.contains("n3: ") && !failure.message.contains("n2: "));
        let before = scene.each(|stage| stage.active.2);
        let (rotated, _) = scene.manager().resume(Goal::Switched, false, &mut silent).unwrap();
        assert_eq!(rotated.map(|rotated| rotated.phase), Some(Phase::Switched));
        let after = scene.each(|stage| stage.active.2);
        assert_eq!((&before[..2], before[2] < after[2]), (&after[..2], true));
    }

    /// Runs a controller that is killed at the step of this number. Returns whether it got that
    /// far.
    fn killed_at(step: usize, work: impl FnOnce(Progress<'_>)) -> bool {
        let mut steps = 0;
        let mut say = |_: &str| {
            steps += 1;
            // Like a kill: nothing more is done, and locks are released.
            if steps == step {
                std::panic::resume_unwind(Box::new("killed"));
            }
            Ok(())
        };
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&mut say))).is_err()
    }

    #[test]
    fn the_key_of_a_node_is_replaced_wherever_it_was_cut_short() {
        let mut step = 1;
        loop {
            let scene = Scene::new();
            scene.at("n2", |stage| stage.running = false);
            let key = || scene.at("n2", |stage| stage.key.clone()).unwrap();
            let old = key();
            if !killed_at(step, |say| _ = scene.manager().rotate_node("n2", say).unwrap()) {
                break;
            }
            scene.resume().unwrap();
            if step == 1 {
                // Nothing was noted yet.
                assert_eq!(key(), old);
                scene.manager().rotate_node("n2", &mut silent).unwrap();
            }
            assert_ne!(key(), old, "killed at {step}");
            let keys = scene.keys();
            assert_eq!(keys.bundle().epoch, 2, "killed at {step}");
            assert!(keys.is_revoked(&old) && !keys.is_revoked(&key()), "killed at {step}");
            assert!(keys.node_serials("n2", &key()).unwrap().is_some(), "killed at {step}");
            assert_eq!(keys.replaced("n2").unwrap(), None, "killed at {step}");
            assert_eq!(scene.at("n2", |stage| stage.next.clone()), None, "killed at {step}");
            step += 1;
        }
        assert!(step > 6, "it has more steps than {step}");
    }

    #[test]
    fn who_is_revoked_while_its_key_is_replaced_keeps_neither() {
        let scene = Scene::new();
        scene.at("n2", |stage| stage.running = false);
        let old = scene.at("n2", |stage| stage.key.clone()).unwrap();
        assert!(killed_at(4, |say| _ = scene.manager().rotate_node("n2", say).unwrap()));
        let next = scene.at("n2", |stage| stage.next.clone()).unwrap();
        scene.revoke("n2").unwrap();
        assert!(scene.keys().is_revoked(&old) && scene.keys().is_revoked(&next));
        let failure = scene.resume().unwrap_err();
        assert!(failure.message.contains("is revoked"), "{}", failure.message);
    }

    #[test]
    fn all_certificates_of_a_kind_are_renewed_and_no_others() {
        let scene = Scene::new();
        let serials = || [scene.each(|stage| stage.active.1), scene.each(|stage| stage.active.2)];
        let renew = |role| scene.manager().renew_all(role, &mut silent);
        let before = serials();
        scene.revoke("n3").unwrap();
        let mut said = Vec::new();
        let mut say = |step: &str| {
            said.push(step.to_owned());
            Ok(())
        };
        let renewed = scene.manager().renew_all(CaRole::Host, &mut say).unwrap();
        assert_eq!(renewed.names, ["n1", "n2"]);
        assert!(said.contains(&"n3: its key is revoked, and stays so".to_owned()), "{said:?}");
        let hosts = serials();
        assert_eq!(hosts[1], before[1]);
        assert!(hosts[0][0] > before[0][0] && hosts[0][1] > before[0][1]);
        assert_eq!(hosts[0][2], before[0][2]);
        renew(CaRole::Peer).unwrap();
        let peers = serials();
        assert_eq!(peers[0], hosts[0]);
        assert!(peers[1][0] > before[1][0] && peers[1][1] > before[1][1]);
        let [first, second, _] = scene.each(file(identity::MEMBERS));
        assert_eq!(first, second, "all have the new certificates");
        assert_eq!(renew(CaRole::Operator).unwrap().names, ["operator"]);
        assert_eq!(serials(), peers);
        scene.at("n1", |stage| stage.away = true);
        let failure = renew(CaRole::Host).unwrap_err();
        assert!(failure.message.contains("n1: ") && !failure.message.contains("n2: "));
        let left_out = ["n1".to_owned()];
        let without = scene.manager().leaving_out(&left_out).unwrap();
        without.renew_all(CaRole::Host, &mut silent).unwrap();
    }

    #[test]
    fn a_rotation_takes_the_steps_of_its_plan() {
        let scene = Scene::new();
        // No node answers an operator here, so no quorum can confirm the new keys.
        scene.cluster.node_names().iter().for_each(|n| scene.at(n, |stage| stage.running = false));
        for (role, goal) in [
            (Some(CaRole::Peer), Goal::Learned),
            (None, Goal::Switched),
            (None, Goal::Done),
            (Some(CaRole::Root), Goal::Switched),
            (None, Goal::Undone),
        ] {
            let manager = scene.manager();
            let planned = manager.plan_rotation(role, goal).unwrap();
            let planned: Vec<String> = planned.iter().map(ToString::to_string).collect();
            let mut taken = Vec::new();
            let mut say = |step: &str| {
                taken.push(step.to_owned());
                Ok(())
            };
            match (role, goal) {
                (Some(role), _) => _ = manager.rotate(role, goal, &mut say).unwrap(),
                (None, Goal::Undone) => _ = manager.roll_back(&mut say).unwrap(),
                (None, _) => _ = manager.resume(goal, false, &mut say).unwrap(),
            }
            assert_eq!(taken, planned, "{goal:?}");
            assert!(planned.len() >= 3, "{planned:?}");
        }
        assert_eq!(scene.manager().plan_rotation(None, Goal::Done).unwrap(), []);
        scene.manager().rotate(CaRole::Peer, Goal::Learned, &mut silent).unwrap();
        let refused = scene.manager().plan_rotation(Some(CaRole::Host), Goal::Done).unwrap();
        assert_eq!(refused, [], "the peer CA is being replaced");
    }

    #[test]
    fn a_node_with_a_newer_bundle_shows_that_the_keys_are_an_old_copy() {
        let scene = Scene::new();
        scene.at("n2", |stage| stage.active.0 = 9);
        let failure = scene.resume().unwrap_err();
        assert!(failure.message.contains("n2: ") && failure.message.contains("old copy"));
        assert!(failure.hint.contains("--keys-dir"), "{}", failure.hint);
    }

    #[test]
    fn a_member_that_no_inventory_names_is_not_forgotten() {
        let mut scene = Scene::new();
        let id = scene.keys().cluster_id();
        let inventory = &mut scene.cluster.inventory;
        let state = ClusterState::form(inventory, id, || 9);
        state.save(scene.folder.path()).unwrap();
        inventory.nodes.pop();
        let failure = scene.resume().unwrap_err();
        assert!(failure.message.contains("n3 is a member"), "{}", failure.message);
    }
}
