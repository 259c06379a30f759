//! Checks the linearizable reads of `sync` keyspaces against the replicas' logs. Client histories
//! reveal a stale read only if another client happens to have seen the newer write.
//!
//! * `freshness`: a read reflects every write to its key that any replica had applied when the read
//!   started.
//! * `read-lease`: whenever a replica considers its read lease valid, its log has every entry that
//!   any replica has applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_core::api::inputs_outputs::{Observation, SyncReadStep};
use meridian_core::ids::{GroupId, RequestId};

use crate::violation::{CheckerResult, Violation};

/// Tracks the applied entries of the groups that span zones, and the reads in progress.
#[derive(Debug, Default)]
pub struct SyncReadChecker {
    /// The highest index that any replica has applied.
    applied: BTreeMap<GroupId, u64>,
    /// The index of the last write to each key, and under `None` to any key.
    written: BTreeMap<(GroupId, Option<Bytes>), u64>,
    /// The index that each read must reflect.
    reads: BTreeMap<(usize, GroupId, RequestId), u64>,
    /// The number of times that a replica has considered its lease valid.
    pub leases_checked: u64,
}

impl SyncReadChecker {
    /// Records or checks one event on `node`.
    pub fn observe(&mut self, now: u64, node: usize, observation: &Observation) -> CheckerResult {
        if let Observation::Applied { group, index, .. } = observation
            && group.spans_zones()
        {
            let highest = self.applied.entry(*group).or_default();
            *highest = (*highest).max(*index);
        } else if let Observation::Effect {
            group, index, key, ..
        } = observation
            && group.spans_zones()
        {
            for key in [Some(key.clone()), None] {
                let last = self.written.entry((*group, key)).or_default();
                *last = (*last).max(*index);
            }
        } else if let Observation::SyncRead { group, step } = observation {
            return self.check_step(now, node, *group, step);
        }
        Ok(())
    }

    fn check_step(
        &mut self,
        now: u64,
        node: usize,
        group: GroupId,
        step: &SyncReadStep,
    ) -> CheckerResult {
        let (check, action, found, required) = match step {
            SyncReadStep::Started { ticket, key } => {
                let required = self.written.get(&(group, key.clone())).copied();
                self.reads
                    .insert((node, group, *ticket), required.unwrap_or(0));
                return Ok(());
            }
            SyncReadStep::Released { ticket, applied } => (
                "freshness",
                "served a linearizable read",
                *applied,
                self.reads.remove(&(node, group, *ticket)),
            ),
            SyncReadStep::LeaseHeld { last_index } => {
                self.leases_checked += 1;
                (
                    "read-lease",
                    "held a read lease",
                    *last_index,
                    self.applied.get(&group).copied(),
                )
            }
        };
        let Some(required) = required.filter(|required| found < *required) else {
            return Ok(());
        };
        let message = format!(
            "n{} {action} in group {group} at index {found}, but entry {required} was already committed",
            node + 1
        );
        Err(Violation::new(check, now, message))
    }
}
