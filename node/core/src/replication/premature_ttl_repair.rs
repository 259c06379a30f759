//! Recovers versions that this group expired too early, and that may still be live in another zone
//! (protocol rule 4).
//!
//! A version expires early if most clocks were ahead, or if an earlier release relied on too few
//! clocks. Time in a log never runs backwards, so a log that expired a version early stays ahead of
//! the agreed clock (the time that a majority of the nodes agrees on) until the clock catches up.
//! The leader of such a group runs one anti-entropy round with each other zone, and another
//! whenever the agreed clock has moved back. The rounds restore the versions that are still live
//! elsewhere (`shard::replication::anti_entropy_join`).
//!
//! Eventual convergence does not depend on this repair, because the version eventually expires in
//! every zone.

use super::ReplicationContext;
use super::receiver::EffectReceiver;
use crate::catalog::replication_peers::repair_sources;
use crate::consensus::Group;
use crate::ids::ReplicationEndpoint;
use crate::time::MS;
use crate::time::cluster_clock::CLOCK_SKEW_MS_MAX;

/// Selects the peers to run anti-entropy with in order to recover versions that expired too early.
#[derive(Default)]
pub(super) struct EarlyExpiryRepair {
    /// The cluster's agreed wall-clock time minus the local monotonic time, at the last check. A
    /// decrease shows that the agreed time has moved back.
    clock_offset_ms: Option<u64>,
    pending_peers: Vec<ReplicationEndpoint>,
}

impl EarlyExpiryRepair {
    /// Records that an anti-entropy round with `side` has completed.
    pub(super) fn mark_repaired(&mut self, side: ReplicationEndpoint) {
        self.pending_peers.retain(|other| *other != side);
    }

    /// Returns a zone for an anti-entropy round that may still store versions which expired here
    /// too early.
    pub(super) fn next_peer(
        &mut self,
        group: &Group,
        receiver: &EffectReceiver,
        context: &ReplicationContext<'_>,
    ) -> Option<ReplicationEndpoint> {
        if !context.is_clock_certain {
            return None;
        }
        let now = context.now;
        let log_ms = group.shard().map_or(0, |shard| shard.meta().hlc.wall_ms());
        let is_ahead = log_ms > now.wall_ms.saturating_add(CLOCK_SKEW_MS_MAX);
        let offset_ms = now.wall_ms.saturating_sub(now.mono_ns / MS);
        let previous = self.clock_offset_ms.replace(offset_ms);
        let went_back =
            previous.is_none_or(|previous| previous > offset_ms.saturating_add(CLOCK_SKEW_MS_MAX));
        if is_ahead && went_back {
            let peers = repair_sources(context.catalog, group.id);
            self.pending_peers = peers.map(|other| other.id.into()).collect();
        }
        let mut pending = self.pending_peers.iter();
        let reachable = pending.find(|side| receiver.is_reachable(**side, now));
        reachable.copied()
    }
}
