//! What a backup reads of shards, and what a restore writes.

use bytes::Bytes;
use meridian_causal::{Incarnation, Part, SiblingSet};
use serde::{Deserialize, Serialize};

use crate::api::request::KeyspaceCreate;
use crate::api::write::Effect;
use crate::catalog::level::Level;
use crate::ids::{KeyspaceId, ShardId};

/// A place in the log of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPlace {
    /// Which log: that of the group of this incarnation.
    pub log: Incarnation,
    /// An index in it.
    pub index: u64,
}

/// What is asked of a shard's part of a view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// The shard.
    pub shard: ShardId,
    /// Where it stood when it was asked last; `None`: all of it is wanted.
    pub since: Option<LogPlace>,
    /// Where to go on: [`ChangedPage::next`]. Empty: at the beginning.
    pub from: Bytes,
    /// What is wanted.
    pub want: Want,
}

/// What is wanted of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Want {
    /// Keys that have changed, with what they hold.
    Entries,
    /// That the view stays open.
    Nothing,
    /// A digest of all that the shard holds.
    Digest,
    /// Keys whose records have gone.
    Gone,
}

/// A page of an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangedPage {
    /// Where the shard stands in the view.
    pub place: LogPlace,
    /// It cannot be said what has changed since: this is all that there is.
    pub full: bool,
    /// Keys; those that have gone hold nothing.
    pub keys: Vec<ChangedKey>,
    /// Sum of the digests of the keys looked at, where that was wanted, and how many they are.
    pub digest: (u128, u64),
    /// Where to go on, unless this was the last page.
    pub next: Option<Bytes>,
}

/// What a key holds that lasts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangedKey {
    /// The key.
    pub key: Bytes,
    /// Its siblings, but for those that vanish with a lease.
    pub set: SiblingSet,
    /// How many do.
    pub leased: u32,
}

/// What backups and restores ask of leaders.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BackupAsk {
    /// A backup begins: the shard is to remember which keys go.
    Begins {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
    },
    /// A backup is whole.
    Whole {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
        /// Where the shard stood in it.
        place: LogPlace,
        /// When its cut was taken, in milliseconds since 1970.
        cut_ms: u64,
    },
    /// A keyspace is to be filled (control group). What an earlier restore under its name has left goes.
    RestoreBegin(Box<KeyspaceCreate>),
    /// Versions for it.
    RestoreWrite(Box<Restored>),
    /// It has everything, and gets its name; or it is given up (control group).
    RestoreEnd {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// Whether it goes.
        give_up: bool,
    },
}

/// Versions of a shard that is being restored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Restored {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard.
    pub shard: ShardId,
    /// Under which they count: it names the zone where they were written.
    pub incarnation: Incarnation,
    /// Counter of the first.
    pub first: u64,
    /// The versions, each as an effect that replaces nothing.
    pub effects: Vec<Effect>,
    /// Operations stamped before this are unknown here.
    pub op_floor_ms: u64,
}

/// How far a restore has come in a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Received {
    /// Counter of the last version that is there with all before it; 0 where nothing was asked for.
    pub through: u64,
    /// Operations stamped before this are unknown.
    pub op_floor_ms: u64,
}

impl BackupAsk {
    /// The feature level that it belongs to.
    pub(crate) fn level(&self) -> Level {
        let is_part = |effect: &Effect| Part::named(&effect.key).is_some();
        match self {
            Self::RestoreWrite(restored) if restored.effects.iter().any(is_part) => Level::MAPS,
            Self::Begins { .. }
            | Self::Whole { .. }
            | Self::RestoreBegin(_)
            | Self::RestoreWrite(_)
            | Self::RestoreEnd { .. } => Level::BACKUPS,
        }
    }

    /// The shard that it is for; `None`: the control group.
    pub const fn place(&self) -> Option<(KeyspaceId, ShardId)> {
        match self {
            Self::Begins { keyspace, shard }
            | Self::Whole {
                keyspace, shard, ..
            } => Some((*keyspace, *shard)),
            Self::RestoreWrite(restored) => Some((restored.keyspace, restored.shard)),
            Self::RestoreBegin(_) | Self::RestoreEnd { .. } => None,
        }
    }
}
