//! The replicas of closed groups that this core keeps as a retained copy (`catalog::zone_copies`).
//!
//! A replica may be closed while it installs a Raft snapshot. If all pages are stored, they are the only
//! copy that it has, so the installation continues without the group.
//!
//! Invariant: a retained replica is reported only while it has no page left to install.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::inputs_outputs::Outputs;
use crate::consensus::raft_snapshot::staged_pages::StagedPages;
use crate::ids::GroupId;
use crate::marks::Mark;
use crate::store::write_workspace::WriteWorkspace;

/// The closed groups whose records are kept.
#[derive(Default)]
pub(crate) struct RetainedReplicas {
    groups: BTreeSet<GroupId>,
    /// The pages that are left to install.
    installing: BTreeMap<GroupId, StagedPages>,
    /// The groups with an unreadable page, which have no complete state.
    damaged: BTreeSet<GroupId>,
}

impl RetainedReplicas {
    /// Keeps the replica of a closed group. Its `staged` pages are installed if they are complete.
    pub(super) fn insert(&mut self, id: GroupId, staged: StagedPages) {
        Mark::CopyRetained.reach();
        self.groups.insert(id);
        if staged.is_sealed() {
            Mark::RetainedSnapshotInstalling.reach();
            self.installing.insert(id, staged);
        }
    }

    /// Removes and returns the groups that are damaged or that `is_retained` rejects.
    pub(super) fn take_released(&mut self, is_retained: impl Fn(GroupId) -> bool) -> Vec<GroupId> {
        let is_released = |id: &GroupId| self.damaged.contains(id) || !is_retained(*id);
        let released: Vec<GroupId> = self.groups.extract_if(.., is_released).collect();

        self.damaged.clear();
        self.installing.retain(|id, _| self.groups.contains(id));
        released
    }

    /// Returns whether the stored state of any replica is incomplete for now.
    pub(crate) fn is_installing(&self) -> bool {
        !self.installing.is_empty() || !self.damaged.is_empty()
    }

    /// Adds one page to the batch. Returns whether it did, and the batch must be synced.
    pub(crate) fn install_page(
        &mut self,
        work: &mut WriteWorkspace<'_>,
        out: &mut Outputs,
    ) -> bool {
        // A replica counts as installing until the batch with its last page has been written.
        self.installing.retain(|_, staged| !staged.is_empty());
        let Some(mut next) = self.installing.first_entry() else {
            return false;
        };

        let id = *next.key();
        if let Err(error) = next.get_mut().install_next(id, work) {
            out.report_read_error(&error);
            next.remove().discard(id, work);
            self.damaged.insert(id);
        }
        true
    }
}
