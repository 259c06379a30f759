//! Maps the numeric `SCAN` cursors that Redis clients expect to scan positions. A cursor is valid
//! on any connection to this node.
//!
//! Invariant: an unknown cursor is rejected, and is never treated as the start of a scan. A client
//! can repeat its last request, because using a cursor removes only the cursor before it.

use std::collections::BTreeMap;

use meridian_proto::kv::v1 as kv;
use parking_lot::Mutex;

use crate::limits::REDIS_CURSORS_MAX;

/// The number of random bits in the first `SCAN` cursor that a node issues. Some clients cannot
/// handle cursors of more than 53 bits.
const INITIAL_CURSOR_BITS: u32 = 48;

/// The position of a scan: the request that returns its next page.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ScanPosition {
    pub(crate) keyspace: String,
    pub(crate) scan: kv::Scan,
    /// For `HSCAN`, the key of the hash. `scan.from` is then the name of the next field.
    pub(crate) hash: Option<bytes::Bytes>,
    /// The cursor of the previous page, if that page had one.
    pub(crate) previous: Option<u64>,
}

/// The positions of the recent scans on this node, by cursor.
#[derive(Debug)]
pub(crate) struct ScanCursors(Mutex<CursorTable>);

#[derive(Debug)]
struct CursorTable {
    next_cursor: u64,
    positions: BTreeMap<u64, ScanPosition>,
}

impl ScanCursors {
    /// Creates an empty table whose cursors start at a random number. Two nodes, or one node before
    /// and after a restart, are therefore very unlikely to issue the same cursor.
    pub(crate) fn new(entropy: u64) -> Self {
        Self(Mutex::new(CursorTable {
            next_cursor: (entropy >> (u64::BITS - INITIAL_CURSOR_BITS)) + 1,
            positions: BTreeMap::new(),
        }))
    }

    pub(super) fn register(&self, position: ScanPosition) -> u64 {
        let mut table = self.0.lock();
        let previous = position
            .previous
            .and_then(|cursor| table.positions.get(&cursor));
        if let Some(obsolete) = previous.and_then(|previous| previous.previous) {
            table.positions.remove(&obsolete);
        }
        if table.positions.len() >= REDIS_CURSORS_MAX {
            table.positions.pop_first();
        }
        let cursor = table.next_cursor;
        table.next_cursor += 1;
        table.positions.insert(cursor, position);
        cursor
    }

    pub(crate) fn find(&self, cursor: u64) -> Option<ScanPosition> {
        let table = self.0.lock();
        table.positions.get(&cursor).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position_after(previous: Option<u64>) -> ScanPosition {
        ScanPosition {
            hash: None,
            keyspace: "default".to_owned(),
            scan: kv::Scan::default(),
            previous,
        }
    }

    #[test]
    fn only_the_last_page_of_a_scan_can_be_repeated() {
        let cursors = ScanCursors::new(u64::MAX);
        let first = cursors.register(position_after(None));
        let second = cursors.register(position_after(Some(first)));
        assert!(cursors.find(first).is_some());
        let third = cursors.register(position_after(Some(second)));
        assert!(cursors.find(first).is_none() && cursors.find(third).is_some());
        assert!(third < 1 << 53);
    }

    #[test]
    fn oldest_cursor_is_evicted_when_the_table_is_full() {
        let cursors = ScanCursors::new(0);
        let issued: Vec<u64> = (0..=REDIS_CURSORS_MAX)
            .map(|_| cursors.register(position_after(None)))
            .collect();
        assert_eq!(cursors.find(issued[0]), None);
        assert!(cursors.find(issued[1]).is_some());
        assert_eq!(cursors.find(0), None);
    }
}
