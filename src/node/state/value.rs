//! Implements `Value` for encoded commands, so that the Paxos core can inspect them without knowing
//! their format.

use super::world::TICK;
use crate::paxos::message::{RequestNumber, Value};
use crate::paxos::proposer::mark::Mark;
use crate::wire::log::command::request_number;
use crate::wire::log::marks::{is_exclusive, is_renewal, marked, split_time_left};
use bytes::Bytes;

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
