//! Implements `ack = all`: determines whether every zone has a log entry, and whether responses
//! must wait for that (protocol rule 20).
//!
//! With `--on-zone-loss degrade`, the leader logs an entry that makes a quorum sufficient while
//! zones are unreachable. The group is then *degraded*. Another entry restores `ack = all` once
//! those zones have caught up.
//!
//! The requests that wait for zones are tracked in `requests::zone_acks`.

use az::SaturatingAs;
use meridian_causal::ZoneId;

use crate::catalog::{AckRequirement, OnZoneLoss};
use crate::consensus::Group;
use crate::consensus::witness::lagging_data_zones;
use crate::log::command::Op;

impl Group {
    /// Returns the unreachable zones if they force the group to reject writes, because the keyspace
    /// requires all zones and may not degrade.
    ///
    /// Only the leader can detect this, because only it sends heartbeats to every replica.
    pub(crate) fn zones_blocking_writes(&self) -> Option<Vec<ZoneId>> {
        let multi_zone = self.multi_zone.as_ref().filter(|_| self.is_leader())?;
        if multi_zone.ack != AckRequirement::All || multi_zone.on_zone_loss == OnZoneLoss::Degrade {
            return None;
        }
        Some(self.unreachable_zones()).filter(|missing| !missing.is_empty())
    }

    /// Returns the degraded zones: those that writes do not wait for despite `ack = all`, because
    /// the log records them as unreachable or still catching up.
    pub(crate) fn degraded_zones(&self) -> Vec<ZoneId> {
        let zones = self.shard().map(|shard| &shard.meta().degraded_zones);
        zones.map_or_else(Vec::new, |zones| zones.iter().copied().collect())
    }

    /// Proposes to relax `ack = all` while zones are unreachable, and to restore it once they have
    /// caught up. Called on each tick.
    pub(crate) fn update_degraded_zones(&mut self) {
        let Some(multi_zone) = &mut self.multi_zone else {
            return;
        };
        multi_zone.degrade_retry_ticks = multi_zone.degrade_retry_ticks.saturating_sub(1);
        if multi_zone.degrade_retry_ticks > 0 || !self.has_applied_in_term() {
            return;
        }
        let (current, target) = (self.degraded_zones(), self.target_degraded_zones());
        if current == target {
            return;
        }
        let ticks = self.election_ticks;
        if let Some(multi_zone) = &mut self.multi_zone {
            multi_zone.degrade_retry_ticks = ticks;
        }
        self.enqueue(Op::Degrade { zones: target });
    }

    /// Returns the zones that writes should not wait for despite `ack = all`: the unreachable
    /// zones, and those that were unreachable and have not caught up yet. A zone for which the
    /// witness's log is full is degraded under any `ack` policy.
    fn target_degraded_zones(&self) -> Vec<ZoneId> {
        let may_degrade = self
            .multi_zone
            .as_ref()
            .is_some_and(|multi_zone| multi_zone.on_zone_loss == OnZoneLoss::Degrade);
        if !may_degrade {
            return Vec::new();
        }
        let caught_up = self.zones_with_entry(self.caught_up_index());
        let mut zones = self.unreachable_zones();
        let degraded = self.degraded_zones();
        if !self.is_ack_all() {
            zones.retain(|zone| degraded.contains(zone));
        }
        if self.witness.is_log_full() {
            zones.extend(lagging_data_zones(self.view()));
        }
        zones.extend(
            degraded
                .into_iter()
                .filter(|zone| !caught_up.contains(zone)),
        );
        zones.sort();
        zones.dedup();
        zones
    }

    /// Whether responses currently wait for all zones: the keyspace's policy is `ack = all`, and it
    /// is not suspended because a zone was unreachable.
    pub(crate) fn is_ack_all_enforced(&self) -> bool {
        self.is_ack_all() && self.degraded_zones().is_empty()
    }

    /// Whether the keyspace's policy is `ack = all`.
    pub(in crate::consensus) fn is_ack_all(&self) -> bool {
        self.view().is_ack_all()
    }

    /// Whether every zone of the keyspace has durably stored the log up to `index`. Valid only at
    /// the leader.
    pub(crate) fn is_durable_in_all_zones(&self, index: u64) -> bool {
        let durable_zones = self.zones_with_entry(index);
        self.multi_zone.as_ref().is_none_or(|multi_zone| {
            let mut zones = multi_zone.keyspace_zones.iter();
            zones.all(|zone| durable_zones.contains(zone))
        })
    }

    /// Returns the number of zones of the keyspace, or 1 for a zone-local group.
    pub(crate) fn keyspace_zone_count(&self) -> u16 {
        let multi_zone = self.multi_zone.as_ref();
        let count = multi_zone.map_or(1, |multi_zone| multi_zone.keyspace_zones.len());
        count.saturating_as::<u16>()
    }
}
