//! The YAML form of members and quorum sizes. Two files use it: the genesis file, which bootstraps
//! a cluster, and the disaster recovery file.
//!
//! These files are YAML so that operators can read them. Random ids of 64 bits or more are
//! hexadecimal strings, because some YAML parsers lose precision on such large numbers.

use paxos_ssh_core::paxos::ballot::{ClusterId, NodeId, ProposerId, VoterGeneration};
use paxos_ssh_core::paxos::configuration::{Configuration, ConfigurationNumber, Member, Roles};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Display;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberText {
    name: String,
    id: u64,
    address: String,
    // A proposer's id.
    proposer: Option<u64>,
    // An acceptor's voter generation, which is the random id of its log.
    acceptor: Option<String>,
    learner: bool,
}

pub(crate) fn texts(configuration: &Configuration) -> Vec<MemberText> {
    let text = |(id, member): (&NodeId, &Member)| MemberText {
        name: member.name.clone(),
        id: id.0,
        address: member.address.clone(),
        proposer: member.roles.proposer.map(|id| u64::from(id.value())),
        acceptor: member.roles.acceptor.map(generation_text),
        learner: member.roles.learner,
    };
    configuration.members().iter().map(text).collect()
}

/// Returns the quorum sizes of phase 1 and phase 2.
pub(crate) fn sizes(configuration: &Configuration) -> Result<(u16, u16), String> {
    let size = |size: usize| u16::try_from(size).map_err(error_text);
    let quorums = configuration.quorums();
    Ok((size(quorums.phase1())?, size(quorums.phase2())?))
}

/// Builds and validates a configuration from its text form.
pub(crate) fn configuration(
    number: ConfigurationNumber,
    (phase1, phase2): (u16, u16),
    texts: Vec<MemberText>,
) -> Result<Configuration, String> {
    let mut members = BTreeMap::new();
    for text in texts {
        let roles = Roles {
            proposer: text.proposer.map(ProposerId::new).transpose().map_err(error_text)?,
            acceptor: text.acceptor.as_deref().map(read_generation).transpose()?,
            learner: text.learner,
        };
        let id = NodeId(text.id);
        let member = Member { name: text.name, address: text.address, roles };
        if members.insert(id, member).is_some() {
            return Err(format!("node {} is listed twice", id.0));
        }
    }
    let acceptors = members.values().filter(|m| m.roles.acceptor.is_some()).count();
    let acceptors = u16::try_from(acceptors).map_err(error_text)?;
    let quorums = QuorumSystem::flexible(acceptors, phase1, phase2).map_err(error_text)?;
    Configuration::new(number, members, quorums).map_err(error_text)
}

pub(super) fn generation_text(generation: VoterGeneration) -> String {
    format!("{:016x}", generation.0)
}

pub(super) fn read_generation(text: &str) -> Result<VoterGeneration, String> {
    let number = u64::from_str_radix(text, 16);
    number.map(VoterGeneration).map_err(|_| format!("voter generation {text:?} is not hexadecimal"))
}

pub(crate) fn cluster_id(text: &str) -> Result<ClusterId, String> {
    let number = u128::from_str_radix(text, 16);
    number.map(ClusterId).map_err(|_| format!("cluster_id {text:?} is not hexadecimal"))
}

fn error_text(error: impl Display) -> String {
    error.to_string()
}
