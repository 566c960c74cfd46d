//! A cluster that lost its quorum for ever goes on with its survivors.
//!
//! ```text
//! look       which survivors there are, what they hold, what may be lost; nothing is changed
//! stop       all survivors; only now is it certain what their logs hold
//! give up    the lost are noted in the state and revoked in a bundle: no survivor lets them in
//! write      a recovery file for one survivor, which applies it when it starts
//! start      that one first, then the others, which learn from it as they learn anything
//! ```
//!
//! An operator says which nodes are lost, and must be right: nodes that were given up and are
//! enough for a quorum among themselves go on as before, if they come back, for clients that still
//! ask them. So a node whose host answers and has its log is not lost, and a client with the new
//! `known_hosts` no longer trusts the lost nodes.
//!
//! Where a recovery stands is in the state beside the keys and on the one survivor's host, so that
//! any operator with the keys can go on with it: typed again it does what is left. Two must never
//! go on from two logs, therefore what was begun from one is not begun from another.
//!
//! [`remains`] is what the log of one survivor holds, [`survivors`] from which of them to go on.

pub mod remains;
pub mod survivors;

use crate::controller::cluster::{Cluster, Progress};
use crate::controller::exclusive::Exclusive;
use crate::controller::homes::must_be_here;
use crate::controller::host::{Halt, HostState, NodePaths, Wanted, names};
use crate::controller::inventory::NodeSpec;
use crate::controller::keys::commands::Signing;
use crate::controller::keys::issued::Target;
use crate::controller::keys::{Issuer, KeyManager};
use crate::controller::membership::{Membership, newest};
use crate::controller::nodes::NodeManager;
use crate::controller::observe::{ASK_LIMIT, NodeAnswer};
use crate::controller::state::{ClusterState, RecoveryRecord};
use crate::controller::stop::halt;
use crate::controller::wait::in_parallel;
use crate::wire::failure::{Code, Failure};
use crate::wire::recovery_file::{decode_recovery, encode_recovery};
use remains::Remains;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::time::SystemTime;
use survivors::{Decision, as_logged, decide, is_quorum, loses_nothing, ranking, votes};

/// What a look at the survivors found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SurvivorReport {
    /// Those first from whose logs the cluster should go on.
    pub survivors: Vec<Survivor>,
    /// Whether every acknowledged write is among what they hold, by the number of the lost alone.
    pub loses_nothing: bool,
}

/// One that is still there, as in the JSON of `paxos-ctl recover`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Survivor {
    pub name: String,
    /// Whether it runs; then its log is not read, and it says itself what it knows.
    pub running: bool,
    /// Whether it has a vote; of one that runs only whether it should have.
    pub votes: bool,
    /// Every slot up to here is chosen; none if it runs and does not answer.
    pub chosen_slot: Option<u64>,
    /// The last slot of which its log holds anything; none while it runs.
    pub last_slot: Option<u64>,
    /// How long ago its log was written to; none while it runs.
    pub written_seconds: Option<u64>,
}

/// A recovery that was done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Recovered {
    pub from: String,
    pub members: Vec<String>,
    pub configuration: u64,
    /// Whether every acknowledged write was among what they held.
    pub loses_nothing: bool,
    /// Nodes that were given up and of which no key is here, so that none was revoked.
    pub unrevoked: Vec<String>,
    /// What this run wrote; none if an earlier run that was cut short had written it.
    pub carried: Option<Carried>,
}

/// What became of the log that the survivors go on from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Carried {
    /// Up to which slot it was taken over.
    pub last: u64,
    /// Slots that were taken over although no survivor knew them to be chosen.
    pub taken_over: u64,
    /// Slots that no survivor knew.
    pub empty: u64,
}

/// The survivors, and what is known of them before anything is touched.
struct Survivors<'a> {
    nodes: Vec<&'a NodeSpec>,
    running: Vec<String>,
    /// Those that run and do not answer.
    silent: Vec<String>,
    /// Of one that runs it is what it says, and that it is the voter that it should be.
    held: BTreeMap<String, Remains>,
    /// The cluster with the members that logs or nodes name.
    state: ClusterState,
}

/// An unsafe recovery, without the nodes that are lost.
struct Recovery<'a> {
    cluster: &'a Cluster,
    lost: &'a [String],
    state: ClusterState,
}

/// Looks at the survivors and changes nothing. Fails when the cluster was not formed from here, a
/// name is none of its nodes', a node that is said to be lost is there, a survivor is not, or the
/// survivors are a quorum.
pub(crate) fn look_at_survivors(
    cluster: &Cluster,
    lost: &[String],
) -> Result<SurvivorReport, Failure> {
    let state = cluster.formed()?;
    let recovery = Recovery { cluster, lost, state };
    let seen = recovery.see()?;
    let state = &seen.state;
    let survivor = |name: String| {
        let remains = &seen.held[&name];
        let running = seen.running.contains(&name);
        Survivor {
            running,
            votes: votes(state, &name, remains),
            chosen_slot: (!seen.silent.contains(&name)).then_some(remains.chosen),
            last_slot: (!running).then_some(remains.last),
            written_seconds: remains.idle.map(|idle| idle.as_secs()),
            name,
        }
    };
    let open = recovery.state.recoveries.iter().find(|recovery| !recovery.done);
    Ok(SurvivorReport {
        survivors: ranking(state, &seen.held).into_iter().map(survivor).collect(),
        loses_nothing: open.is_none_or(|open| open.loses_nothing)
            && loses_nothing(state, &seen.held),
    })
}

/// Has the cluster go on from the log of `from`, without the nodes that are `lost`; or goes on with
/// doing so. It can be called again. Fails as [`look_at_survivors`] does; when `from` is not the
/// one to go on from; and when a survivor could not be brought as far.
pub(crate) fn recover(
    cluster: &Cluster,
    from: &str,
    lost: &[String],
    say: Progress<'_>,
) -> Result<Recovered, Failure> {
    let from = cluster.known(from)?;
    if lost.contains(&from.name) {
        let message = format!("{} is in --lost, so the cluster cannot continue from it", from.name);
        return Err(Failure::usage(message, "name a survivor: --from NODE"));
    }
    let manager = KeyManager::of(cluster);
    let mut issuer = manager.bundle_issuer()?;
    // Not when the survivors are stopped.
    if is_to_revoke(&issuer, lost) {
        issuer.prepare(Signing::Bundle)?;
    }
    manager.must_be_newest(issuer.keys())?;
    let _exclusive = Exclusive::of_all(cluster, "recover")?;
    let mut recovery = Recovery { cluster, lost, state: cluster.formed()? };
    recovery.carry_out(from, &mut issuer, say)
}

/// Whether a key of the lost is here that is not revoked yet.
fn is_to_revoke(issuer: &Issuer, lost: &[String]) -> bool {
    lost.iter().any(|name| {
        let line = fs::read_to_string(issuer.keys().node_path(name, "node_key.pub"));
        line.is_ok_and(|line| !issuer.keys().is_revoked(&line))
    })
}

impl<'a> Recovery<'a> {
    fn carry_out(
        &mut self,
        from: &NodeSpec,
        issuer: &mut Issuer,
        say: Progress<'_>,
    ) -> Result<Recovered, Failure> {
        let (cluster, lost) = (self.cluster, self.lost);
        let begun = begun(&mut self.state, &from.name, lost)?;
        let seen = self.see()?;
        let decision = self.decision(begun.as_ref(), &seen, from, say)?;
        if let Some(decision) = &decision {
            say(&format!("give up {}", lost.join(", ")))?;
            give_up(&mut self.state, begun, &from.name, lost, decision);
            self.state.save(&cluster.keys_dir)?;
        }
        let unrevoked = self.revoke_lost(issuer, say)?;
        let mut not_there = cluster.node_names();
        not_there.retain(|name| self.state.lost(name).is_some());
        KeyManager::of(cluster).leaving_out(&not_there)?.deliver(issuer.keys(), say)?;
        if let Some(decision) = &decision {
            let number = decision.recovery.configuration.number.0;
            say(&format!("{}: write configuration {number}", from.name))?;
            self.send_recovery(from, decision)?;
        }
        self.start_survivors(from, &seen.nodes, say)?;
        for recovery in &mut self.state.recoveries {
            recovery.done = true;
        }
        self.state.save(&cluster.keys_dir)?;
        issuer.write_ssh_config(&cluster.ssh_targets())?;
        let last = self.state.recoveries.last();
        Ok(Recovered {
            from: from.name.clone(),
            members: self.state.known().members.into_iter().map(|node| node.name).collect(),
            configuration: last.map_or(1, |recovery| recovery.configuration),
            loses_nothing: last.is_none_or(|recovery| recovery.loses_nothing),
            unrevoked,
            carried: decision.map(|decision| Carried {
                last: decision.recovery.last.0,
                taken_over: decision.taken_over,
                empty: decision.empty,
            }),
        })
    }

    /// What to write; none if the log has it, or a recovery file waits for the node to start.
    fn decision(
        &self,
        begun: Option<&Begun>,
        seen: &Survivors<'_>,
        from: &NodeSpec,
        say: Progress<'_>,
    ) -> Result<Option<Decision>, Failure> {
        let open = begun.filter(|begun| begun.goes_on).map(|begun| &begun.recovery);
        let waits = self.waiting_recovery(from)?;
        if open.is_some_and(|open| waits == Some(open.configuration)) {
            // A node that runs beside its recovery file has not applied it.
            halt(self.cluster, &[from], Halt::Gently)?;
            return Ok(None);
        }
        let decide = |state: &ClusterState, held| {
            decide(state, held, &from.name, self.lost).map(Some).map_err(undecided)
        };
        if seen.silent.is_empty() && open.is_none() {
            // What can be known to be wrong is reported while all survivors run.
            decide(&seen.state, &seen.held)?;
        }
        let survivors: Vec<&str> = seen.nodes.iter().map(|node| node.name.as_str()).collect();
        say(&format!("stop the survivors: {}", survivors.join(", ")))?;
        halt(self.cluster, &seen.nodes, Halt::Gently)?;
        say("read what their logs hold")?;
        let read = in_parallel(&seen.nodes, |node| self.survey(node));
        let named = seen.nodes.iter().zip(read);
        let held = named.map(|(node, remains)| Ok((node.name.clone(), remains?)));
        let held: BTreeMap<String, Remains> = held.collect::<Result<_, Failure>>()?;
        // Whether the log to go on from holds the unsafe recovery.
        let knows = |open: &RecoveryRecord| {
            held.get(&from.name).is_some_and(|log| log.configuration >= open.configuration)
        };
        if open.is_some_and(knows) {
            return Ok(None);
        }
        decide(&as_logged(&self.state, &held), &held)
    }

    /// Those that are not lost, and how they look.
    fn see(&self) -> Result<Survivors<'a>, Failure> {
        let (cluster, state) = (self.cluster, &self.state);
        let members: Vec<String> = state.known().members.into_iter().map(|m| m.name).collect();
        let is_known = |name: &String| {
            members.contains(name) || state.node(name).is_some() || state.lost(name).is_some()
        };
        if let Some(name) = self.lost.iter().find(|name| !is_known(name)) {
            let message = format!("{name} is no node of cluster {}", cluster.inventory.cluster);
            let hint = format!("its nodes are {}", members.join(", "));
            return Err(Failure::new(Code::NotFound, message, hint));
        }
        must_be_here(cluster, &cluster.named(&[])?)?;
        self.must_be_gone()?;
        let (nodes, found) = self.survivors()?;
        let running = nodes.iter().zip(&found).filter(|(_, found)| found.running.is_some());
        let running: Vec<&NodeSpec> = running.map(|(node, _)| *node).collect();
        let answers = cluster.node_client()?.ask(&running, ASK_LIMIT);
        let (mut held, mut silent) = (BTreeMap::new(), Vec::new());
        let stopped = nodes.iter().filter(|node| !running.iter().any(|runs| runs == *node));
        for node in stopped {
            held.insert(node.name.clone(), self.survey(node)?);
        }
        let known = if held.is_empty() { as_reported(state, &answers) } else { None };
        let known = known.unwrap_or_else(|| as_logged(state, &held));
        for node in &running {
            let told = answers.get(&node.name).and_then(|answer| answer.as_ref().ok());
            silent.extend(told.is_none().then(|| node.name.clone()));
            let chosen = told.map_or(0, |status| status.chosen_slot);
            held.insert(node.name.clone(), assumed(&known, &node.name, chosen));
        }
        let is_open = state.recoveries.iter().any(|recovery| !recovery.done);
        if is_quorum(&known, &held) && !is_open {
            let message = "the remaining nodes are a quorum; no recovery is needed";
            let hint = "start them: paxos-ctl deploy; if one of them is fenced (paxos-ctl status), \
                        stop it and try again";
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let running = running.iter().map(|node| node.name.clone()).collect();
        Ok(Survivors { nodes, running, silent, held, state: known })
    }

    fn survivors(&self) -> Result<(Vec<&'a NodeSpec>, Vec<HostState>), Failure> {
        let members = self.state.known().members.into_iter();
        let mut survivors = Vec::new();
        for member in members.filter(|member| !self.lost.contains(&member.name)) {
            survivors.push(self.cluster.inventory.node(&member.name).ok_or_else(|| {
                let message = format!("{} is a member and not in the inventory", member.name);
                let hint = "put it back into the inventory, so that its host can be looked at";
                Failure::new(Code::BadSettings, message, hint)
            })?);
        }
        if survivors.is_empty() {
            let message = "no survivor is left";
            let hint = "to start over without the data: paxos-ctl destroy, then deploy";
            return Err(Failure::new(Code::BadSettings, message, hint));
        }
        let looked = in_parallel(&survivors, |node| self.cluster.look_at(node));
        let mut found = Vec::new();
        for (node, looked) in survivors.iter().zip(looked) {
            let looked = looked.map_err(|error| {
                let hint = format!("{}; or name {} among the lost", error.hint, error.node);
                Failure { hint, ..Failure::from(error) }
            })?;
            if !looked.log {
                let message = format!("{} has no log to continue from", node.name);
                let hint = format!("name {} among the lost", node.name);
                return Err(Failure::new(Code::BadSettings, message, hint));
            }
            found.push(looked);
        }
        Ok((survivors, found))
    }

    /// A node whose host answers and has its log may vote again, and so is not lost. For one that
    /// was given up already there is no way back.
    fn must_be_gone(&self) -> Result<(), Failure> {
        let mut named = Vec::new();
        for name in self.lost.iter().filter(|name| self.state.lost(name).is_none()) {
            named.push(self.cluster.inventory.node(name).ok_or_else(|| {
                let message = format!(
                    "{name} is not in the inventory, so it was not checked whether it is lost"
                );
                let hint = format!("put {name} back into the inventory until this is done");
                Failure::new(Code::BadSettings, message, hint)
            })?);
        }
        let found = in_parallel(&named, |node| self.cluster.look_at(node));
        let is_there = |found: &HostState| found.log || found.running.is_some();
        let mut looked = named.iter().zip(found);
        let there = looked.find(|(_, found)| found.as_ref().is_ok_and(is_there));
        let Some((node, _)) = there else { return Ok(()) };
        let message = format!("{} is not lost: its host answers and has its log", node.name);
        let hint = format!(
            "leave it out of --lost and start it: paxos-ctl deploy; if its log is to be given up, \
             stop it and remove {} on its host first",
            node.data_dir.display()
        );
        Err(Failure::new(Code::BadSettings, message, hint))
    }

    fn survey(&self, node: &NodeSpec) -> Result<Remains, Failure> {
        Ok(self.cluster.host.survey(&NodePaths::of(node))?)
    }

    /// The number of the configuration in a recovery file that lies on the host of the one to go on
    /// from and was not taken up.
    fn waiting_recovery(&self, from: &NodeSpec) -> Result<Option<u64>, Failure> {
        let files = [names::UNSAFE_RECOVERY.to_owned()];
        let wanted = Wanted { executable: None, files: &files };
        let found = self.cluster.host.find(&NodePaths::of(from), &wanted)?;
        let bytes = found.files.into_iter().flatten().next();
        let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
        let recovery = text.and_then(|text| decode_recovery(&text).ok());
        Ok(recovery.map(|recovery| recovery.configuration.number.0))
    }

    /// No survivor lets the lost in any more. Gives those of which no key is here.
    fn revoke_lost(&self, issuer: &mut Issuer, say: Progress<'_>) -> Result<Vec<String>, Failure> {
        let mut unrevoked = Vec::new();
        for name in self.state.recoveries.iter().flat_map(|recovery| &recovery.lost) {
            let key = issuer.keys().node_path(name, "node_key.pub");
            if !key.exists() {
                unrevoked.push(name.clone());
                continue;
            }
            let target = Target::File(key);
            if issuer.revoke(&target, "lost for ever", SystemTime::now())?.changed {
                say(&format!("revoke the key of {name}"))?;
            }
        }
        Ok(unrevoked)
    }

    fn send_recovery(&self, from: &NodeSpec, decision: &Decision) -> Result<(), Failure> {
        let text = encode_recovery(&decision.recovery).map_err(|error| {
            let hint = "report this fault; no log was changed";
            Failure::new(Code::Internal, error.to_string(), hint)
        })?;
        let (host, paths) = (&self.cluster.host, NodePaths::of(from));
        Ok(host.receive(&paths, names::UNSAFE_RECOVERY, 0o600, text.as_bytes())?)
    }

    /// Starts the one that goes on first, so that the others learn from it.
    fn start_survivors(
        &self,
        from: &NodeSpec,
        survivors: &[&NodeSpec],
        say: Progress<'_>,
    ) -> Result<(), Failure> {
        let mut order = survivors.to_vec();
        order.sort_by_key(|node| node.name != from.name);
        let manager = NodeManager::new(self.cluster)?;
        for node in &order {
            if !self.cluster.runs(node)? {
                say(&format!("{}: start", node.name))?;
                self.cluster.host.start(&NodePaths::of(node))?;
            }
            manager.wait_answers(&[node])?;
        }
        say("wait until they serve")?;
        manager.wait_leader(&order)?;
        order.iter().try_for_each(|node| manager.wait_caught_up(node))?;
        // The newest configuration that the survivors report must hold no other member.
        let told = Membership::told(&manager.client.ask(&order, ASK_LIMIT));
        let mut told = told.into_iter().flat_map(|told| told.members);
        match told.find(|member| survivors.iter().all(|node| node.name != member.name)) {
            None => Ok(()),
            Some(member) => {
                let message = format!("the survivors still count {} as a member", member.name);
                let hint = "see paxos-ctl status and paxos-ctl logs, and recover again";
                Err(Failure::new(Code::Internal, message, hint))
            }
        }
    }
}

/// A recovery that was begun and is not done.
struct Begun {
    recovery: RecoveryRecord,
    /// Whether this is to go on with it. One that lost another survivor since is given up for a new
    /// one.
    goes_on: bool,
}

/// What was begun, if this can go on with it or take its place: two are never gone on from that are
/// both there.
fn begun(state: &mut ClusterState, from: &str, lost: &[String]) -> Result<Option<Begun>, Failure> {
    let Some(open) = state.recoveries.iter_mut().find(|recovery| !recovery.done) else {
        return Ok(None);
    };
    let recovery = open.clone();
    let more = lost.iter().any(|name| !open.lost.contains(name));
    if open.from == from && !more {
        return Ok(Some(Begun { recovery, goes_on: true }));
    }
    if more && (open.from == from || lost.contains(&open.from)) {
        // Noted together with the new one, and not before.
        open.done = true;
        return Ok(Some(Begun { recovery, goes_on: false }));
    }
    let names = open.lost.join(",");
    let message = format!(
        "a recovery from {} without {names} was begun at {} and is not done",
        open.from, open.at
    );
    let hint = format!(
        "continue it: paxos-ctl recover --from {} --lost {names} --confirm {}; if {} is lost as \
         well, add it to --lost",
        open.from, state.cluster, open.from
    );
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Notes which nodes are given up and how the others go on. An attempt that is in no log is made
/// anew.
fn give_up(
    state: &mut ClusterState,
    begun: Option<Begun>,
    from: &str,
    lost: &[String],
    decision: &Decision,
) {
    let configuration = &decision.recovery.configuration;
    let size = |size: usize| u16::try_from(size).unwrap_or(u16::MAX);
    let voters = configuration.members().values().filter(|m| m.roles.acceptor.is_some());
    let mut recovery = RecoveryRecord {
        configuration: configuration.number.0,
        from: from.to_owned(),
        lost: lost.to_vec(),
        at: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
        acceptors: voters.map(|member| member.name.clone()).collect(),
        phase1: size(configuration.quorums().phase1()),
        phase2: size(configuration.quorums().phase2()),
        loses_nothing: decision.loses_nothing,
        done: false,
    };
    if let Some(before) = begun {
        recovery.loses_nothing &= before.recovery.loses_nothing;
        if before.goes_on {
            recovery.lost = before.recovery.lost;
            state.recoveries.retain(|known| known.done);
        }
    }
    state.recoveries.push(recovery);
    state.note(configuration.into());
}

/// The cluster with the members that a node reports; none if no node does. Which voter each log is
/// does not matter for nodes that run.
fn as_reported(
    state: &ClusterState,
    answers: &BTreeMap<String, NodeAnswer>,
) -> Option<ClusterState> {
    let mut reported = state.clone();
    reported.follow(newest(answers)?);
    Some(reported.with_known_members())
}

/// What is assumed of a node that runs.
fn assumed(state: &ClusterState, name: &str, chosen: u64) -> Remains {
    let voter = state.node(name).and_then(|founder| founder.voter().ok().flatten());
    Remains {
        cluster_id: Some(state.cluster_id.clone()),
        generation: voter.map(|life| life.0),
        chosen,
        last: chosen,
        ..Remains::default()
    }
}

fn undecided(why: String) -> Failure {
    let hint = "paxos-ctl recover without --confirm shows what each survivor holds; paxos-ctl \
                deploy starts the stopped survivors unchanged";
    Failure::new(Code::BadSettings, why, hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::plan::tests::three_nodes;
    use crate::paxos::ballot::ClusterId;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// A cluster of which n3 was given up, to go on from n1; that is not done.
    fn open() -> ClusterState {
        let mut state = ClusterState::form(&three_nodes(), ClusterId(7), || 9);
        state.recoveries.push(RecoveryRecord {
            configuration: 2,
            from: "n1".to_owned(),
            lost: names(&["n3"]),
            at: "then".to_owned(),
            acceptors: names(&["n1", "n2"]),
            phase1: 2,
            phase2: 2,
            loses_nothing: true,
            done: false,
        });
        state
    }

    #[test]
    fn what_was_begun_is_gone_on_with_from_the_same_log_and_no_other() {
        let goes_on = |from: &str, lost: &[&str]| {
            let mut state = open();
            let begun = begun(&mut state, from, &names(lost));
            let done = state.recoveries[0].done;
            begun.map(|begun| (begun.map(|begun| begun.goes_on), done))
        };
        assert_eq!(goes_on("n1", &["n3"]).ok(), Some((Some(true), false)));
        // A survivor was lost since.
        assert_eq!(goes_on("n1", &["n3", "n2"]).ok(), Some((Some(false), true)));
        assert_eq!(goes_on("n1", &["n2"]).ok(), Some((Some(false), true)));
        // The very one.
        assert_eq!(goes_on("n2", &["n1", "n3"]).ok(), Some((Some(false), true)));
        // Two that are both there.
        let refused = goes_on("n2", &["n3"]).unwrap_err();
        assert!(refused.message.contains("from n1 without n3 was begun at then"), "{refused:?}");
        assert!(refused.hint.contains("--from n1 --lost n3 --confirm c"), "{refused:?}");
        let mut settled = open();
        settled.recoveries[0].done = true;
        assert!(begun(&mut settled, "n2", &names(&["n3"])).is_ok_and(|begun| begun.is_none()));
    }
}
