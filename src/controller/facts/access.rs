//! Reads the access lists installed on a node's host, and resolves that host's users and groups to
//! numeric IDs.

use super::state::{ClusterState, STATE};
use crate::desired::PlainKey;
use crate::desired::logins::Grantee;
use crate::host::error::HostError;
use crate::host::interface::Host;
use crate::host::{HostState, NodePaths, Wanted, names};
use crate::keys::files::read_certificate;
use crate::keys::newer::file_in;
use crate::keys::{ClusterKeys, KeysError};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::identity::{self, PEOPLE, Trust};
use paxos_ssh_interface::transport::pki::logins::{ACCOUNTS, USER_CAS};
use std::collections::BTreeMap;
use std::path::Path;

/// The contents of a node's three access list files. A missing file is treated as an empty list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AccessLists {
    pub people: String,
    pub accounts: String,
    pub user_cas: String,
}

/// Maps user names to UIDs, and group names to GIDs.
pub(crate) type AccountIds = BTreeMap<Grantee, Grantee>;

impl AccessLists {
    pub fn of(found: &HostState) -> AccessLists {
        let text = |name| String::from_utf8_lossy(file_in(found, name).unwrap_or_default()).into();
        AccessLists { people: text(PEOPLE), accounts: text(ACCOUNTS), user_cas: text(USER_CAS) }
    }

    /// Returns the entries of the accounts list, each with its permissions.
    pub fn accounts(&self) -> impl Iterator<Item = (Grantee, &str)> {
        let lines = self.accounts.lines().filter_map(|line| line.trim().rsplit_once(' '));
        lines.filter_map(|(who, rights)| Some((Grantee::parse(who)?, rights)))
    }
}

/// Looks up users and groups on a host. Finds the UID or GID for each name in `named`, and the name
/// for each UID or GID in `numbered`.
///
/// Returns `None` if `named` is not empty and the host's `paxos` binary is missing or too old to
/// perform lookups.
pub(crate) fn look_up(
    host: &dyn Host,
    paths: &NodePaths,
    named: &[Grantee],
    numbered: &[Grantee],
) -> Result<Option<AccountIds>, HostError> {
    let mut numbers = AccountIds::new();
    if named.is_empty() && numbered.is_empty() {
        return Ok(Some(numbers));
    }

    // The host treats a file name that starts with `NAME_OF` or `NUMBER_OF` as a lookup.
    //
    // A binary that does not support lookups responds as if the account did not exist. To detect
    // such a binary, also look up UID 0, which exists on every host. In the code below,
    // `Grantee::All` stands for this lookup of UID 0.
    let queries = numbered.iter().map(|who| (names::NAME_OF, who));
    let queries =
        queries.chain(named.iter().chain([&Grantee::All]).map(|who| (names::NUMBER_OF, who)));
    let files = Vec::from_iter(queries.clone().map(|(query, who)| match who {
        Grantee::Group(name) => format!("{query}group/{name}"),
        Grantee::User(name) => format!("{query}passwd/{name}"),
        Grantee::All => format!("{query}passwd/0"),
    }));

    let results = host.find(paths, &Wanted { executable: None, files: &files })?.files;
    for ((query, who), result) in queries.zip(results) {
        let Some(result) = result.and_then(|it| String::from_utf8(it).ok()) else { continue };
        if query == names::NAME_OF {
            numbers.insert(who.with_name(result), who.clone());
        } else if result.parse::<u32>().is_ok() {
            numbers.insert(who.clone(), who.with_name(result));
        }
    }
    let supports_lookups = numbers.contains_key(&Grantee::All);
    Ok((named.is_empty() || supports_lookups).then_some(numbers))
}

impl ClusterKeys {
    /// Builds the `Trust` that a node would use to authenticate logins. It combines the trust
    /// bundle in `self`, the public keys in `people`, and the members recorded in `state_dir`.
    pub fn trust(&self, state_dir: &Path, people: &[PlainKey]) -> Result<Trust, KeysError> {
        let state = ClusterState::load(state_dir, &self.bundle.cluster);
        let state = state
            .map_err(|error| KeysError::malformed(&state_dir.join(STATE), error.to_string()))?;
        let members = state.map(|state| state.known().members).unwrap_or_default();
        let mut certificates = Vec::new();
        for member in &members {
            let path = self.node_path(&member.name, identity::PEER_CERTIFICATE);
            certificates.extend(read_certificate(&path)?);
        }
        let members = members.into_iter().map(|member| (NodeId(member.id), member.name));
        let listed = people.iter().map(|person| {
            let name = person.name.clone();
            person.listed().map_err(|reason| KeysError::PlainKey { name, reason })
        });
        let trust = Trust::from_bundle(self.bundle.clone(), listed.collect::<Result<_, _>>()?);
        Ok(trust.with_members(members.collect()).with_member_certificates(certificates))
    }
}
