//! Sorts the rows on the "keys" and "locks" tabs of `paxos top`, and finds the selected row.

use super::report::{Contender, KeyRow, LeaseRow};
use super::view::{Subject, View};
use paxos_ssh_interface::command::words::top::Tab;
use std::cmp::Reverse;

pub(super) const KEY_SORTS: [&str; 3] = ["KEY", "REVISION", "BYTES"];
pub(super) const LOCK_SORTS: [&str; 2] = ["LOCK", "LEFT"];

impl View {
    pub(super) fn key_rows(&self) -> Vec<&KeyRow> {
        let mut rows: Vec<&KeyRow> = self.report.keys.iter().flat_map(|it| &it.rows).collect();
        match self.sorted_by(&KEY_SORTS) {
            "REVISION" => rows.sort_by_key(|row| Reverse(row.revision)),
            "BYTES" => rows.sort_by_key(|row| Reverse(row.bytes)),
            _ => {}
        }
        self.ordered(rows)
    }

    pub(super) fn lock_rows(&self) -> (Vec<&Contender>, Vec<&LeaseRow>) {
        let locks = &self.report.locks;
        let mut contenders: Vec<_> = locks.iter().flat_map(|it| &it.contenders).collect();
        let mut leases: Vec<_> = locks.iter().flat_map(|it| &it.leases).collect();
        if self.sorted_by(&LOCK_SORTS) == "LEFT" {
            contenders.sort_by_key(|row| row.remaining_seconds);
            leases.sort_by_key(|row| row.remaining_seconds);
        }
        (self.ordered(contenders), self.ordered(leases))
    }

    pub(super) fn ordered<T>(&self, mut rows: Vec<T>) -> Vec<T> {
        if self.is_reversed {
            rows.reverse();
        }
        rows
    }

    /// Returns the key, lock or lease shown in each row of the current tab, from top to bottom.
    pub(super) fn subjects(&self) -> Vec<Subject> {
        match self.query.tab {
            Tab::Overview | Tab::Protocol | Tab::Users => Vec::new(),
            Tab::Keys => self.key_rows().iter().map(|row| Subject::Key(row.whole_key())).collect(),
            Tab::Locks => {
                let (contenders, leases) = self.lock_rows();
                let lock =
                    |it: &&Contender| Subject::Lock { name: it.lock.clone(), token: it.token };
                let leases = leases.iter().map(|it| Subject::Lease(it.id.clone()));
                contenders.iter().map(lock).chain(leases).collect()
            }
        }
    }

    /// Returns the index of the selected row, or `None` if the tab has no selectable rows.
    pub(super) fn selected(&self) -> Option<usize> {
        let keys = self.report.keys.as_ref();
        let locks = self.report.locks.as_ref();
        let rows = match self.query.tab {
            Tab::Overview | Tab::Protocol | Tab::Users => 0,
            Tab::Keys => keys.map_or(0, |it| it.rows.len()),
            Tab::Locks => locks.map_or(0, |it| it.contenders.len() + it.leases.len()),
        };
        Some(self.cursor.min(rows.checked_sub(1)?))
    }

    pub(super) fn selected_subject(&self) -> Option<Subject> {
        self.subjects().into_iter().nth(self.selected()?)
    }
}
