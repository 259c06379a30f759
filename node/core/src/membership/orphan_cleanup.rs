//! Erases the records of groups that are no longer placed on this core. A crash leaves such orphans
//! behind if the new catalog reached the disk but the erasure did not. The records of a retained
//! copy are erased once the catalog releases it.

use std::ops::ControlFlow;

use crate::consensus::log::{GroupLog, SpillLimit};
use crate::consensus::raft_snapshot::staged_pages::StagedPages;
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::node_context::NodeContext;
use crate::shard::load_meta;
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};
use crate::store::keys::{self, ShardMetaKey, ShardPrefix, StagedSnapshotKey};

impl Core {
    /// Erases the stored groups of this core that are not open. Called at startup, after opening
    /// the groups that the catalog places here.
    pub(crate) fn erase_orphaned_groups(&mut self) -> Result<(), Error> {
        if self.node.catalog.revision == 0 || self.members.replica_id(&self.node).is_none() {
            return Ok(());
        }
        let is_orphan = |id: &GroupId| {
            *id != GroupId::CONTROL
                && self.node.is_own_shard(id.shard)
                && !self.groups.contains_key(id)
        };
        let orphans: Vec<GroupId> = self
            .node
            .stored_groups()?
            .into_iter()
            .filter(is_orphan)
            .collect();
        for id in orphans {
            let staged = StagedPages::load(id, &*self.node.engine)?;
            if self.node.is_retained(id.keyspace)
                && (staged.is_sealed() || self.node.has_complete_state(id)?)
            {
                self.members.retained.insert(id, staged);
            } else {
                self.erase_group(id);
            }
        }
        Ok(())
    }

    /// Erases the closed groups that the catalog no longer retains.
    pub(crate) fn erase_released_groups(&mut self) {
        let is_retained = |id: GroupId| self.node.is_retained(id.keyspace);
        for id in self.members.retained.take_released(is_retained) {
            self.erase_group(id);
        }
    }

    /// Schedules a group's records for deletion in the next storage write batch. The shard's data
    /// is kept if another open group has replaced this one.
    pub(crate) fn erase_group(&mut self, id: GroupId) {
        let prefix = ShardPrefix::from(id);
        if self
            .groups
            .keys()
            .any(|other| ShardPrefix::from(*other) == prefix)
        {
            let meta = ShardMetaKey::encode(id);
            let end = keys::successor(&meta);
            self.ranges_to_delete.push((meta, end));
        } else {
            self.ranges_to_delete.extend(keys::group_state_ranges(id));
        }
        self.ranges_to_delete.push(RaftEntryKey::all(id));
        self.ranges_to_delete.push(StagedSnapshotKey::all(id));
        let state = RaftStateKey::encode(id);
        let end = keys::successor(&state);
        self.ranges_to_delete.push((state, end));
    }
}

impl NodeContext {
    /// Returns whether the stored replica of a closed group has a state, and not just a part of a
    /// Raft snapshot.
    fn has_complete_state(&self, id: GroupId) -> Result<bool, Error> {
        let Some(meta) = load_meta(&*self.engine, id)? else {
            return Ok(false);
        };
        let log = GroupLog::load(id, &*self.engine, SpillLimit::all_through(meta.applied))?;
        Ok(log.is_some_and(|log| log.is_complete()))
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, Error> {
        let (from, to) = RaftStateKey::all();
        let mut result = Ok(Vec::new());
        self.engine
            .scan(
                &from,
                &to,
                &mut |key, _| match (RaftStateKey::group(key), &mut result) {
                    (Ok(id), Ok(groups)) => {
                        groups.push(id);
                        ControlFlow::Continue(())
                    }
                    (Err(error), _) => {
                        result = Err(error);
                        ControlFlow::Break(())
                    }
                    (Ok(_), Err(_)) => ControlFlow::Break(()),
                },
            )
            .map_err(Error::from)?;
        result
    }
}
