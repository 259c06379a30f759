//! Versions that were expired here before their time, and that another zone may still have (protocol rule 4).
//!
//! Most clocks were ahead then, or a release before went by too few. The time in a log never runs backwards, so a log that expired
//! something too early is ahead of the agreed clock until that time has come. Whoever leads such a group compares with each other
//! zone once, and again after the clock has gone back; what lives on there comes back (`shard::join`).
//!
//! What it is not: needed for zones to become equal in the end. By then the version has expired everywhere.

use super::ReplicationContext;
use super::receiver::Receiver;
use crate::catalog::ends::ends;
use crate::catalog::level::Level;
use crate::consensus::Group;
use crate::ids::Side;
use crate::time::MS;
use crate::time::clocks::APART_MS;

/// Who is to be asked for versions that live on.
#[derive(Default)]
pub(super) struct Ended {
    /// The agreed clock when it was looked at last, as its distance from the monotonic one.
    clock_ms: Option<u64>,
    unasked: Vec<Side>,
}

impl Ended {
    /// Anti-entropy with this end is done.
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

/// Whether joins of this group tell by the agreed clock whose version lives on.
pub(super) fn revives(group: &Group) -> bool {
    group
        .shard()
        .is_some_and(|shard| shard.meta().level >= Level::EARLY_ENDS)
}
