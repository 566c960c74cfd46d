//! Batches commands at a follower and forwards them to the leader.
//!
//! Large messages use a separate connection, the *bulk lane*, so that they do not delay small ones.

use crate::paxos::ballot::NodeId;
use crate::paxos::depths::Depth;
use crate::paxos::effects::Effects;
use crate::paxos::lanes::BULK_BYTES;
use crate::paxos::message::{Statement, Value};
use crate::paxos::replica::Replica;

/// The maximum number of commands that may be buffered for the leader. The buffer is emptied by
/// `Replica::flush`, which the event loop calls after each batch of events.
pub(in crate::paxos) const FORWARD_ENTRIES_MAX: usize = 1024;

/// The maximum size of the commands in one message. A larger command is sent alone. The limit is
/// far below the largest frame that a peer accepts.
const FORWARD_BYTES_MAX: usize = 1 << 20;

/// A message whose commands total at least this many bytes might end up on the bulk lane. The lane
/// is used for messages that exceed `BULK_BYTES` after encoding. This threshold is half of that, to
/// allow for the encoding overhead.
const SMALL_BYTES_MAX: usize = BULK_BYTES / 2;

impl<V: Value> Replica<V> {
    /// Sends the buffered commands, split into messages of limited size. Without the split, the
    /// receiver could reject a message as too large, and would reject every retry of it too.
    pub(in crate::paxos) fn send_forwards(&mut self, effects: &mut Effects<V>) {
        let mut forwards = std::mem::take(&mut self.forwards);
        // Without a leader or relay, the commands are dropped. The event loop retries them.
        let Some(to) = self.passes_on_to().filter(|to| *to != self.id) else { return };
        if forwards.iter().map(V::weight).sum::<usize>() >= SMALL_BYTES_MAX {
            // Send urgent commands separately, or they would wait behind large writes on the bulk
            // lane.
            let urgent = forwards.extract_if(.., |command| command.is_urgent()).collect();
            Self::send_in_parts(urgent, to, effects);
        }
        Self::send_in_parts(forwards, to, effects);
    }

    fn send_in_parts(forwards: Vec<V>, to: NodeId, effects: &mut Effects<V>) {
        let mut forwards = forwards.into_iter().peekable();
        while let Some(first) = forwards.next() {
            let mut bytes = first.weight();
            let mut commands = vec![first];
            while let Some(next) = forwards.next_if(|next| {
                bytes += next.weight();
                bytes <= FORWARD_BYTES_MAX
            }) {
                commands.push(next);
            }
            effects.send(to, Statement::Forward { commands, hops: 0 });
        }
    }

    pub(in crate::paxos) fn forwards_depth(&self) -> Depth {
        Depth::new("commands for the leader", self.forwards.len(), FORWARD_ENTRIES_MAX)
    }
}
