//! Erases the records of groups that are no longer placed on this core. A crash leaves such orphans
//! behind if the new catalog reached the disk but the erasure did not.

use std::ops::ControlFlow;

use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::node::Node;
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};
use crate::store::keys::{self, Place, ShardMetaKey};

impl Core {
    /// Erases the stored groups of this core that are not open. Called at startup, after opening
    /// the groups that the catalog places here.
    pub(crate) fn erase_leftovers(&mut self) -> Result<(), Error> {
        if self.node.catalog.revision == 0 || self.members.replica(&self.node).is_none() {
            return Ok(());
        }
        let is_left = |id: &GroupId| {
            *id != GroupId::CONTROL
                && self.node.is_own_shard(id.shard)
                && !self.groups.contains_key(id)
        };
        let left: Vec<GroupId> = self
            .node
            .stored_groups()?
            .into_iter()
            .filter(is_left)
            .collect();
        for id in left {
            self.erase(id);
        }
        Ok(())
    }

    /// Schedules a group's records for deletion in the next batch. The shard's data is kept if
    /// another open group has replaced this one.
    pub(crate) fn erase(&mut self, id: GroupId) {
        let place = Place::from(id);
        if self.groups.keys().any(|other| Place::from(*other) == place) {
            let meta = ShardMetaKey::encode(id);
            let end = keys::successor(&meta);
            self.dropped.push((meta, end));
        } else {
            self.dropped.extend(keys::group_state_ranges(id));
        }
        self.dropped.push(RaftEntryKey::all(id));
        let state = RaftStateKey::encode(id);
        let end = keys::successor(&state);
        self.dropped.push((state, end));
    }
}

impl Node {
    fn stored_groups(&self) -> Result<Vec<GroupId>, Error> {
        let (from, to) = RaftStateKey::all();
        let mut found = Ok(Vec::new());
        self.engine
            .scan(
                &from,
                &to,
                &mut |stored, _| match (RaftStateKey::group(stored), &mut found) {
                    (Ok(id), Ok(groups)) => {
                        groups.push(id);
                        ControlFlow::Continue(())
                    }
                    (Err(error), _) => {
                        found = Err(error);
                        ControlFlow::Break(())
                    }
                    (Ok(_), Err(_)) => ControlFlow::Break(()),
                },
            )
            .map_err(Error::from)?;
        found
    }
}
