//! Maps the numeric `SCAN` cursors that Redis clients expect to scan positions. A cursor is valid
//! on any connection to this node.
//!
//! Invariant: an unknown cursor is rejected, and is never treated as the start of a scan. A client
//! can repeat its last request, because using a cursor removes only the cursor before it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use meridian_proto::kv::v1 as kv;

use crate::limits::REDIS_CURSORS_MAX;

/// The number of random bits in the first cursor. Some clients cannot handle cursors of more than
/// 53 bits.
const FIRST_BITS: u32 = 48;

/// The position of a scan: the request that returns its next page.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Place {
    pub(super) keyspace: String,
    pub(super) scan: kv::Scan,
    /// The cursor of the previous page, if that page had one.
    pub(super) before: Option<u64>,
}

/// The positions of the recent scans on this node, by cursor.
#[derive(Debug)]
pub(super) struct Cursors(Mutex<Table>);

#[derive(Debug)]
struct Table {
    next: u64,
    places: BTreeMap<u64, Place>,
}

impl Cursors {
    /// Creates an empty table whose cursors start at a random number. Two nodes, or one node before
    /// and after a restart, are therefore very unlikely to issue the same cursor.
    pub(super) fn new(entropy: u64) -> Self {
        Self(Mutex::new(Table {
            next: (entropy >> (u64::BITS - FIRST_BITS)) + 1,
            places: BTreeMap::new(),
        }))
    }

    pub(super) fn keep(&self, place: Place) -> u64 {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = place.before.and_then(|number| table.places.get(&number));
        if let Some(gone) = before.and_then(|before| before.before) {
            table.places.remove(&gone);
        }
        if table.places.len() >= REDIS_CURSORS_MAX {
            table.places.pop_first();
        }
        let number = table.next;
        table.next += 1;
        table.places.insert(number, place);
        number
    }

    pub(super) fn find(&self, number: u64) -> Option<Place> {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.places.get(&number).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(before: Option<u64>) -> Place {
        Place {
            keyspace: "default".to_owned(),
            scan: kv::Scan::default(),
            before,
        }
    }

    #[test]
    fn a_scan_can_repeat_its_last_page_and_keeps_no_more() {
        let cursors = Cursors::new(u64::MAX);
        let first = cursors.keep(place(None));
        let second = cursors.keep(place(Some(first)));
        assert!(cursors.find(first).is_some());
        let third = cursors.keep(place(Some(second)));
        assert!(cursors.find(first).is_none() && cursors.find(third).is_some());
        assert!(third < 1 << 53);
    }

    #[test]
    fn the_oldest_scan_goes_where_there_are_too_many() {
        let cursors = Cursors::new(0);
        let numbers: Vec<u64> = (0..=REDIS_CURSORS_MAX)
            .map(|_| cursors.keep(place(None)))
            .collect();
        assert_eq!(cursors.find(numbers[0]), None);
        assert!(cursors.find(numbers[1]).is_some());
        assert_eq!(cursors.find(0), None);
    }
}
