//! What is asked for a keyspace as a whole.

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::catalog::{Policy, PolicyChange};

/// A keyspace that is to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceCreate {
    /// Its name.
    pub name: String,
    /// Its shards; `None` for the default.
    pub shards: Option<u16>,
    /// How it is replicated.
    pub policy: Policy,
    /// The zone of the node that was asked.
    pub near: ZoneId,
}

/// A change of how a keyspace is replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceAlter {
    /// Its name.
    pub name: String,
    /// What is asked for.
    pub ask: AlterAsk,
    /// The zone of the node that was asked.
    pub near: ZoneId,
}

/// What is to be shown of conflicts in a keyspace, perhaps with something else that is asked for it: then both are done, or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceConflicts {
    /// Its name.
    pub name: String,
    /// What is to be shown.
    pub conflicts: Conflicts,
    /// Done first.
    pub with: Option<KeyspaceAsk>,
}

/// Something else that is asked for a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceAsk {
    /// That it be.
    Create(KeyspaceCreate),
    /// That it be different.
    Alter(KeyspaceAlter),
    /// That it be filled from a backup, as `BackupAsk::RestoreBegin` asks.
    Restore(KeyspaceCreate),
}

impl KeyspaceConflicts {
    /// How many shards a new keyspace has, where that is not said.
    pub(crate) fn fill_in(&mut self, shards: u16) {
        if let Some(KeyspaceAsk::Create(create) | KeyspaceAsk::Restore(create)) = &mut self.with {
            create.shards.get_or_insert(shards);
        }
    }

    pub(super) fn level(&self) -> Level {
        match self.with {
            Some(KeyspaceAsk::Restore(_)) => Level::AGREED_TIME,
            Some(KeyspaceAsk::Create(_) | KeyspaceAsk::Alter(_)) | None => Level::COUNTS,
        }
    }
}

/// What is asked for a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlterAsk {
    /// That its policy be different.
    Change(PolicyChange),
    /// That an alter or a promotion that has not come to its end be given up.
    Cancel,
    /// That the mirror in a zone become the home zone, without the old one.
    Promote {
        /// The zone.
        zone: ZoneId,
        /// Though the old home zone is not known to have stopped.
        force: bool,
    },
    /// That the last writes of a deposed home zone be waited for no longer. What has not come of them is lost.
    GiveUpReturn,
    /// That leases be granted again where some were forgotten: nobody holds one of them. Answered with [`Response::LeasesFreed`](super::Response::LeasesFreed).
    FreeLeases {
        /// Where that is so; not needed where a single zone waits.
        zone: Option<ZoneId>,
    },
}
