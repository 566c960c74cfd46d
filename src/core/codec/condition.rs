//! The encoding of the condition of a put or a delete, in requests and in the log.

use crate::codec::flat::flat_struct;
use crate::codec::{DecodeError, share};
use crate::store::command::Condition;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const CONDITION: &str = "condition";

// The kinds of `WireCondition`.
const ALWAYS: u8 = 0;
const ABSENT: u8 = 1;
const VALUE: u8 = 2;
const REVISION: u8 = 3;

/// Fields: kind of condition, expected value (empty if unused), expected revision (0 if unused).
#[derive(Serialize, Deserialize)]
pub struct WireCondition<'a>(u8, #[serde(with = "serde_bytes")] &'a [u8], u64);
flat_struct!(WireCondition<'a>: 0 1 2);

impl<'a> From<&'a Condition> for WireCondition<'a> {
    fn from(condition: &'a Condition) -> WireCondition<'a> {
        match condition {
            Condition::Always => WireCondition(ALWAYS, &[], 0),
            Condition::Absent => WireCondition(ABSENT, &[], 0),
            Condition::Value(value) => WireCondition(VALUE, value, 0),
            Condition::Revision(revision) => WireCondition(REVISION, &[], *revision),
        }
    }
}

impl WireCondition<'_> {
    pub fn check(self, input: &Bytes) -> Result<Condition, DecodeError> {
        let WireCondition(kind, value, revision) = self;
        match (kind, value, revision) {
            (ALWAYS, [], 0) => Ok(Condition::Always),
            (ABSENT, [], 0) => Ok(Condition::Absent),
            (VALUE, value, 0) => Ok(Condition::Value(share(input, value))),
            (REVISION, [], revision) => Ok(Condition::Revision(revision)),
            (ALWAYS..=REVISION, ..) => {
                Err(DecodeError::invalid(CONDITION, "its operand does not match its kind"))
            }
            (found, ..) => Err(DecodeError::Kind { what: CONDITION, found }),
        }
    }
}
