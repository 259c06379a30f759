//! Is the store of this node an old copy of itself? Its folder was put back from a backup of files, or its machine from a snapshot.
//!
//! Every store counts what is durable in it (`Engine::synced_to`), and nodes tell that with each hello. Whoever hears one remembers how
//! far that store was, and answers how far it had come by earlier starts of its node. One that was not as far at its last start has gone
//! back.
//!
//! Then every group whose only voter is here is in quarantine (`replication::quarantine`), and goes on as another one: of what it did
//! since the copy was made it knows nothing. Other zones would find that out by its writes, and not by its leases.
//!
//! What it is not: for a store that the cluster has replaced (`clearance`). Nor does it see what nobody was told: what was done in the
//! last second or two, or before all other nodes were started anew.

use bytes::Bytes;

use crate::api::output::Notice;
use crate::catalog::level::Level;
use crate::desk::Desk;
use crate::membership::Members;
use crate::node::Node;
use crate::replica::groups::Groups;
use crate::store::keys::StoreOffsetKey;
use crate::time::Now;

/// How long a store that has gone back says so at each start: until then every group has it in its log.
const NOTED_MS: u64 = 10_000;

/// Between two times at which so many other nodes hear how far a store is: half a second, and more in large clusters, where each tells many.
pub(super) fn progress_after_ms(others: usize) -> u64 {
    let others = u64::try_from(others).unwrap_or(u64::MAX);
    others.saturating_mul(50).clamp(500, 2_000)
}

/// How far a store was known, by two starts of its node, each with its number: of more, the two greatest alone matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    greatest: (u64, u64),
    next: (u64, u64),
}

impl Known {
    /// The node that was started as `run` says how far its store is.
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

    /// How far it had come by other starts than this one.
    pub(super) const fn earlier(&self, run: u64) -> u64 {
        if self.greatest.0 == run {
            self.next.1
        } else {
            self.greatest.1
        }
    }
}

/// How far the store of a node is, as it tells others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// At the start of this process.
    began: u64,
    /// Added to what the disk counts: a store that has gone back counts on beyond what it was.
    offset: u64,
    /// The same, while that is being written.
    next: Option<u64>,
    /// How far others knew it, if it has gone back, and since when it knows that.
    furthest: Option<(u64, Now)>,
}

impl Progress {
    /// Of a store that was opened, and counts so much.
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

    /// Others know the store as further than it is.
    fn went_back(&mut self, furthest: u64, now: Now) {
        let (before, since) = self.furthest.unwrap_or((0, now));
        self.furthest = Some((furthest.max(before), since));
    }

    /// What is to be written, once the groups have noted that the store has gone back.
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

    /// That is written.
    pub(super) fn settle(&mut self) {
        self.offset = self.next.take().unwrap_or(self.offset);
    }
}

impl Members {
    /// How far the store is, by what is durable.
    pub(super) fn progress(&self, node: &Node) -> u64 {
        let progress = self.admission.as_ref().map(|admission| admission.progress);
        progress.unwrap_or_default().of(node.engine.synced_to())
    }

    /// Another node says how far it has known this store before this process was started.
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

    /// The store is an old copy: groups that nobody else has go into quarantine.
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

    /// Whether that goes for a group that is opened now. One of which the copy has nothing may be older than this start of the node, if the
    /// catalog names it as soon as others are heard.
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
        // A message that was late.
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
