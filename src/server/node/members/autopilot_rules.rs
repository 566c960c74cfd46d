//! The rules by which the autopilot decides to replace a dead acceptor. The decision is a pure
//! function of the configuration, the leader's view of the members, and the settings.
//!
//! A replacement takes two membership changes. First a learner is promoted to acceptor, and then
//! the dead acceptor is demoted. In this order, the live acceptors always form a quorum.
//!
//! The next change depends on the current number of acceptors, including the dead one:
//!
//! * If the number is odd, a learner is promoted, which makes the number even.
//! * If the number is even, the dead acceptor is demoted. This loses no fault tolerance: for
//!   example, four acceptors tolerate one failure, and so do three.
//!
//! A leader that is elected between the two changes can therefore finish the replacement without
//! knowing that one was started.
//!
//! Nothing is changed while several acceptors are missing. The likely cause is then the leader's
//! network or a site outage, and the cluster could lose its quorum during the replacement.

use crate::config::autopilot::AutopilotSettings;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::configuration::{Configuration, Member};
use paxos_ssh_core::paxos::members::change::{MemberChange, RoleSet};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The minimum time between two replacements. Nodes that fail in quick succession probably have a
/// common cause, which further replacements would not fix.
pub(super) const REPLACE_INTERVAL: Duration = Duration::from_secs(300);

/// The leader's view of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemberView {
    /// How long the member has been unresponsive, or `None` if it responds.
    pub(crate) silent: Option<Duration>,
    /// Whether the member's votes count. This is false for an acceptor that has lost its log.
    pub(crate) votes: bool,
    /// How many chosen slots the member is behind.
    pub(crate) lag: u64,
    /// Whether the member has a store.
    pub(crate) keeps_store: bool,
}

/// The input of the decision, apart from the settings.
#[derive(Debug, Clone)]
pub(crate) struct View<'a> {
    /// The newest configuration.
    pub(crate) configuration: &'a Configuration,
    /// The members that have a role in `configuration`.
    pub(crate) members: BTreeMap<NodeId, MemberView>,
    /// Whether the leader is established in this configuration, which means that the no-op that it
    /// proposed after its election has been chosen.
    pub(super) is_settled: bool,
    /// Whether a membership change is in progress.
    pub(crate) is_changing: bool,
    /// The time since this node last replaced an acceptor, or `None` if it never has.
    pub(crate) replaced: Option<Duration>,
    /// A learner counts as caught up if it is at most this many slots behind.
    pub(crate) window: u64,
}

/// One step in replacing a dead acceptor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replacement {
    /// The dead acceptor.
    pub(crate) dead: NodeId,
    /// How long the dead acceptor has been unresponsive.
    pub(crate) silent: Duration,
    /// The learner to promote, or `None` if this step demotes the dead acceptor.
    pub(crate) learner: Option<NodeId>,
    /// The membership change to propose.
    pub(crate) change: MemberChange,
}

/// Why nothing is changed. The strings are node names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IdleReason {
    /// Every acceptor responds.
    AllRespond,
    /// These acceptors are unresponsive or cannot vote.
    SeveralMissing(Vec<String>),
    /// More than half of the nodes that have a role are unresponsive. Holds the number of
    /// unresponsive nodes, and the number of nodes that have a role.
    MostSilent(usize, usize),
    /// This acceptor is unresponsive, but it is too early to count it as dead.
    Silent(String, Duration),
    /// The leader was elected just now.
    JustElected,
    /// Another change is under way.
    Changing,
    /// The configured quorum sizes are not majorities.
    QuorumSizes(String),
    /// This acceptor is dead, but the last replacement is too recent. Holds the time since then.
    Pause(String, Duration),
    /// This acceptor is dead, but there is no responsive learner with a store to replace it.
    NoLearner(String),
    /// The successor has not caught up. Holds the dead acceptor, the learner, and its lag in slots.
    Behind(String, String, u64),
}

/// Formats a duration for display, without fractions of a second.
pub(super) fn format_seconds(time: Duration) -> String {
    paxos_ssh_interface::advice::rounded(Duration::from_secs(time.as_secs()))
}

impl fmt::Display for IdleReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IdleReason::AllRespond => f.write_str("all acceptors are responding"),
            IdleReason::SeveralMissing(names) => write!(
                f,
                "several acceptors are not responding or cannot vote ({}): check the network; to \
                 replace lost nodes, use `paxos members`",
                names.join(", ")
            ),
            IdleReason::MostSilent(silent, all) => write!(
                f,
                "{silent} of {all} nodes are not responding: check the network, and remove \
                 members that are gone: `paxos members remove NODE`"
            ),
            IdleReason::Silent(name, silent) => {
                write!(f, "{name} has not responded for {}", format_seconds(*silent))
            }
            IdleReason::JustElected => f.write_str("the leader has just been elected"),
            IdleReason::Changing => f.write_str("a membership change is in progress"),
            IdleReason::QuorumSizes(name) => write!(
                f,
                "{name} is dead, but the configured quorums are not majorities: replace it \
                 manually with `paxos members`"
            ),
            IdleReason::Pause(name, ago) => write!(
                f,
                "{name} is dead, and will be replaced in {}: the last replacement was {} ago",
                format_seconds(REPLACE_INTERVAL.saturating_sub(*ago)),
                format_seconds(*ago)
            ),
            IdleReason::NoLearner(name) => write!(
                f,
                "{name} is dead, and no learner with a copy of the data is available to replace \
                 it: add a learner"
            ),
            IdleReason::Behind(name, learner, lag) => write!(
                f,
                "{name} is dead, and will be replaced when {learner} has caught up ({lag} entries \
                 behind)"
            ),
        }
    }
}

/// Returns the next membership change to make, or the reason for making none.
pub(crate) fn decide(
    view: &View<'_>,
    settings: &AutopilotSettings,
) -> Result<Replacement, IdleReason> {
    let configuration = view.configuration;
    let silent = |id: &NodeId| view.members.get(id).and_then(|seen| seen.silent);
    let is_missing =
        |id: &NodeId| view.members.get(id).is_none_or(|seen| seen.silent.is_some() || !seen.votes);
    let acceptors: Vec<NodeId> = configuration.acceptors().collect();
    let dead = acceptors.iter().find_map(|id| Some((*id, silent(id)?)));
    let Some((dead, silence)) = dead else { return Err(IdleReason::AllRespond) };
    let missing: Vec<NodeId> = acceptors.iter().copied().filter(is_missing).collect();
    if missing.len() > 1 {
        let names = missing.into_iter().map(|id| name(configuration, id));
        return Err(IdleReason::SeveralMissing(names.collect()));
    }
    if silence < settings.dead_after {
        return Err(IdleReason::Silent(name(configuration, dead), silence));
    }
    let all_silent = view.members.values().filter(|seen| seen.silent.is_some()).count();
    if all_silent * 2 > view.members.len() {
        return Err(IdleReason::MostSilent(all_silent, view.members.len()));
    }
    if !view.is_settled {
        return Err(IdleReason::JustElected);
    }
    if view.is_changing {
        return Err(IdleReason::Changing);
    }
    let count = u16::try_from(acceptors.len()).unwrap_or(u16::MAX);
    if QuorumSystem::majority(count) != Ok(configuration.quorums()) {
        return Err(IdleReason::QuorumSizes(name(configuration, dead)));
    }
    let roles = configuration.member(dead).map(|member| RoleSet::of(member.roles));
    let roles = roles.unwrap_or_default();
    if acceptors.len().is_multiple_of(2) {
        let to = RoleSet { learner: roles.learner, ..RoleSet::default() };
        let change = MemberChange::Demote { name: name(configuration, dead), to };
        return Ok(Replacement { dead, silent: silence, learner: None, change });
    }
    if let Some(ago) = view.replaced.filter(|ago| *ago < REPLACE_INTERVAL) {
        return Err(IdleReason::Pause(name(configuration, dead), ago));
    }
    let learner = successor(view, dead, settings)?;
    // `to` lists the roles to add, so the promoted node stays a learner. If the dead acceptor is
    // also a proposer, add that role too. Otherwise each replacement would remove a proposer, until
    // none was left.
    let to = RoleSet { learner: false, ..roles };
    let change = MemberChange::Promote { name: name(configuration, learner), to };
    Ok(Replacement { dead, silent: silence, learner: Some(learner), change })
}

fn name(configuration: &Configuration, id: NodeId) -> String {
    configuration.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
}

/// Chooses the learner to promote. Among the learners that have caught up, prefers the one whose
/// zone has the fewest live acceptors.
fn successor(
    view: &View<'_>,
    dead: NodeId,
    settings: &AutopilotSettings,
) -> Result<NodeId, IdleReason> {
    let members = view.configuration.members();
    let zone = |member: &Member| settings.zones.get(&member.name);
    let acceptors_in_zone = |member: &Member| {
        let others = members.iter().filter(|(id, other)| {
            **id != dead && other.roles.acceptor.is_some() && zone(other) == zone(member)
        });
        others.count()
    };
    let as_candidate = |(id, member): (&NodeId, &Member)| {
        let seen = view.members.get(id)?;
        let is_spare = member.roles.learner && member.roles.acceptor.is_none();
        let serves = seen.silent.is_none() && seen.keeps_store;
        (is_spare && serves).then_some((seen.lag, acceptors_in_zone(member), *id))
    };
    let spare: Vec<(u64, usize, NodeId)> = members.iter().filter_map(as_candidate).collect();
    let ready = spare.iter().filter(|(lag, ..)| *lag <= view.window);
    if let Some((.., learner)) =
        ready.min_by_key(|(_, acceptors_in_zone, id)| (*acceptors_in_zone, *id))
    {
        return Ok(*learner);
    }
    let name = |id| name(view.configuration, id);
    Err(match spare.iter().min() {
        Some((lag, _, learner)) => IdleReason::Behind(name(dead), name(*learner), *lag),
        None => IdleReason::NoLearner(name(dead)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::autopilot::AutopilotMode;
    use paxos_ssh_core::paxos::ballot::{ProposerId, VoterGeneration};
    use paxos_ssh_core::paxos::configuration::{ConfigurationNumber, Roles};

    const MINUTE: Duration = Duration::from_secs(60);
    const WINDOW: u64 = 4;

    /// Builds nodes n1, n2, …, one per letter: `a` has all roles, `v` is only an acceptor, and `l`
    /// is only a learner.
    fn configuration(roles: &str) -> Configuration {
        let member = |(at, role): (usize, char)| {
            let id = at as u64 + 1;
            let roles = Roles {
                proposer: if role == 'a' { ProposerId::new(id).ok() } else { None },
                acceptor: (role != 'l').then_some(VoterGeneration(id)),
                learner: role != 'v',
            };
            (NodeId(id), Member { name: format!("n{id}"), address: format!("h{id}:1"), roles })
        };
        let members = roles.chars().enumerate().map(member).collect();
        let acceptors = roles.chars().filter(|role| *role != 'l').count() as u16;
        let quorums = QuorumSystem::majority(acceptors).unwrap();
        Configuration::new(ConfigurationNumber(1), members, quorums).unwrap()
    }

    /// Builds a view in which all members respond and have caught up.
    fn view(configuration: &Configuration) -> View<'_> {
        let seen = MemberView { silent: None, votes: true, lag: 0, keeps_store: true };
        View {
            configuration,
            members: configuration.participants().map(|id| (id, seen)).collect(),
            is_settled: true,
            is_changing: false,
            replaced: None,
            window: WINDOW,
        }
    }

    fn silent<'a>(mut view: View<'a>, nodes: &[u64], time: Duration) -> View<'a> {
        for id in nodes {
            view.members.get_mut(&NodeId(*id)).unwrap().silent = Some(time);
        }
        view
    }

    fn settings(zones: &[(&str, &str)]) -> AutopilotSettings {
        let zone = |(node, zone): &(&str, &str)| ((*node).to_owned(), (*zone).to_owned());
        let zones = zones.iter().map(zone).collect();
        AutopilotSettings { mode: AutopilotMode::On, dead_after: 10 * MINUTE, zones }
    }

    fn decided(view: &View<'_>) -> Result<MemberChange, IdleReason> {
        decide(view, &settings(&[])).map(|replacement| replacement.change)
    }

    fn promote(id: u64, to: RoleSet) -> MemberChange {
        MemberChange::Promote { name: format!("n{id}"), to }
    }

    fn demote(id: u64, learner: bool) -> MemberChange {
        let to = RoleSet { learner, ..RoleSet::default() };
        MemberChange::Demote { name: format!("n{id}"), to }
    }

    const VOTER: RoleSet = RoleSet { learner: false, ..RoleSet::ALL };
    const LONG: Duration = Duration::from_secs(3600);

    #[test]
    fn a_learner_takes_the_place_of_a_dead_acceptor_in_two_changes() {
        let three = configuration("aaal");
        assert_eq!(decided(&view(&three)), Err(IdleReason::AllRespond));
        let dead = silent(view(&three), &[3], LONG);
        assert_eq!(decided(&dead), Ok(promote(4, VOTER)));
        // The second change does not depend on who leads, or on the time since the first change.
        let four = configuration("aaaa");
        let dead = View { replaced: Some(MINUTE), ..silent(view(&four), &[3], LONG) };
        assert_eq!(decided(&dead), Ok(demote(3, true)));
        let after = configuration("aala");
        assert_eq!(decided(&silent(view(&after), &[3], LONG)), Err(IdleReason::AllRespond));
        // Here the dead node has only the acceptor role. Demoting it does not make it a learner,
        // and its successor does not become a proposer.
        let acceptor = RoleSet { acceptor: true, ..RoleSet::default() };
        let [before, between] = ["aavl", "aavv"].map(configuration);
        assert_eq!(decided(&silent(view(&before), &[3], LONG)), Ok(promote(4, acceptor)));
        assert_eq!(decided(&silent(view(&between), &[3], LONG)), Ok(demote(3, false)));
    }

    #[test]
    fn only_a_stable_cluster_is_changed_and_only_after_the_set_time() {
        let three = configuration("aaal");
        let dead = || silent(view(&three), &[3], LONG);
        let n3 = || "n3".to_owned();
        let in_time = 10 * MINUTE - Duration::from_millis(1);
        let sizes = QuorumSystem::flexible(3, 3, 1).unwrap();
        let members = three.members().clone();
        let odd_sizes = Configuration::new(three.number, members, sizes).unwrap();
        let table = [
            (silent(view(&three), &[3], in_time), IdleReason::Silent(n3(), in_time)),
            (View { is_settled: false, ..dead() }, IdleReason::JustElected),
            (View { is_changing: true, ..dead() }, IdleReason::Changing),
            (View { replaced: Some(MINUTE), ..dead() }, IdleReason::Pause(n3(), MINUTE)),
            (silent(view(&odd_sizes), &[3], LONG), IdleReason::QuorumSizes(n3())),
        ];
        for (view, why) in table {
            assert_eq!(decided(&view), Err(why));
        }
        let later = View { replaced: Some(REPLACE_INTERVAL), ..dead() };
        assert_eq!(decided(&later), Ok(promote(4, VOTER)));
    }

    #[test]
    fn nothing_is_replaced_while_several_nodes_are_missing() {
        let five = configuration("aaaaall");
        let names = |ids: &[u64]| ids.iter().map(|id| format!("n{id}")).collect();
        let two = silent(view(&five), &[2, 4], LONG);
        assert_eq!(decided(&two), Err(IdleReason::SeveralMissing(names(&[2, 4]))));
        // An acceptor that responds but has lost its log also counts as missing.
        let mut voteless = silent(view(&five), &[2], LONG);
        voteless.members.get_mut(&NodeId(5)).unwrap().votes = false;
        assert_eq!(decided(&voteless), Err(IdleReason::SeveralMissing(names(&[2, 5]))));
        let seven = configuration("aaallll");
        let most = silent(view(&seven), &[3, 4, 5, 6], LONG);
        assert_eq!(decided(&most), Err(IdleReason::MostSilent(4, 7)));
    }

    #[test]
    fn only_a_learner_that_serves_and_has_caught_up_takes_over() {
        let five = configuration("aaall");
        let n3 = || "n3".to_owned();
        let with = |change: &dyn Fn(&mut MemberView, &mut MemberView)| {
            let mut view = silent(view(&five), &[3], LONG);
            let mut last = view.members[&NodeId(5)];
            change(view.members.get_mut(&NodeId(4)).unwrap(), &mut last);
            view.members.insert(NodeId(5), last);
            decided(&view)
        };
        assert_eq!(with(&|_, _| ()), Ok(promote(4, VOTER)));
        assert_eq!(with(&|first, _| first.silent = Some(LONG)), Ok(promote(5, VOTER)));
        assert_eq!(with(&|first, _| first.keeps_store = false), Ok(promote(5, VOTER)));
        assert_eq!(with(&|first, _| first.lag = WINDOW), Ok(promote(4, VOTER)));
        assert_eq!(with(&|first, _| first.lag = WINDOW + 1), Ok(promote(5, VOTER)));
        let behind = with(&|first, last| (first.lag, last.lag) = (90, 80));
        assert_eq!(behind, Err(IdleReason::Behind(n3(), "n5".to_owned(), 80)));
        let none = with(&|first, last| {
            (first.keeps_store, last.keeps_store) = (false, false);
        });
        assert_eq!(none, Err(IdleReason::NoLearner(n3())));
        let alone = configuration("aaa");
        assert_eq!(decided(&silent(view(&alone), &[3], LONG)), Err(IdleReason::NoLearner(n3())));
    }

    #[test]
    fn acceptors_are_spread_over_zones() {
        let six = configuration("aaalll");
        let dead = silent(view(&six), &[3], LONG);
        let chosen = |zones: &[(&str, &str)]| {
            decide(&dead, &settings(zones)).unwrap().learner.map(|learner| learner.0)
        };
        let two = [("n1", "a"), ("n2", "b"), ("n3", "c")];
        let with = |more: [(&'static str, &'static str); 3]| chosen(&[two, more].concat());
        assert_eq!(with([("n4", "a"), ("n5", "b"), ("n6", "c")]), Some(6));
        assert_eq!(with([("n4", "a"), ("n5", "d"), ("n6", "c")]), Some(5));
        assert_eq!(with([("n4", "b"), ("n5", "a"), ("n6", "a")]), Some(4), "all are equal");
        // Nodes without a configured zone count as being in the same zone. Here that is every node
        // except n6, so n6 is the only learner whose zone has no live acceptor.
        assert_eq!(chosen(&[("n6", "c")]), Some(6));
        assert_eq!(chosen(&[]), Some(4));
    }

    #[test]
    fn each_idle_reason_has_a_message() {
        let n3 = || "n3".to_owned();
        for (why, part) in [
            (
                IdleReason::Silent(n3(), Duration::from_millis(61_500)),
                "n3 has not responded for 61s",
            ),
            (IdleReason::SeveralMissing(vec![n3(), "n4".to_owned()]), "(n3, n4)"),
            (IdleReason::Pause(n3(), MINUTE), "replaced in 4m: the last replacement was 60s ago"),
            (IdleReason::Behind(n3(), "n4".to_owned(), 9), "n4 has caught up (9 entries behind)"),
        ] {
            assert!(why.to_string().contains(part), "{why}");
        }
    }
}
