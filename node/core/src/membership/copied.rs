//! Detects that this node's store has been rolled back to an outdated copy, for example by
//! restoring its directory from a file backup or its machine from a snapshot.
//!
//! Every store has a progress counter that grows with its durable writes (`Engine::synced_to`), and
//! nodes send this counter in each hello. The receiver remembers the counter, and responds with the
//! highest value that it received from earlier starts of the sender. If the store's counter was
//! lower than that at its latest start, the store has been rolled back.
//!
//! Every group whose only voter is on this node then enters quarantine (`replication::quarantine`)
//! and continues under a new incarnation, because it has no record of anything that it did after
//! the copy was made. Other zones could detect the rollback from the group's writes, but not from
//! its leases.
//!
//! A rollback goes undetected if no running peer received the lost progress: that is, progress from
//! the last second or two, or from before all other nodes restarted. A store that the cluster has
//! replaced is handled by `store_validity`.

use bytes::Bytes;

use crate::api::output::Notice;
use crate::catalog::level::Level;
use crate::desk::Desk;
use crate::membership::Members;
use crate::node::Node;
use crate::replica::groups::Groups;
use crate::store::keys::StoreOffsetKey;
use crate::time::Now;

/// How long a rolled-back store keeps its low progress counter, so that a restart detects the
/// rollback again. By the end of this period every group has logged the rollback.
const NOTED_MS: u64 = 10_000;

/// Returns the interval at which a changed progress counter is sent to `peer_count` peers. It is
/// half a second, and longer in large clusters, where each node sends to many peers.
pub(super) fn progress_after_ms(others: usize) -> u64 {
    let others = u64::try_from(others).unwrap_or(u64::MAX);
    others.saturating_mul(50).clamp(500, 2_000)
}

/// The highest progress counters received for a peer's store, as `(boot id, counter)` pairs from
/// two different starts of that peer. Only the two starts with the highest counters matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    greatest: (u64, u64),
    next: (u64, u64),
}

impl Known {
    /// Records the progress counter that the peer sent during the start `boot_id`.
    pub(super) fn hear(&mut self, run: u64, progress: u64) {
        let before = [self.greatest, self.next].into_iter();
        let before = before.filter(|(known, _)| *known == run);
        let before = before.map(|(_, progress)| progress).max();
        let own = (run, progress.max(before.unwrap_or(0)));
        if self.greatest.0 == run {
            self.greatest = own;
        } else if own.1 > self.greatest.1 {
            (self.greatest, self.next) = (own, self.greatest);
        } else if self.next.0 == run || own.1 > self.next.1 {
            self.next = own;
        }
    }

    /// Returns the highest counter received from any start other than `boot_id`.
    pub(super) const fn earlier(&self, run: u64) -> u64 {
        if self.greatest.0 == run {
            self.next.1
        } else {
            self.greatest.1
        }
    }
}

/// The progress counter of this node's store, which the node sends to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The counter when this process started.
    began: u64,
    /// Added to the engine's counter, so that a rolled-back store continues above its highest
    /// earlier value.
    offset: u64,
    /// The new offset while it is being persisted.
    next: Option<u64>,
    /// Set after a rollback: the highest counter that peers have reported for this store, and the
    /// time of detection.
    furthest: Option<(u64, Now)>,
}

impl Progress {
    /// Creates the counter of a newly opened store from its persisted `offset` and the engine's
    /// counter `synced_to`.
    pub(super) fn begin(offset: u64, synced_to: u64) -> Self {
        Self {
            began: offset.saturating_add(synced_to),
            offset,
            ..Self::default()
        }
    }

    pub(super) const fn of(self, synced_to: u64) -> u64 {
        self.offset.saturating_add(synced_to)
    }

    /// Records that a peer has seen this store at the higher counter `highest_seen`.
    fn went_back(&mut self, furthest: u64, now: Now) {
        let (before, since) = self.furthest.unwrap_or((0, now));
        self.furthest = Some((furthest.max(before), since));
    }

    /// Returns the record that persists the new offset, once the groups have had time to log the
    /// rollback.
    pub(super) fn tick(&mut self, now: Now) -> Option<(Vec<u8>, Bytes)> {
        let (furthest, since) = self.furthest?;
        if now.mono_ns < since.after_ms(NOTED_MS) {
            return None;
        }
        let offset = furthest.saturating_add(1);
        (self.next, self.furthest) = (Some(offset), None);
        Some((
            StoreOffsetKey::encode(),
            StoreOffsetKey::encode_record(offset),
        ))
    }

    /// Switches to the new offset, now that it is durable.
    pub(super) fn settle(&mut self) {
        self.offset = self.next.take().unwrap_or(self.offset);
    }
}

impl Members {
    /// Returns the store's current progress counter, which covers only durable writes.
    pub(super) fn progress(&self, node: &Node) -> u64 {
        let progress = self.admission.as_ref().map(|admission| admission.progress);
        progress.unwrap_or_default().of(node.engine.synced_to())
    }

    /// Checks for a rollback, given `earlier`: the highest counter that a peer received for this
    /// store before this process started.
    pub(super) fn compare_progress(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        groups: &mut Groups,
        earlier: u64,
    ) {
        let Some(admission) = &mut self.admission else {
            return;
        };
        let own = admission.progress.began;
        if earlier <= own || node.catalog.level < Level::AGREED_TIME {
            return;
        }
        admission.progress.went_back(earlier, node.now);
        if self.copy_since.is_none() {
            let detail = format!(
                "this node was started from an outdated copy of its store: the copy's progress counter is {own}, but other nodes \
                 have already seen this node at {earlier}"
            );
            desk.out.notices.push(Notice::Damaged { detail });
        }
        self.distrust_store(node, desk, groups);
    }

    /// Marks the store as rolled back, and quarantines the groups that have no other voter.
    pub(crate) fn distrust_store(&mut self, node: &Node, desk: &mut Desk, groups: &mut Groups) {
        if self.copy_since.is_some() {
            return;
        }
        self.copy_since = Some(node.now);
        for group in groups.groups_mut() {
            group.distrust();
        }
        desk.out.is_old_copy |= self.admission.is_some();
    }

    /// Returns whether a group that is opened now must be treated as rolled back.
    ///
    /// `is_fresh` means that the store has no state for the group. Such a group is affected only
    /// shortly after the detection: if it appears in the catalog as soon as peers are reachable, it
    /// may have existed before this start of the node.
    pub(super) fn is_distrusted(&self, now: Now, is_fresh: bool) -> bool {
        let since = self.copy_since;
        since.is_some_and(|since| !is_fresh || now.mono_ns < since.after_ms(NOTED_MS))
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
    fn how_far_a_store_was_is_told_by_other_starts_than_the_one_that_asks() {
        let mut known = Known::default();
        known.hear(1, 50);
        known.hear(1, 100);
        assert_eq!((known.earlier(1), known.earlier(2)), (0, 100));
        known.hear(2, 70);
        known.hear(3, 80);
        // A delayed message from the first start.
        known.hear(1, 60);
        assert_eq!([1, 2, 3].map(|run| known.earlier(run)), [80, 100, 100]);
        known.hear(3, 120);
        assert_eq!((known.earlier(3), known.earlier(4)), (100, 120));
    }

    #[test]
    fn a_store_that_has_gone_back_says_so_until_that_is_noted_and_then_counts_beyond_what_it_was() {
        let mut progress = Progress::begin(3, 10);
        assert_eq!(
            (progress.of(10), progress.tick(at_ms(NOTED_MS))),
            (13, None)
        );
        progress.went_back(100, at_ms(0));
        progress.went_back(90, at_ms(5));
        assert_eq!(progress.tick(at_ms(NOTED_MS - 1)), None);
        let (stored, record) = progress.tick(at_ms(NOTED_MS)).unwrap();
        assert_eq!(progress.of(10), 13, "not before it is written");
        progress.settle();
        assert_eq!(progress.of(0), 101);
        assert_eq!(StoreOffsetKey::decode_record(&stored, &record), Ok(101));
        assert_eq!(progress.tick(at_ms(2 * NOTED_MS)), None);
    }
}
