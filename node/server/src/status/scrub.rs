//! The position and the findings of this node's scrub, which are saved in the data directory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use meridian_core::catalog::{Catalog, GroupRecord};
use meridian_core::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use meridian_core::scrub::checksums::VerifiedSlice;
use meridian_proto::admin::v1 as pb;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use meridian_storage::write_atomically;

/// The name of the state file in the data directory.
pub(crate) const STATE_FILE: &str = "scrub.json";

/// A scrub is overdue once no pass has ended for this many intervals.
const OVERDUE_INTERVALS: u64 = 2;

/// The maximum number of differing shards that a pass lists.
const MISMATCHES_MAX: usize = 64;

/// The next slice that a pass checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ScrubPosition {
    Checksums {
        from: Vec<u8>,
    },
    Replicas {
        shard: (KeyspaceId, ShardId),
        from: Vec<u8>,
    },
}

impl ScrubPosition {
    pub(crate) const FIRST_SHARD: Self = Self::Replicas {
        shard: (KeyspaceId(0), ShardId(0)),
        from: Vec::new(),
    };
}

/// The pause after a pass that has taken longer than the interval, in which `kv scrub` reads its result.
const REST_MS: u64 = 5_000;

/// A shard whose replica on this node differs from the one on `peer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardMismatch {
    pub(crate) group: GroupId,
    pub(crate) peer: NodeId,
    /// Whether a third replica agrees with the peer's.
    pub(crate) is_outvoted: bool,
}

/// The problems that one pass has found.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ScrubFindings {
    pub(crate) damaged_values: u64,
    /// The number of shards that could not be compared to the end.
    pub(crate) shards_skipped: u32,
    /// The error that keeps the pass from continuing, if any.
    pub(crate) read_error: String,
    mismatches: Vec<ShardMismatch>,
    shard_bytes: ShardSizes,
}

/// The size of this node's replica of each shard, in bytes.
type ShardSizes = BTreeMap<KeyspaceId, BTreeMap<ShardId, u64>>;

impl ScrubFindings {
    pub(crate) fn add_slice(&mut self, slice: &VerifiedSlice) {
        self.damaged_values += slice.damaged;
        for (prefix, bytes) in &slice.shard_bytes {
            *self
                .shard_bytes
                .entry(prefix.keyspace)
                .or_default()
                .entry(prefix.shard)
                .or_default() += bytes;
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct ScrubState {
    /// The number of the current or last pass.
    pass: u64,
    /// The position of the pass in progress.
    position: Option<ScrubPosition>,
    bytes: u64,
    /// The start of the current or last pass, or the creation of this state.
    started_ms: u64,
    /// The end of the last complete pass, or the creation of this state.
    checked_ms: u64,
    has_completed: bool,
    current: ScrubFindings,
    /// The mismatches of the last complete pass, which count until the next one has ended.
    earlier_mismatches: Vec<ShardMismatch>,
    /// The shard sizes as of the last complete pass.
    shard_bytes: ShardSizes,
}

/// This node's scrub state, shared between the scrub task and the services.
#[derive(Debug)]
pub(crate) struct ScrubTracker {
    path: PathBuf,
    interval_ms: u64,
    state: Mutex<ScrubState>,
    /// Held during a save, so that an older state never replaces a newer one.
    saving: tokio::sync::Mutex<()>,
    /// Wakes the scrub task when an operator starts a pass.
    pub(crate) started: Notify,
}

/// Returns the groups of which `node` has one of several replicas, ordered by keyspace and shard.
pub(crate) fn replicated_groups(catalog: &Catalog, node: NodeId) -> Vec<&GroupRecord> {
    let keyspaces = catalog.keyspaces.values();
    let groups = keyspaces.flat_map(|keyspace| &keyspace.groups);
    let is_shared = |group: &&GroupRecord| {
        catalog.data_nodes(group).count() > 1
            && catalog.data_nodes(group).any(|holder| holder == node)
    };
    groups.filter(is_shared).collect()
}

impl ScrubState {
    fn start(&mut self, now_ms: u64) {
        self.pass += 1;
        self.position = Some(ScrubPosition::Checksums { from: Vec::new() });
        (self.bytes, self.started_ms) = (0, now_ms);
        self.current = ScrubFindings::default();
    }

    /// Returns the mismatches of shards of which `node` still has a replica.
    fn mismatches(&self, catalog: &Catalog, node: NodeId) -> Vec<ShardMismatch> {
        let current = &self.current.mismatches;
        let is_superseded = |old: &&ShardMismatch| current.iter().any(|new| new.group == old.group);
        let earlier = self
            .earlier_mismatches
            .iter()
            .filter(|old| !is_superseded(old));
        let is_stored = |found: &&ShardMismatch| {
            replicated_groups(catalog, node)
                .iter()
                .any(|group| group.id == found.group)
        };
        current
            .iter()
            .chain(earlier)
            .filter(is_stored)
            .copied()
            .collect()
    }
}

impl ScrubTracker {
    /// Loads the state from the data directory `dir`. If damaged values were found before the restart, a
    /// pass starts at once, because the engine has forgotten them.
    pub(crate) fn load(dir: &Path, interval_ms: u64, now_ms: u64) -> Self {
        let path = dir.join(STATE_FILE);
        let stored = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let mut state = stored.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {}; the scrub's schedule starts again", path.display());
            }
            ScrubState { started_ms: now_ms, checked_ms: now_ms, ..ScrubState::default() }
        });
        if state.current.damaged_values > 0 {
            state.start(now_ms);
        }
        Self {
            path,
            interval_ms,
            state: Mutex::new(state),
            saving: tokio::sync::Mutex::default(),
            started: Notify::new(),
        }
    }

    /// Returns the size of this node's largest shard of `keyspace` as of the last pass, or 0.
    pub(crate) fn largest_shard_bytes(&self, keyspace: KeyspaceId) -> u64 {
        let state = self.state.lock();
        let sizes = state
            .shard_bytes
            .get(&keyspace)
            .into_iter()
            .flat_map(BTreeMap::values);
        sizes.copied().max().unwrap_or(0)
    }

    /// Starts a pass from the beginning, in place of any that is in progress.
    pub(crate) fn start(&self, now_ms: u64) {
        self.state.lock().start(now_ms);
        self.started.notify_one();
    }

    /// Returns the number and the position of the pass in progress. Starts one if it is due.
    pub(crate) fn next_step(&self, now_ms: u64) -> Option<(u64, ScrubPosition)> {
        let mut state = self.state.lock();
        let is_due = self.interval_ms > 0 && now_ms.abs_diff(state.started_ms) >= self.interval_ms;
        let has_rested = now_ms.abs_diff(state.checked_ms) >= REST_MS.min(self.interval_ms);
        if state.position.is_none() && is_due && has_rested {
            state.start(now_ms);
        }
        Some((state.pass, state.position.clone()?))
    }

    /// Updates the findings of `pass`, unless another pass has replaced it.
    pub(crate) fn record(&self, pass: u64, update: impl FnOnce(&mut ScrubFindings)) {
        let mut state = self.state.lock();
        if state.pass == pass {
            update(&mut state.current);
        }
    }

    /// Records a mismatch, and returns whether it adds to the findings.
    pub(crate) fn record_mismatch(&self, pass: u64, mismatch: ShardMismatch) -> bool {
        let mut is_new = false;
        self.record(pass, |found| {
            let listed = &mut found.mismatches;
            listed.retain(|old| {
                old.group != mismatch.group || old.is_outvoted >= mismatch.is_outvoted
            });
            is_new = listed.len() < MISMATCHES_MAX
                && listed.iter().all(|old| old.group != mismatch.group);
            listed.extend(is_new.then_some(mismatch));
        });
        is_new
    }

    /// Moves `pass` to the position `next`, and returns whether it has ended.
    pub(crate) fn advance(
        &self,
        pass: u64,
        next: Option<ScrubPosition>,
        bytes: u64,
        now_ms: u64,
    ) -> bool {
        let mut state = self.state.lock();
        if state.pass != pass {
            return false;
        }
        if next != state.position {
            state.current.read_error.clear();
        }
        state.bytes += bytes;
        state.position = next;
        if state.position.is_none() {
            (state.checked_ms, state.has_completed) = (now_ms, true);
            let found = state.current.mismatches.clone();
            state.earlier_mismatches = found;
            state.shard_bytes = std::mem::take(&mut state.current.shard_bytes);
        }
        state.position.is_none()
    }

    pub(crate) async fn save(&self) {
        if let Err(error) = self.write_file().await {
            tracing::warn!(%error, "cannot save the position of the scrub");
        }
    }

    /// Removes the name of an erased key from the saved position, by starting the pass again.
    pub(crate) async fn forget_keys(&self, prefix: &[u8], now_ms: u64) -> std::io::Result<()> {
        // Some storage keys escape zero bytes.
        let text = prefix.split(|byte| *byte == 0).next().unwrap_or_default();
        let position = self.state.lock().position.clone();
        if let Some(ScrubPosition::Checksums { from } | ScrubPosition::Replicas { from, .. }) =
            position
            && (text.is_empty() || from.windows(text.len()).any(|window| window == text))
        {
            self.start(now_ms);
        }
        self.write_file().await
    }

    async fn write_file(&self) -> std::io::Result<()> {
        let _saving = self.saving.lock().await;
        let (path, state) = (self.path.clone(), self.state.lock().clone());
        let saved = tokio::task::spawn_blocking(move || {
            write_atomically(&path, &serde_json::to_vec(&state)?)
        });
        saved.await.map_err(std::io::Error::other).flatten()
    }

    /// Returns whether two other replicas agree against one of this node's.
    pub(crate) fn is_outvoted(&self, catalog: &Catalog, node: NodeId) -> bool {
        let mismatches = self.state.lock().mismatches(catalog, node);
        mismatches.iter().any(|mismatch| mismatch.is_outvoted)
    }

    /// Returns the scrub's part of the status of `node`.
    pub(crate) fn status(&self, catalog: &Catalog, node: NodeId, now_ms: u64) -> pb::ScrubStatus {
        let state = self.state.lock();
        let to_wire = |mismatch: ShardMismatch| pb::ShardMismatch {
            keyspace: catalog
                .keyspaces
                .get(&mismatch.group.keyspace)
                .map(|found| found.name.clone())
                .unwrap_or_default(),
            shard: u32::from(mismatch.group.shard.0),
            other_node: catalog
                .nodes
                .get(&mismatch.peer)
                .map_or_else(|| mismatch.peer.to_string(), |found| found.name.clone()),
            outvoted: mismatch.is_outvoted,
        };
        let stage = match state.position {
            None => "",
            Some(ScrubPosition::Checksums { .. }) => "checksums",
            Some(ScrubPosition::Replicas { .. }) => "replicas",
        };
        let age_ms = now_ms.saturating_sub(state.checked_ms);
        pb::ScrubStatus {
            pass: state.pass,
            stage: stage.to_owned(),
            bytes_read: state.bytes,
            completed_ms: if state.has_completed {
                state.checked_ms
            } else {
                0
            },
            overdue: self.interval_ms > 0 && age_ms > OVERDUE_INTERVALS * self.interval_ms,
            damaged_values: state.current.damaged_values,
            shards_skipped: state.current.shards_skipped,
            read_error: state.current.read_error.clone(),
            mismatches: state
                .mismatches(catalog, node)
                .into_iter()
                .map(to_wire)
                .collect(),
            ..pb::ScrubStatus::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_that_outlasts_the_interval_ends_before_the_next_one_starts() {
        let dir = tempfile::tempdir().unwrap();
        let tracker = ScrubTracker::load(dir.path(), 10_000, 0);
        let (pass, _) = tracker.next_step(10_000).unwrap();
        assert!(tracker.advance(pass, None, 0, 60_000));

        assert!(tracker.next_step(60_000).is_none());
        assert!(tracker.next_step(60_000 + REST_MS).is_some());
    }

    const INTERVAL_MS: u64 = 1_000;

    fn is_overdue(tracker: &ScrubTracker, now_ms: u64) -> bool {
        tracker
            .status(&Catalog::default(), NodeId(1), now_ms)
            .overdue
    }

    #[test]
    fn pass_starts_after_the_interval_and_is_overdue_after_two() {
        let dir = tempfile::tempdir().unwrap();
        let tracker = ScrubTracker::load(dir.path(), INTERVAL_MS, 5_000);
        assert_eq!(tracker.next_step(5_999), None);
        let (pass, _) = tracker.next_step(6_000).unwrap();
        assert!(!is_overdue(&tracker, 7_000) && is_overdue(&tracker, 7_001));
        assert!(tracker.advance(pass, None, 0, 7_001));
        assert!(!is_overdue(&tracker, 7_001));
    }

    #[test]
    fn interval_of_zero_disables_the_schedule() {
        let dir = tempfile::tempdir().unwrap();
        let tracker = ScrubTracker::load(dir.path(), 0, 0);
        assert_eq!(tracker.next_step(u64::MAX), None);
        assert!(!is_overdue(&tracker, u64::MAX));
    }

    #[tokio::test]
    async fn pass_resumes_after_a_restart_unless_its_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let tracker = ScrubTracker::load(dir.path(), INTERVAL_MS, 0);
        tracker.start(0);
        tracker.advance(1, Some(ScrubPosition::FIRST_SHARD), 7, 0);
        tracker.save().await;
        let resumed = || ScrubTracker::load(dir.path(), INTERVAL_MS, 0).next_step(0);
        assert_eq!(resumed(), Some((1, ScrubPosition::FIRST_SHARD)));
        std::fs::write(dir.path().join(STATE_FILE), "{").unwrap();
        assert_eq!(resumed(), None);
    }

    #[test]
    fn step_of_a_replaced_pass_does_not_end_the_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let tracker = ScrubTracker::load(dir.path(), INTERVAL_MS, 0);
        tracker.start(0);
        tracker.start(0);
        assert!(!tracker.advance(1, None, 0, 0));
        assert_eq!(tracker.next_step(0).unwrap().0, 2);
    }
}
