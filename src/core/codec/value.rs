//! Implements `Value` for encoded commands, so that the Paxos core can inspect them without knowing
//! their format.

use super::command::request_number;
use super::marks::{decode_upkeep, is_exclusive, is_renewal, marked, split_time_left};
use crate::paxos::message::{RequestNumber, Value};
use crate::paxos::proposer::mark::Mark;
use crate::store::upkeep::Upkeep;
use bytes::Bytes;
use std::time::Duration;

/// The interval between ticks, and so the resolution of all protocol timeouts. At 100 wake-ups per
/// second, an idle node uses well under 1% of a CPU core.
pub const TICK: Duration = Duration::from_millis(10);

impl Value for Bytes {
    fn weight(&self) -> usize {
        self.len()
    }

    fn request(&self) -> Option<RequestNumber> {
        request_number(self)
    }

    fn is_urgent(&self) -> bool {
        is_renewal(self)
    }

    fn goes_alone(&self) -> bool {
        is_exclusive(self)
    }

    fn is_repeated(&self) -> bool {
        decode_upkeep(self).is_ok()
    }

    fn covers(&self, other: &Bytes) -> bool {
        match (decode_upkeep(self), decode_upkeep(other)) {
            (Ok(Upkeep::Compact(own)), Ok(Upkeep::Compact(other))) => own >= other,
            _ => self == other,
        }
    }

    fn take_ticks_left(&mut self) -> Option<u64> {
        let (left, command) = split_time_left(self);
        let ticks = left?.as_micros().div_ceil(TICK.as_micros());
        *self = self.slice_ref(command);
        u64::try_from(ticks).ok()
    }

    fn marked(command: Option<&Bytes>, mark: Mark) -> Option<Bytes> {
        Some(marked(mark, command.map_or(&[], |command| command)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::marks::encode_upkeep;

    #[test]
    fn a_compaction_covers_only_the_compactions_up_to_its_revision() {
        let [low, high, other] =
            [Upkeep::Compact(3), Upkeep::Compact(900), Upkeep::RevisionJump(5)].map(encode_upkeep);
        assert!(high.covers(&low) && high.covers(&high) && other.covers(&other));
        assert!(!low.covers(&high) && !high.covers(&other) && !other.covers(&low));
    }
}
