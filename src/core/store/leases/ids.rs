//! Allocates a lease ID when the client does not specify one.
//!
//! IDs are allocated sequentially. Clients can also choose their own IDs, so many consecutive IDs
//! may already be taken. Instead of testing them one by one, this module tests ranges of doubling
//! size. That is fast because the storage engine can count the rows in a range cheaply.

/// Returns the first unused ID at or after `first`. `taken(start, n)` must return the number of
/// used IDs in `start..start + n`.
pub(super) fn first_free(mut first: u64, taken: impl Fn(u64, u64) -> u64) -> u64 {
    let mut ids = 1;
    while taken(first, ids) == ids {
        first += ids;
        ids *= 2;
    }
    // The range `first..first + ids` contains a free ID. Find it by bisection.
    while ids > 1 {
        ids /= 2;
        if taken(first, ids) == ids {
            first += ids;
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn the_first_gap_is_found_in_any_set_of_ids() {
        for set in 0..1_u64 << 12 {
            let is_taken = |id: &u64| set >> id & 1 == 1;
            let taken = |first, ids| (first..first + ids).filter(is_taken).count() as u64;
            assert_eq!(Some(first_free(1, taken)), (1..).find(|id| !is_taken(id)), "{set:b}");
        }
    }

    #[test]
    fn a_million_taken_ids_take_forty_counts() {
        let counts = Cell::new(0);
        let taken = |first: u64, ids: u64| {
            counts.set(counts.get() + 1);
            1_000_001_u64.saturating_sub(first).min(ids)
        };
        assert_eq!(first_free(1, taken), 1_000_001);
        assert!(counts.get() <= 40, "{counts:?}");
    }
}
