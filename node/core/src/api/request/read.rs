//! What is read, and how fresh it must be.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::api::backup::Changed;
use crate::api::count::Counted;
use crate::api::levels::Session;
use crate::api::touched::Touched;
use crate::api::transaction::Compare;
use crate::catalog::level::Level;
use crate::catalog::policy::DefaultLevel;
use crate::ids::{KeyspaceId, NodeId, ShardId};

/// A read of one shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// How fresh the answer must be.
    pub level: ReadLevel,
    /// What is read.
    pub query: Query,
    /// The session it belongs to: then the answer is [`Answer::Shown`](super::Answer::Shown).
    pub session: Option<Box<Session>>,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLevel {
    /// Reflects every write of the zone acknowledged before the read began.
    Linearizable,
    /// Whatever the replica at hand holds; in a mirror zone, the generation that is shown.
    Eventual,
    /// In a mirror zone, this generation and no other.
    Mirror {
        /// Its number in the zone.
        generation: u64,
    },
    /// The state of a view that was opened before.
    View {
        /// The view.
        id: u64,
        /// The node that holds this shard's part of it.
        node: NodeId,
    },
    /// From any replica that has received what [`Read::session`] names. Answered with [`Answer::Shown`](super::Answer::Shown).
    Session,
    /// From any replica that surely lacks nothing that was acknowledged longer ago than this, in whatever zone. Answered
    /// with [`Answer::Shown`](super::Answer::Shown). In a mirror zone, from the mirror if its cut is no older.
    Bounded {
        /// Milliseconds.
        max_age_ms: u64,
    },
    /// What so many zones hold, merged. Answered with [`Answer::Shown`](super::Answer::Shown).
    Zones {
        /// How many.
        count: u16,
    },
}

impl DefaultLevel {
    /// The level of a read.
    pub const fn level(self) -> ReadLevel {
        match self {
            Self::Linearizable => ReadLevel::Linearizable,
            Self::Session => ReadLevel::Session,
            Self::Bounded { max_age_ms } => ReadLevel::Bounded { max_age_ms },
            Self::Eventual => ReadLevel::Eventual,
            Self::Zones { count } => ReadLevel::Zones { count },
        }
    }
}

/// What is read from one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// One key: answered with [`Answer::Key`](super::Answer::Key).
    Get {
        /// The key.
        key: Bytes,
    },
    /// Keys of one shard in order: answered with [`Answer::Page`](super::Answer::Page).
    Scan {
        /// The shard.
        shard: ShardId,
        /// First key, inclusive.
        from: Bytes,
        /// End, exclusive; `None`: to the end.
        to: Option<Bytes>,
        /// Most keys answered.
        limit: usize,
        /// Which keys.
        filter: Filter,
        /// Whether values are left out.
        keys_only: bool,
    },
    /// Hash over live content of one shard: answered with [`Answer::Digest`](super::Answer::Digest).
    Digest {
        /// The shard.
        shard: ShardId,
    },
    /// One key, with the stamp by which a transaction may check that it did not change: answered with
    /// [`Answer::Examined`](super::Answer::Examined).
    Examine {
        /// The key.
        key: Bytes,
    },
    /// Live keys of one shard in order, with a stamp over all of them: answered with [`Answer::Range`](super::Answer::Range).
    Range {
        /// The shard.
        shard: ShardId,
        /// First key, inclusive.
        from: Bytes,
        /// End, exclusive; `None`: to the end.
        to: Option<Bytes>,
        /// Most keys answered.
        limit: usize,
    },
    /// Whether comparisons of one shard hold now: answered with [`Answer::Holds`](super::Answer::Holds).
    Validate {
        /// The shard.
        shard: ShardId,
        /// The comparisons.
        compare: Vec<Compare>,
    },
    /// What is known of leases of one shard: answered with [`Answer::Leases`](super::Answer::Leases).
    Leases {
        /// The shard of the names.
        shard: ShardId,
        /// The names.
        names: Vec<Bytes>,
    },
    /// Writes of a deposed home zone that have come back to one shard: answered with [`Answer::Returned`](super::Answer::Returned).
    Returned {
        /// The shard.
        shard: ShardId,
        /// First key.
        from: Bytes,
    },
    /// What has changed in one shard since an earlier view: answered with [`Answer::Changed`](super::Answer::Changed). Of views alone.
    Changed(Changed),
    /// How many there are in one shard: answered with [`Answer::Count`](super::Answer::Count). Not of mirrors, which keep no counts.
    Count {
        /// The shard.
        shard: ShardId,
        /// Of what.
        of: Counted,
    },
    /// Which keys of one shard may have changed: answered with [`Answer::Touched`](super::Answer::Touched).
    Touched(Touched),
    /// Like [`Query::Examine`], but long values and the fields of maps are omitted (see [`crate::reads::metadata`]).
    Metadata {
        /// The key.
        key: Bytes,
    },
}

impl Query {
    /// From which feature level on all nodes understand it.
    pub(super) const fn level(&self) -> Level {
        match self {
            Self::Count { .. }
            | Self::Scan {
                filter: Filter::Folders { .. },
                ..
            } => Level::SURVEYS,
            Self::Changed(_) => Level::BACKUPS,
            Self::Touched(_) => Level::CACHES,
            Self::Metadata { .. } => Level::METADATA_READS,
            Self::Get { .. }
            | Self::Scan { .. }
            | Self::Digest { .. }
            | Self::Examine { .. }
            | Self::Range { .. }
            | Self::Validate { .. }
            | Self::Leases { .. }
            | Self::Returned { .. } => Level::FIRST,
        }
    }

    /// The shard that it reads.
    pub fn shard(&self, of: impl FnOnce(&[u8]) -> ShardId) -> ShardId {
        match self {
            Self::Get { key } | Self::Examine { key } | Self::Metadata { key } => of(key),
            Self::Scan { shard, .. }
            | Self::Digest { shard }
            | Self::Count { shard, .. }
            | Self::Range { shard, .. }
            | Self::Validate { shard, .. }
            | Self::Leases { shard, .. }
            | Self::Returned { shard, .. } => *shard,
            Self::Changed(asked) => asked.shard,
            Self::Touched(asked) => asked.shard,
        }
    }
}

/// Which keys a scan answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// Keys with a live version.
    Live,
    /// Keys in conflict.
    Conflicts,
    /// Keys with a live version; all of a folder stand as one, under its name ([`folder_of`](crate::reads::folder_of)).
    Folders {
        /// Bytes of the folder that is looked into.
        within: usize,
    },
}
