//! Keeps a short list of recent events for `paxos top`: elections, and peer connections going up or
//! down. Every client may read these events, even a client that may not read the node's log file.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

/// The number of events to keep, which is about enough to fill a large terminal.
const EVENTS_MAX: usize = 64;

#[derive(Debug, Clone)]
pub struct RecentEvent {
    pub at: SystemTime,
    /// The peer's name for an event about a connection, or empty for an event about leadership. It
    /// is used to suppress repeated events.
    subject: String,
    pub text: String,
}

#[derive(Debug, Default)]
pub struct Recent(Mutex<VecDeque<RecentEvent>>);

impl Recent {
    /// Adds an event, unless the latest event with the same subject has the same text.
    pub fn add(&self, subject: &str, text: String) {
        let mut events = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if events.iter().rfind(|it| it.subject == subject).is_some_and(|it| it.text == text) {
            return;
        }
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(RecentEvent { at: SystemTime::now(), subject: subject.to_owned(), text });
    }

    /// Returns all events, oldest first.
    pub fn all(&self) -> Vec<RecentEvent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }
}
