//! The pages of changes that a watch reads, and the query with which a node reads them from another
//! node's replica.

use bytes::Bytes;
use meridian_causal::{Content, Dot, Hlc, TransactionTag};
use serde::{Deserialize, Serialize};

use crate::api::cache_invalidation::ChangePosition;
use crate::api::feed::{FeedPage, FeedRequest, InheritanceRequest, InheritedPage};
use crate::api::feed_events::{EventsPage, EventsRequest};
use crate::api::redis_script_keys::is_script_key;
use crate::ids::GroupId;

/// A query for the changes of one shard. Any complete replica can serve it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesQuery {
    /// The group whose changes are read.
    pub group: GroupId,
    /// The information to return.
    pub request: ChangesRequest,
}

/// The information that a [`ChangesQuery`] returns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangesRequest {
    /// The position of the replica's last change.
    Position,
    /// The position of the replica's last change, once it is after the given one (a long poll). The
    /// read fails with `STALE` if there is no such change before its deadline.
    NextPosition(ChangePosition),
    /// The next page of changes.
    Page {
        /// The position after which the page starts.
        after: ChangePosition,
        /// The watched keys.
        selection: WatchSelection,
        /// The limits of the page.
        limits: WatchPageLimits,
    },
    /// Like `Events`, from a node of the previous release or during the upgrade.
    Feed(Box<FeedRequest>),
    /// An empty page that ends at the start of the retained history.
    Oldest,
    /// The next page of the history that a successor inherits.
    Inheritance(Box<InheritanceRequest>),
    /// The next page after a cursor from any zone. Requires feature level `FEED_STATES`.
    Events(Box<EventsRequest>),
}

/// The keys that a watcher subscribes to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchSelection {
    /// A single key.
    Key(Bytes),
    /// All keys with this prefix. An empty prefix selects every key.
    Prefix(Bytes),
}

/// Limits on the work done for one page of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchPageLimits {
    /// Maximum number of changes to examine.
    pub changes: u64,
    /// Maximum size of the records to examine per incarnation. The first record is always included.
    pub bytes: usize,
}

/// The result of reading a replica's changes after a position.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WatchResult {
    /// The next page of changes.
    Page {
        /// The changes to selected keys, in order.
        changes: Vec<WatchedChange>,
        /// The position from which to read the next page.
        through: ChangePosition,
        /// Whether more changes follow `through`.
        more: bool,
    },
    /// Some changes after the requested position are no longer retained. Contains the oldest
    /// position from which a watcher can continue.
    Compacted(ChangePosition),
    /// This node has no complete replica of the group.
    NoReplica,
    /// The page for [`ChangesRequest::Feed`] or [`ChangesRequest::Oldest`].
    Feed(Box<FeedPage>),
    /// The page for [`ChangesRequest::Inheritance`].
    Inheritance(Box<InheritedPage>),
    /// The page for [`ChangesRequest::Events`].
    Events(Box<EventsPage>),
}

impl WatchSelection {
    /// Returns whether `key` is watched.
    pub fn covers(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(watched) => watched == key,
            Self::Prefix(prefix) => key.starts_with(prefix) && !is_script_key(key),
        }
    }
}

/// One change to one key, as delivered to a watcher.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatchedChange {
    /// The change's number in the shard's sequence of changes.
    pub number: u64,
    /// The key that changed.
    pub key: Bytes,
    /// The written content, which is a tombstone for a delete or an expiry.
    pub content: Content,
    /// The dot of the write. It identifies the zone that accepted the write.
    pub dot: Dot,
    /// The hybrid logical clock timestamp of the write.
    pub written_at: Hlc,
    /// The wall-clock time at which the version expires, in milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The transaction that made the write, if any.
    pub transaction: Option<TransactionTag>,
    /// Whether the version expired, as opposed to being deleted by a client.
    pub expired: bool,
}

impl WatchedChange {
    /// Returns the approximate size of the event in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.content.size_bytes() + 64
    }
}
