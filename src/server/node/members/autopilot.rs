//! The autopilot: replaces a dead acceptor with a learner.
//!
//! Only the leader acts. It tracks how long each member has been unresponsive, and evaluates the
//! rules in `autopilot_rules` several times a second. These times are not replicated, so a new
//! leader starts counting from zero.
//!
//! The autopilot submits membership changes through the same code as an operator does. Its changes
//! therefore pass the same checks, and never override an earlier change.

use super::Members;
use super::autopilot_rules::{IdleReason, MemberView, Replacement, View, decide, format_seconds};
use crate::config::autopilot::{AutopilotMode, AutopilotSettings};
use crate::formats::peer::member_call::ChangeProgress;
use crate::node::observe::recorder::Recorder;
use crate::node::observe::status::AutopilotStatus;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use crate::telemetry::metrics::AutopilotMetrics;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::Configuration;
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_interface::log::info;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the leader evaluates the rules. A replacement takes two membership changes, and
/// restores fault tolerance only after the second. A short interval lets the second change follow
/// quickly.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// If more than this time passes between two evaluations, this process is assumed to have been
/// paused. The pause is not added to the time for which members have been unresponsive.
const POLL_GAP_MAX: Duration = Duration::from_millis(500);

/// If the cluster has had no leader for this long, the autopilot forgets how long members have been
/// unresponsive. Such a long period means that the quorum was lost, perhaps because several nodes
/// are restarting, and those nodes should not be declared dead. Shorter periods without a leader
/// are normal, because each membership change causes an election.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);

/// Watches the acceptors, and decides when to replace one.
pub(crate) struct Autopilot {
    settings: AutopilotSettings,
    metrics: AutopilotMetrics,
    evaluated_at: Duration,
    /// When this node was last the leader.
    led: Duration,
    /// When each unresponsive member stopped responding to this leader.
    silent_since: BTreeMap<NodeId, Duration>,
    /// The result of the last evaluation.
    decision: String,
    /// The time and description of the last membership change that this autopilot made.
    last: Option<(Duration, String)>,
    /// The most recently logged replacement, as the dead acceptor and its successor. A replacement
    /// spans several evaluations, but must be logged and counted in the metrics only once.
    reported: Option<(NodeId, Option<NodeId>)>,
}

impl Autopilot {
    /// Creates an autopilot that is switched off.
    pub(crate) fn new(metrics: AutopilotMetrics) -> Autopilot {
        Autopilot {
            settings: AutopilotSettings::default(),
            metrics,
            evaluated_at: Duration::ZERO,
            led: Duration::ZERO,
            silent_since: BTreeMap::new(),
            decision: String::new(),
            last: None,
            reported: None,
        }
    }

    /// Applies new settings.
    pub(crate) fn set(&mut self, settings: AutopilotSettings) {
        if settings != self.settings {
            if settings.mode == AutopilotMode::Off {
                self.silent_since.clear();
            }
            self.settings = settings;
            self.reported = None;
            self.decision = "starting to monitor the acceptors".to_owned();
        }
    }

    /// Returns the status to display, or `None` while the autopilot is off.
    pub(crate) fn status(&self, now: Duration) -> Option<AutopilotStatus> {
        let last = self.last.clone();
        (self.settings.mode != AutopilotMode::Off).then(|| AutopilotStatus {
            mode: self.settings.mode,
            decision: self.decision.clone(),
            last_change: last.map(|(when, what)| (now.saturating_sub(when), what)),
        })
    }

    /// Evaluates the rules if an evaluation is due, and acts on the result.
    pub(crate) fn tick(
        &mut self,
        members: &mut Members,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
        recorder: &mut Recorder,
    ) {
        let now = node.now();
        let elapsed = now.saturating_sub(self.evaluated_at);
        if self.settings.mode == AutopilotMode::Off || elapsed < POLL_INTERVAL {
            return;
        }
        self.evaluated_at = now;
        if elapsed > POLL_GAP_MAX {
            self.silent_since.values_mut().for_each(|when| *when += elapsed);
        }
        let Some(replica) = node.replica() else { return };
        let leader = replica.status().leader;
        if let Some(leader) = leader.filter(|leader| *leader != node.id()) {
            self.silent_since.clear();
            self.reported = None;
            let leader = node.name(leader);
            self.decision = format!("the leader decides: see `paxos status` at {leader}");
            return;
        }
        if replica.is_leading() {
            self.led = now;
        } else if now.saturating_sub(self.led) > LEADERLESS_MAX {
            self.silent_since.clear();
        }
        // Track the members even if there is no leader at the moment. This node may only be waiting
        // for its re-election, which every membership change requires.
        self.observe(replica.configurations().newest(), node, network);
        if !replica.is_leading() {
            self.decision = "no leader is known".to_owned();
        } else {
            match self.evaluate(replica, node, network) {
                Ok(replacement) => self.replace(replacement, members, node, network, recorder),
                Err(why) => {
                    self.decision = why.to_string();
                    // `Changing` and `JustElected` are normal between the two changes of a
                    // replacement. Any other reason means that the replacement is over.
                    let continues = matches!(why, IdleReason::Changing | IdleReason::JustElected);
                    self.reported.take_if(|_| !continues);
                }
            }
        }
    }

    /// Records which members are unresponsive.
    fn observe(
        &mut self,
        newest: &Configuration,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
    ) {
        let now = node.now();
        let responds = |id: NodeId| id == node.id() || network.responds(id, now);
        self.silent_since.retain(|id, _| newest.member(*id).is_some() && !responds(*id));
        for id in newest.participants().filter(|id| !responds(*id)) {
            self.silent_since.entry(id).or_insert(now);
        }
    }

    /// Evaluates the rules on this leader's view.
    fn evaluate(
        &self,
        replica: &Replica<Bytes>,
        node: &Node<impl World>,
        network: &Network<impl Peers>,
    ) -> Result<Replacement, IdleReason> {
        let now = node.now();
        let configuration = replica.configurations().newest();
        let chosen = replica.status().chosen;
        let view_of = |id: NodeId| {
            let peer = network.peers.peer(id);
            // The ID of the log with which the member should vote. If it reports another, it has
            // lost its log.
            let configured_generation =
                configuration.member(id).and_then(|member| member.roles.acceptor);
            let peer_chosen = peer.and_then(|peer| peer.chosen).unwrap_or_default();
            let is_me = id == node.id();
            MemberView {
                silent: self.silent_since.get(&id).map(|since| now.saturating_sub(*since)),
                votes: is_me
                    || peer
                        .and_then(|peer| peer.votes_as)
                        .is_none_or(|reported| reported == configured_generation),
                lag: if is_me { 0 } else { chosen.0.saturating_sub(peer_chosen.0) },
                keeps_store: if is_me {
                    node.applied.store().is_some()
                } else {
                    peer.is_some_and(|peer| peer.keeps_store != Some(false))
                },
            }
        };
        let view = View {
            configuration,
            members: configuration.participants().map(|id| (id, view_of(id))).collect(),
            is_settled: replica.leads_in() == Some(configuration.number),
            is_changing: replica.is_changing(),
            replaced: self.last.as_ref().map(|(when, _)| now.saturating_sub(*when)),
            window: replica.configurations().window(),
        };
        decide(&view, &self.settings)
    }

    /// Makes the membership change. In dry-run mode, only reports it.
    fn replace(
        &mut self,
        replacement: Replacement,
        members: &mut Members,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
        recorder: &mut Recorder,
    ) {
        let Replacement { dead, silent, learner, change } = replacement;
        // In the second step of a replacement, name the learner that the first step promoted.
        let begun = self.reported.filter(|(reported, _)| *reported == dead);
        let learner = learner.or(begun.and_then(|(_, learner)| learner));
        let is_dry = self.settings.mode == AutopilotMode::DryRun;
        let name = node.name(dead);
        let silent = format_seconds(silent);
        let what = match (learner.map(|learner| node.name(learner)), is_dry) {
            (Some(learner), false) => format!("{learner} replaces {name}"),
            (Some(learner), true) => format!("{learner} would replace {name}"),
            (None, false) => format!("removing the vote of {name}"),
            (None, true) => format!("would remove the vote of {name}"),
        };
        let what = format!("{what}, which has not responded for {silent}");
        if !is_dry {
            let follows = node.newest().map(|newest| newest.number);
            let progress = members.lead(follows, &change, node, network);
            if !node.replica().is_some_and(Replica::is_changing) {
                // Nothing was proposed: the learner must first prepare its log for voting, or the
                // change was refused.
                let why = match progress {
                    Some(ChangeProgress::Refused(failure)) => failure.message,
                    Some(ChangeProgress::Waits(why)) => why,
                    _ => "this node is no longer the leader".to_owned(),
                };
                self.decision = format!("{what}; delayed: {why}");
                return;
            }
            self.last = Some((node.now(), what.clone()));
        }
        if begun.is_none() {
            recorder.autopilot(node.wall(), learner, dead, is_dry);
            let counter = if is_dry { &self.metrics.dry_runs } else { &self.metrics.replacements };
            counter.inc();
            info!(dry_run = is_dry, "autopilot: {what}");
        }
        self.reported = Some((dead, learner));
        self.decision = what;
    }
}
