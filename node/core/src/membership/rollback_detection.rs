//! Detects that this node's store has been rolled back to an outdated copy, for example by
//! restoring its directory from a file backup or its machine from a snapshot.
//!
//! Every store has a progress counter that grows with its durable writes (`Engine::synced_to`), and
//! nodes send this counter in each hello (heartbeat). The receiver remembers the counter, and
//! responds with the highest value that it received from earlier starts of the sender. If the
//! store's counter was lower than that at its latest start, the store has been rolled back.
//!
//! Every group whose only voter is on this node then enters quarantine (`replication::quarantine`)
//! and continues under a new incarnation, because it has no record of anything that it did after
//! the copy was made. Other zones could detect the rollback from the group's writes, but not from
//! its leases. The replicas of all other groups withhold their votes (`consensus::recovery::vote_hold`).
//!
//! A rollback goes undetected if no running peer received the lost progress: that is, progress from
//! the last second or two, or from before all other nodes restarted. A store that the cluster has
//! replaced is handled by `store_validity`.

use az::SaturatingAs;
use bytes::Bytes;

use crate::api::inputs_outputs::OperatorNotice;
use crate::membership::Membership;
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::store::keys::StoreOffsetKey;
use crate::time::Now;
use crate::tracker::RequestTracker;

/// How long a store that was restored from an old copy keeps reporting its outdated write counter,
/// so that a restart detects the rollback again. By the end of this period every group has logged
/// the rollback.
const ROLLBACK_LOGGED_MS: u64 = 10_000;

/// Returns the interval at which the store's progress counter (which grows with its durable writes)
/// is sent, if it has changed, to `peer_count` peers. It is half a second, and longer in large
/// clusters, where each node sends to many peers.
pub(super) fn progress_interval_ms(peer_count: usize) -> u64 {
    let peer_count = peer_count.saturating_as::<u64>();
    peer_count.saturating_mul(50).clamp(500, 2_000)
}

/// The highest values that a peer has sent of its store's progress counter, which grows with the
/// store's durable writes.
///
/// They are `(boot id, counter)` pairs from two different starts of that peer. Only the two starts
/// with the highest counters matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerStoreProgress {
    highest: (u64, u64),
    second_highest: (u64, u64),
}

impl PeerStoreProgress {
    /// Records a progress counter that the peer sent from the run of its process that `boot_id`
    /// identifies.
    pub(super) fn record(&mut self, boot_id: u64, progress: u64) {
        let previous = [self.highest, self.second_highest].into_iter();
        let previous = previous.filter(|(known_boot_id, _)| *known_boot_id == boot_id);
        let previous = previous.map(|(_, progress)| progress).max();
        let entry = (boot_id, progress.max(previous.unwrap_or(0)));
        if self.highest.0 == boot_id {
            self.highest = entry;
        } else if entry.1 > self.highest.1 {
            (self.highest, self.second_highest) = (entry, self.highest);
        } else if self.second_highest.0 == boot_id || entry.1 > self.second_highest.1 {
            self.second_highest = entry;
        }
    }

    /// Returns the highest progress counter that the peer has sent from any run of its process
    /// other than `boot_id`.
    pub(super) const fn highest_from_other_boots(&self, boot_id: u64) -> u64 {
        if self.highest.0 == boot_id {
            self.second_highest.1
        } else {
            self.highest.1
        }
    }
}

/// A counter that grows with the durable writes of this node's store. The node sends it to its
/// peers, so that a rollback to an old copy of the store can be detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreProgressCounter {
    /// The value of the progress counter when this process started.
    at_start: u64,
    /// Added to the storage engine's write counter, so that the progress of a rolled-back store
    /// continues above its highest earlier value.
    offset: u64,
    /// The next value of `offset`, while it is being written to disk after a rollback.
    pending_offset: Option<u64>,
    /// Set after a rollback: the highest counter that peers have reported for this store, and the
    /// time of detection.
    rollback: Option<(u64, Now)>,
}

impl StoreProgressCounter {
    /// Creates the counter of a newly opened store from its persisted `offset` and the engine's
    /// counter `synced_to`.
    pub(super) fn new(offset: u64, synced_to: u64) -> Self {
        Self {
            at_start: offset.saturating_add(synced_to),
            offset,
            ..Self::default()
        }
    }

    pub(super) const fn current(self, synced_to: u64) -> u64 {
        self.offset.saturating_add(synced_to)
    }

    /// Records that a peer has seen this store at the higher counter `highest_seen`.
    fn record_rollback(&mut self, highest_seen: u64, now: Now) {
        let (previous, since) = self.rollback.unwrap_or((0, now));
        self.rollback = Some((highest_seen.max(previous), since));
    }

    /// Some time after a rollback, returns the storage record of a new `offset` that lifts the
    /// counter above its highest earlier value. The delay gives the groups time to log the
    /// rollback.
    pub(super) fn tick(&mut self, now: Now) -> Option<(Vec<u8>, Bytes)> {
        let (highest_seen, since) = self.rollback?;
        if now.mono_ns < since.after_ms(ROLLBACK_LOGGED_MS) {
            return None;
        }
        let offset = highest_seen.saturating_add(1);
        (self.pending_offset, self.rollback) = (Some(offset), None);
        Some((
            StoreOffsetKey::encode(),
            StoreOffsetKey::encode_record(offset),
        ))
    }

    /// Starts using the counter offset that was chosen after a rollback, now that it is on disk.
    pub(super) fn on_durable(&mut self) {
        self.offset = self.pending_offset.take().unwrap_or(self.offset);
    }
}

impl Membership {
    /// Returns the store's current progress counter, which covers only durable writes.
    pub(super) fn store_progress(&self, node: &NodeContext) -> u64 {
        let progress = self.bootstrap.as_ref().map(|bootstrap| bootstrap.progress);
        progress
            .unwrap_or_default()
            .current(node.engine.synced_to())
    }

    /// Checks whether this node started from an outdated copy of its store. `earlier` is the
    /// highest progress counter that a peer received for this store before this process started.
    pub(super) fn check_for_rollback(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &mut Groups,
        earlier: u64,
    ) {
        let Some(bootstrap) = &mut self.bootstrap else {
            return;
        };
        let at_start = bootstrap.progress.at_start;
        if earlier <= at_start {
            return;
        }
        bootstrap.progress.record_rollback(earlier, node.now);
        if self.rollback_detected_at.is_none() {
            let detail = format!(
                "this node was started from an outdated copy of its store: the copy's progress counter is {at_start}, but other nodes \
                 have already seen this node at {earlier}"
            );
            tracker.out.notices.push(OperatorNotice::Damaged { detail });
        }
        self.mark_store_rolled_back(node, tracker, groups);
    }

    /// Marks the store as an outdated copy. This quarantines the groups that have no other voter, and holds this
    /// node's vote in the others.
    pub(crate) fn mark_store_rolled_back(
        &mut self,
        node: &NodeContext,
        tracker: &mut RequestTracker,
        groups: &mut Groups,
    ) {
        if self.rollback_detected_at.is_some() {
            return;
        }
        self.rollback_detected_at = Some(node.now);
        for group in groups.groups_mut() {
            group.mark_rolled_back();
        }
        tracker.out.is_rolled_back |= self.bootstrap.is_some();
    }

    /// Returns whether a group that is opened now must be treated as rolled back.
    ///
    /// `is_fresh` means that the store has no state for the group. Such a group is affected only
    /// shortly after the detection: if it appears in the catalog as soon as peers are reachable, it
    /// may have existed before this start of the node.
    pub(super) fn is_group_rolled_back(&self, now: Now, is_fresh: bool) -> bool {
        let since = self.rollback_detected_at;
        since.is_some_and(|since| !is_fresh || now.mono_ns < since.after_ms(ROLLBACK_LOGGED_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::MS;

    fn at_ms(ms: u64) -> Now {
        Now {
            mono_ns: ms * MS,
            wall_ms: 0,
        }
    }

    #[test]
    fn reported_position_comes_from_other_boots_of_the_peer() {
        let mut position = PeerStoreProgress::default();
        position.record(1, 50);
        position.record(1, 100);
        assert_eq!(
            (
                position.highest_from_other_boots(1),
                position.highest_from_other_boots(2)
            ),
            (0, 100)
        );
        position.record(2, 70);
        position.record(3, 80);
        // A delayed message from the first start.
        position.record(1, 60);
        assert_eq!(
            [1, 2, 3].map(|boot_id| position.highest_from_other_boots(boot_id)),
            [80, 100, 100]
        );
        position.record(3, 120);
        assert_eq!(
            (
                position.highest_from_other_boots(3),
                position.highest_from_other_boots(4)
            ),
            (100, 120)
        );
    }

    #[test]
    fn rolled_back_store_keeps_its_counter_until_logged_then_skips_past_the_old_value() {
        let mut progress = StoreProgressCounter::new(3, 10);
        assert_eq!(
            (
                progress.current(10),
                progress.tick(at_ms(ROLLBACK_LOGGED_MS))
            ),
            (13, None)
        );
        progress.record_rollback(100, at_ms(0));
        progress.record_rollback(90, at_ms(5));
        assert_eq!(progress.tick(at_ms(ROLLBACK_LOGGED_MS - 1)), None);
        let (key, record) = progress.tick(at_ms(ROLLBACK_LOGGED_MS)).unwrap();
        assert_eq!(progress.current(10), 13, "not before it is written");
        progress.on_durable();
        assert_eq!(progress.current(0), 101);
        assert_eq!(StoreOffsetKey::decode_record(&key, &record), Ok(101));
        assert_eq!(progress.tick(at_ms(2 * ROLLBACK_LOGGED_MS)), None);
    }
}
