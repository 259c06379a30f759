//! Checks that a watch may read each page from any replica (`docs/internals/watch.md`).
//!
//! * A page's events have increasing numbers between its start and its end, and the end never
//!   precedes the start. No event is therefore repeated or reordered between pages.
//! * A change number refers to the same key on every replica of its group.
//!
//! The core itself rejects a page with a missing number.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_core::ids::GroupId;
use meridian_core::reads::watch::ChangePosition;

/// Compares the pages that all watchers of a run receive.
#[derive(Debug, Default)]
pub struct WatchChecker {
    keys: BTreeMap<(GroupId, ChangePosition), Bytes>,
}

impl WatchChecker {
    /// Checks a page of `group` that covers the changes after `after`, up to and including
    /// `through`. Each event is given as its change number and its key.
    pub fn check_page(
        &mut self,
        group: GroupId,
        after: ChangePosition,
        through: ChangePosition,
        events: impl IntoIterator<Item = (u64, Bytes)>,
    ) -> Result<(), String> {
        if through.incarnation != after.incarnation || through.change < after.change {
            return Err(format!("a page after {after:?} ends at {through:?}"));
        }
        let mut previous = after.change;
        for (change, key) in events {
            if change <= previous || change > through.change {
                return Err(format!(
                    "change {change} follows change {previous} in a page that ends at {through:?}"
                ));
            }
            previous = change;
            let position = ChangePosition { change, ..after };
            let first = self
                .keys
                .entry((group, position))
                .or_insert_with(|| key.clone());
            if *first != key {
                return Err(format!(
                    "change {change} was delivered both for key {first:?} and for key {key:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(
        checker: &mut WatchChecker,
        after: u64,
        through: u64,
        events: &[(u64, &'static str)],
    ) -> bool {
        let at = |change| ChangePosition {
            incarnation: 1,
            change,
        };
        let events = events
            .iter()
            .map(|(number, key)| (*number, Bytes::from(*key)));
        checker
            .check_page(GroupId::default(), at(after), at(through), events)
            .is_ok()
    }

    #[test]
    fn overlapping_pages_of_two_watchers_must_agree() {
        let mut checker = WatchChecker::default();
        assert!(check(&mut checker, 0, 3, &[(1, "a"), (3, "b")]));
        assert!(check(&mut checker, 2, 4, &[(3, "b"), (4, "c")]));
        assert!(!check(&mut checker, 3, 4, &[(4, "d")]));
    }

    #[test]
    fn repeated_reordered_or_early_events_are_detected() {
        let mut checker = WatchChecker::default();
        assert!(!check(&mut checker, 2, 4, &[(2, "a")]));
        assert!(!check(&mut checker, 2, 4, &[(4, "a"), (3, "a")]));
        assert!(!check(&mut checker, 2, 4, &[(5, "a")]));
        assert!(!check(&mut checker, 2, 1, &[]));
    }
}
