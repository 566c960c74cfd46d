//! What each request does to the keys.

#![deny(clippy::wildcard_enum_match_arm)]

use super::command::{Condition, Outcome};
use super::digest::Digest;
use super::draft::Draft;
use super::engine::{ReadEngine, Space};
use super::request::Request;
use super::rows::{Revisions, encode_key_value, split_key_value};
use super::view::KeyValue;
use bytes::Bytes;

/// Adds what tells writes apart that came under one request id. Digests are kept in rows, so they
/// may never change. The first word is 3 or 4 here, and from 7 on for new writes.
pub(super) fn digest(request: &Request, digest: &mut Digest) {
    match request {
        Request::Put { key, value, condition } => {
            digest.word(3);
            digest.bytes(key);
            digest.bytes(value);
            digest.condition(condition);
        }
        Request::Delete { key, condition } => {
            digest.word(4);
            digest.bytes(key);
            digest.condition(condition);
        }
        Request::Get { .. } | Request::List(_) => {}
    }
}

impl<E: ReadEngine> Draft<'_, E> {
    pub(super) fn write(&mut self, request: &Request) -> Outcome {
        match request {
            Request::Put { key, value, condition } => self.put_key(key, value, condition),
            Request::Delete { key, condition } => self.delete_key(key, condition),
            Request::Get { .. } | Request::List(_) => unreachable!("the decoder refuses reads"),
        }
    }

    fn put_key(&mut self, key: &Bytes, value: &Bytes, condition: &Condition) -> Outcome {
        let current = match self.check(key, condition) {
            Ok(current) => current,
            Err(failed) => return failed,
        };
        self.meta.revision += 1;
        let revision = self.meta.revision;
        let (create_revision, version) = match &current {
            Some(found) => (found.create_revision, found.version + 1),
            None => (revision, 1),
        };
        self.meta.keys += u64::from(current.is_none());
        let value = value.clone();
        let row = KeyValue { value, create_revision, mod_revision: revision, version };
        self.put(Space::Keys, key.clone(), encode_key_value(&row));
        Outcome::Put { revision }
    }

    /// The revisions that the key has now, if the condition holds of it.
    fn check(&self, key: &[u8], condition: &Condition) -> Result<Option<Revisions>, Outcome> {
        let look = |row: &[u8]| {
            let (revisions, value) = split_key_value(row);
            (Some(revisions), holds(condition, Some((revisions, value))))
        };
        let found = self.peek(Space::Keys, key, look);
        let (current, is_met) = found.unwrap_or_else(|| (None, holds(condition, None)));
        let revision = current.map(|found| found.mod_revision);
        if is_met { Ok(current) } else { Err(Outcome::ConditionFailed { revision }) }
    }

    fn delete_key(&mut self, key: &Bytes, condition: &Condition) -> Outcome {
        match self.check(key, condition) {
            Ok(Some(_)) => {}
            Ok(None) => return Outcome::NotFound,
            Err(failed) => return failed,
        }
        self.meta.revision += 1;
        self.meta.keys -= 1;
        self.delete(Space::Keys, key.clone());
        Outcome::Deleted { revision: self.meta.revision }
    }
}

/// Whether the condition holds of what the key holds now. Revision 0 is that of a key that does not
/// exist.
fn holds(condition: &Condition, current: Option<(Revisions, &[u8])>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::Absent => current.is_none(),
        Condition::Value(_) if planted!(ConditionIgnored) => true,
        Condition::Value(value) => current.is_some_and(|(_, found)| found == value),
        Condition::Revision(revision) => {
            current.map_or(0, |(found, _)| found.mod_revision) == *revision
        }
    }
}
