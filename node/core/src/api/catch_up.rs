//! The status of a group's catch-ups and cleanup, from which the server reports progress.

use meridian_causal::ZoneId;

use crate::ids::NodeId;

/// The work of one replica that must keep pace with the writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupBacklogs {
    /// The receivers that are reachable and behind, if this replica leads.
    pub catch_ups: Vec<CatchUp>,
    /// Whether this replica has erased its state to make room for a Raft snapshot that is still
    /// arriving.
    pub has_erased_copy: bool,
    /// The number of stored tombstones.
    pub tombstones: u64,
    /// Whether this leader's last round of expiry or garbage collection has left work behind.
    pub is_cleanup_behind: bool,
}

/// The progress of one lagging replica, zone or mirror in one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchUp {
    /// The receiver.
    pub target: CatchUpTarget,
    /// The transfer method.
    pub method: CatchUpMethod,
    /// The size of the log entries or writes that wait to be sent.
    pub queued_bytes: u64,
    /// The progress of the copy of the shard that precedes them, if any.
    pub copy: CopyPosition,
}

/// The progress of a transfer that goes through a shard in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyPosition {
    /// The size of the records that the transfer has passed.
    pub copied_bytes: u64,
    /// The ranges of storage keys that remain. Estimating their size would block the core.
    pub remaining: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The receiver of a catch-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CatchUpTarget {
    /// A member of the Raft group.
    Node(NodeId),
    /// Another zone's group, or its mirror.
    Zone(ZoneId),
}

/// The ways to catch up, from the cheapest to the most expensive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CatchUpMethod {
    /// Entries of the Raft log.
    Log,
    /// Writes from the outbox.
    Backlog,
    /// The pages of a cut.
    Mirror,
    /// A round of anti-entropy.
    AntiEntropy,
    /// The member installs a Raft snapshot that it has received.
    Install,
    /// The pages of a Raft snapshot.
    Snapshot,
}

impl CatchUpMethod {
    /// Returns the name in the admin API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Backlog => "backlog",
            Self::Mirror => "mirror",
            Self::AntiEntropy => "anti-entropy",
            Self::Install => "install",
            Self::Snapshot => "snapshot",
        }
    }
}
