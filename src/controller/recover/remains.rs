//! What the log of a node that does not run holds, for the choice among survivors.
//!
//! The node's own program reads it on its host, whole and without changing anything, and with no
//! more rights than the node's: the account that wrote a log can read it. That takes as long as the
//! node's start would.

use crate::controller::host::pipe::{Complaints, Inlet};
use crate::controller::host::system;
use crate::controller::host::{HostError, NodePaths, names};
use crate::controller::wait::poll_until;
use crate::paxos::ballot::Slot;
use crate::paxos::members::unsafe_recovery::known_chosen;
use crate::paxos::message::{Entry, Payload, Vote};
use crate::paxos::record::Recovered;
use crate::wire::agent_frame::read_frame;
use crate::wire::log::recovery_file::encode_vote;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The hidden word that makes the program read the log of the node with these settings.
pub const SURVEY: &str = "survey-log";

/// How many bytes of votes a survivor tells, and as many are carried to another: in base64 they fit
/// into a frame between controller and agent, with room for what is around them. What a log knows
/// to be chosen above its prefix is one answer to a node that caught up, 1 MiB at most.
pub const VOTES_BYTES_MAX: usize = 8 << 20;

/// How long the program may read a log: as long as a node in a pod may when it starts.
const READ_LIMIT: Duration = Duration::from_secs(30 * 60);

/// How long to wait for the end of a program that was killed: a disk that hangs holds it up.
const END_LIMIT: Duration = Duration::from_secs(5);

/// Between two looks whether it has ended.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// See the module's documentation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Remains {
    /// The cluster that the log is of, 32 hexadecimal digits; none if it never began.
    pub cluster_id: Option<String>,
    /// Which voter it is.
    pub generation: Option<u64>,
    /// Whether that voter may vote no more.
    pub fenced: bool,
    /// The number of the newest configuration that it knows to be chosen.
    pub configuration: u64,
    /// That configuration, as a [`known_chosen`] vote whose slot is the first that the log holds.
    /// Older programs tell none, or slot 0.
    #[serde(default)]
    pub members: Option<ByteBuf>,
    /// Every slot up to here is chosen.
    pub chosen: u64,
    /// The last slot of which it holds anything.
    pub last: u64,
    /// Slots above `chosen` whose chosen entry it knows.
    pub learned: Vec<u64>,
    /// Its votes above `chosen`, as they stand in the log; of a slot in `learned` the chosen entry,
    /// as a [`known_chosen`] vote. Older programs tell no entry of such slots.
    pub votes: Vec<ByteBuf>,
    /// Slots whose votes are not among them, because all together are too many bytes.
    pub left_out: Vec<u64>,
    /// How long ago the log was last written to; none if the host does not say.
    pub idle: Option<Duration>,
}

impl Remains {
    /// Of a log that was read. When it was written to, the caller knows.
    pub fn of(recovered: &Recovered<Bytes>) -> Remains {
        let mut held: BTreeMap<Slot, Vote<Bytes>> = recovered.votes.clone();
        let learned = recovered.learned.iter();
        held.extend(learned.map(|(slot, entry)| (*slot, known_chosen(*slot, entry.clone()))));
        let last = held.keys().next_back().copied().unwrap_or_default().max(recovered.chosen);
        let (mut votes, mut left_out, mut room) = (Vec::new(), Vec::new(), VOTES_BYTES_MAX);
        for vote in held.values() {
            let bytes = encode_vote(vote);
            match room.checked_sub(bytes.len()) {
                Some(left) => {
                    room = left;
                    votes.push(ByteBuf::from(bytes));
                }
                None => left_out.push(vote.slot.0),
            }
        }
        Remains {
            cluster_id: recovered.genesis.as_ref().map(|genesis| genesis.cluster.to_string()),
            generation: recovered.generation.map(|generation| generation.0),
            fenced: recovered.fenced,
            configuration: recovered.members().map_or(0, |newest| newest.number.0),
            members: recovered.members().map(|newest| {
                let payload = Payload::Configuration(newest.clone());
                let entry = Arc::new(Entry { payload, ..Entry::noop() });
                ByteBuf::from(encode_vote(&known_chosen(recovered.truncation_point, entry)))
            }),
            chosen: recovered.chosen.0,
            last: last.0,
            learned: recovered.learned.keys().map(|slot| slot.0).collect(),
            votes,
            left_out,
            idle: None,
        }
    }
}

/// Has the log of the node at a place read. Fails when the node runs, or its log cannot be read.
pub(in crate::controller) fn remains(paths: &NodePaths) -> Result<Remains, HostError> {
    let failed = |reason: String| {
        let hint = format!(
            "if it runs, stop it; if its program is older than paxos-ctl, use the paxos-ctl of its \
             version; only if its log is damaged, name {} among the lost",
            paths.node
        );
        HostError::new(paths, "read what its log holds", reason, hint)
    };
    let mut command = Command::new(paths.executable());
    command.arg(SURVEY).arg(paths.path(names::SETTINGS));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let account = system::account_of(&paths.layout).map_err(|error| failed(error.to_string()))?;
    if let Some(account) = account {
        // Where its account may enter.
        command.current_dir(&paths.directory).uid(account.user).gid(account.group);
    }
    let child = command.spawn().map_err(|error| {
        failed(format!("{} cannot be run: {error}", paths.executable().display()))
    })?;
    answer(child, READ_LIMIT).map_err(failed)
}

/// What the program answers within this time, or why it does not. Ends it.
fn answer(mut child: Child, limit: Duration) -> Result<Remains, String> {
    let (Some(output), Some(errors)) = (child.stdout.take(), child.stderr.take()) else {
        return Err("its program has no pipes".to_owned());
    };
    let (mut output, complaints) = (Inlet::new(output), Complaints::new(errors));
    let deadline = Instant::now() + limit;
    let told = read_frame(|part| output.read_exact(part, deadline));
    if told.is_err() {
        complaints.finish();
    }
    // It has sent all that it will. Its account may be under another user's control, who would have
    // it go on.
    let _ended_already = child.kill();
    let _ended_or_hangs = poll_until(END_LIMIT, LOOK_EVERY, || child.try_wait());
    told.map_err(|error| match complaints.text() {
        complaint if !complaint.is_empty() => complaint,
        _ if error.kind() == io::ErrorKind::TimedOut => {
            format!("its program did not read the log within {limit:?}")
        }
        _ => format!("its program gave another answer: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::{Ballot, Incarnation, ProposalNumber};
    use crate::wire::log::recovery_file::decode_vote;

    fn entry(bytes: Vec<u8>) -> Arc<Entry<Bytes>> {
        Arc::new(Entry { payload: Payload::Command(Bytes::from(bytes)), ..Entry::noop() })
    }

    fn vote(slot: u64, bytes: usize) -> (Slot, Vote<Bytes>) {
        let ballot = Ballot { number: ProposalNumber::from_raw(101), incarnation: Incarnation(1) };
        (Slot(slot), Vote { slot: Slot(slot), ballot, entry: entry(vec![1; bytes]) })
    }

    #[test]
    fn a_program_that_does_not_answer_is_not_waited_for() {
        let mut command = Command::new("sleep");
        command.arg("600").stdout(Stdio::piped()).stderr(Stdio::piped());
        let why = answer(command.spawn().unwrap(), Duration::from_millis(50)).unwrap_err();
        assert!(why.contains("within 50ms"), "{why}");
    }

    #[test]
    fn what_lies_above_the_chosen_prefix_is_told_and_too_much_is_named() {
        let mut recovered = Recovered { chosen: Slot(3), ..Recovered::default() };
        assert_eq!((Remains::of(&recovered).chosen, Remains::of(&recovered).last), (3, 3));
        recovered.votes =
            [vote(4, 10), vote(6, VOTES_BYTES_MAX), vote(7, 20)].into_iter().collect();
        recovered.learned.insert(Slot(9), entry(vec![9]));
        let remains = Remains::of(&recovered);
        assert_eq!((remains.last, remains.learned.as_slice()), (9, &[9][..]));
        assert_eq!((remains.votes.len(), remains.left_out.as_slice()), (3, &[6][..]));
    }

    #[test]
    fn of_a_slot_that_is_known_to_be_chosen_the_chosen_entry_is_told_and_no_vote() {
        let mut recovered = Recovered { chosen: Slot(3), ..Recovered::default() };
        recovered.votes = [vote(4, 10), vote(5, 10)].into_iter().collect();
        recovered.learned.insert(Slot(5), entry(vec![5]));
        let votes = Remains::of(&recovered).votes;
        let told = votes.iter().map(|bytes| decode_vote(&Bytes::copy_from_slice(bytes)).unwrap());
        let (_, voted) = vote(4, 10);
        assert_eq!(told.collect::<Vec<_>>(), [voted, known_chosen(Slot(5), entry(vec![5]))]);
    }
}
