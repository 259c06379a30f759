//! Recovers versions that this group expired too early, and that may still be live in another zone
//! (protocol rule 4).
//!
//! A version expires early if most clocks were ahead, or if an earlier release relied on too few
//! clocks. Time in a log never runs backwards, so a log that expired a version early stays ahead of
//! the agreed clock until the clock catches up. The leader of such a group runs one anti-entropy
//! round with each other zone, and another whenever the agreed clock has moved back. The rounds
//! restore the versions that are still live elsewhere (`shard::join`).
//!
//! Eventual convergence does not depend on this repair, because the version eventually expires in
//! every zone.

use super::ReplicationContext;
use super::receiver::Receiver;
use crate::catalog::ends::ends;
use crate::catalog::level::Level;
use crate::consensus::Group;
use crate::ids::Side;
use crate::time::MS;
use crate::time::clocks::APART_MS;

/// Selects the peers to run anti-entropy with in order to recover versions that expired too early.
#[derive(Default)]
pub(super) struct Ended {
    /// The agreed clock at the last check, as an offset from the monotonic clock.
    clock_ms: Option<u64>,
    unasked: Vec<Side>,
}

impl Ended {
    /// Records that an anti-entropy round with `side` has completed.
    pub(super) fn asked(&mut self, side: Side) {
        self.unasked.retain(|other| *other != side);
    }

    /// Returns a zone for an anti-entropy round that may still store versions which expired here
    /// too early.
    pub(super) fn seek_ended(
        &mut self,
        group: &Group,
        receiver: &Receiver,
        context: &ReplicationContext<'_>,
    ) -> Option<Side> {
        if !context.is_certain || !revives(group) {
            return None;
        }
        let now = context.now;
        let log_ms = group.shard().map_or(0, |shard| shard.meta().hlc.wall_ms());
        let is_ahead = log_ms > now.wall_ms.saturating_add(APART_MS);
        let clock_ms = now.wall_ms.saturating_sub(now.mono_ns / MS);
        let before = self.clock_ms.replace(clock_ms);
        let went_back = before.is_none_or(|before| before > clock_ms.saturating_add(APART_MS));
        if is_ahead && went_back {
            let others = ends(context.catalog, group.id);
            self.unasked = others.map(|other| other.id.into()).collect();
        }
        let mut unasked = self.unasked.iter();
        let there = unasked.find(|side| receiver.is_reachable(**side, now));
        there.copied()
    }
}

/// Returns whether this group's feature level lets an anti-entropy join revive an expired version
/// that is still live by the agreed clock.
pub(super) fn revives(group: &Group) -> bool {
    group
        .shard()
        .is_some_and(|shard| shard.meta().level >= Level::EARLY_ENDS)
}
