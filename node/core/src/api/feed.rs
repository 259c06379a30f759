//! A watcher's position in a shard in terms of writes, which every group of that shard and its successors
//! can continue from. See `docs/internals/watch.md`.

use meridian_causal::{Incarnation, VersionVector};
use serde::{Deserialize, Serialize};

use crate::api::cache_invalidation::ChangePosition;
use crate::api::watch::{WatchPageLimits, WatchSelection, WatchedChange};
use crate::ids::{GroupId, ShardId};

/// The changes of one shard that a watcher has passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedCursor {
    /// The writes. `None` in a revision of an earlier release, which only `group` can continue.
    pub delivered: Option<VersionVector>,
    /// The watcher has every expiry that those writes have up to this time, in milliseconds since 1970.
    pub expired_ms: u64,
    /// The group that served the last page. The remaining fields have a meaning only there.
    pub group: GroupId,
    /// The last change number that the watcher has passed.
    pub position: ChangePosition,
    /// The group's last change number when the watcher arrived. The watcher may have the expiries up to it.
    pub arrived_at: u64,
    /// The number of entries of the group's inherited history that the watcher has passed.
    pub inherited: u64,
}

impl FeedCursor {
    /// Returns the cursor of a position that names no writes.
    pub const fn at(group: GroupId, position: ChangePosition) -> Self {
        Self {
            delivered: None,
            expired_ms: 0,
            group,
            position,
            arrived_at: 0,
            inherited: 0,
        }
    }
}

/// A request for a watcher's next page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedRequest {
    /// The changes to skip.
    pub after: FeedCursor,
    /// The writers in `after` of which no more writes can arrive.
    pub finished: Vec<Incarnation>,
    /// The watched keys.
    pub selection: WatchSelection,
    /// The limits of the page. With 0 changes, the request only checks the cursor.
    pub limits: WatchPageLimits,
}

/// A watcher's next events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FeedPage {
    /// The events, each with the cursor that follows it.
    pub events: Vec<(WatchedChange, FeedCursor)>,
    /// The cursor that follows the page.
    pub through: FeedCursor,
    /// Whether more changes follow.
    pub more: bool,
    /// The time at which the zone logged the page's first change, watched or not.
    pub first_logged_ms: Option<u64>,
}

/// A write or an expiry, as a shard's history has it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The time at which the zone logged it, in milliseconds since 1970.
    pub logged_ms: u64,
    /// The change.
    pub change: WatchedChange,
}

/// A successor's request for the next page of the history that it inherits in an alter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritanceRequest {
    /// The end of the previous page.
    pub after: Option<FeedCursor>,
    /// The successor's shard.
    pub shard: ShardId,
    /// The successor's number of shards.
    pub shards: u16,
    /// Whether only the hash tag of a key determines its shard.
    pub has_hash_tags: bool,
}

/// A page of a predecessor's history, and the log operation that stores it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedPage {
    /// The cursor at which the page starts.
    pub from: FeedCursor,
    /// Whether that is the start of the retained history, so that earlier pages are void.
    pub is_first: bool,
    /// The changes to the successor's keys.
    pub entries: Vec<HistoryEntry>,
    /// The cursor that follows the page.
    pub through: FeedCursor,
    /// The time at which the predecessor logged the page's last change, or `u64::MAX` if none follows.
    pub through_ms: u64,
}

impl FeedCursor {
    /// Returns an upper bound of the encoded size.
    pub fn encoded_bytes(&self) -> usize {
        64 + 20 * self.delivered.as_ref().map_or(0, VersionVector::len)
    }
}

impl FeedPage {
    /// Returns the approximate size in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        let events = self.events.iter();
        let sizes = events.map(|(change, cursor)| change.size_bytes() + cursor.encoded_bytes());
        sizes.sum::<usize>() + self.through.encoded_bytes()
    }
}

impl InheritedPage {
    /// Returns an upper bound of the encoded size.
    pub fn encoded_bytes(&self) -> usize {
        let entries = self
            .entries
            .iter()
            .map(|entry| entry.change.size_bytes() + 64);
        entries.sum::<usize>() + self.from.encoded_bytes() + self.through.encoded_bytes() + 16
    }
}
