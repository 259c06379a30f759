//! Computes how far each zone trails the leader of a group that spans zones. `kv lag` reports this
//! for `sync` keyspaces.
//!
//! Two zones have every committed entry. The others receive it shortly afterwards, or when they
//! become reachable again. A zone's lag consists of the committed entries that its replica has not
//! acknowledged. Compacted entries count toward the number of entries only, not toward bytes or
//! age. A new leader does not know a zone's position until that zone's replica responds.

use meridian_causal::ZoneId;
use raft::eraftpb::Entry;

use crate::api::request::ZoneLag;
use crate::consensus::Group;
use crate::log::command::Command;
use crate::time::Now;

impl Group {
    /// Returns the lag of every zone except the leader's own, or `None` in a zone-local group.
    pub(crate) fn zone_lags(&self, now: Now) -> Option<Vec<ZoneLag>> {
        let zones = &self.multi_zone.as_ref()?.keyspace_zones;
        let own = self.zone_of(self.replica);
        let others = zones.iter().filter(|zone| Some(**zone) != own);
        Some(others.map(|zone| self.zone_lag(*zone, now)).collect())
    }

    fn zone_lag(&self, zone: ZoneId, now: Now) -> ZoneLag {
        let zone_voters = self.voters().filter(|id| self.zone_of(*id) == Some(zone));
        let matched = zone_voters
            .map(|id| self.matched_index(id))
            .max()
            .unwrap_or(0);
        let committed = self.raft.raft.raft_log.committed;
        let first = matched.max(self.log().truncated().index).saturating_add(1);
        let missing = || (first..=committed).filter_map(|index| self.log().entry(index));
        let bytes = missing().map(|entry| entry.data.len()).sum::<usize>();
        let spilled = self.log().read_spilled(first, committed.saturating_add(1));
        let oldest = spilled
            .iter()
            .flatten()
            .chain(missing())
            .find_map(proposed_at_ms);
        let bytes = spilled.map_or(u64::try_from(bytes).unwrap_or(u64::MAX), |_| {
            self.log().bytes_after(matched)
        });
        let lag = ZoneLag {
            to: zone,
            lag_ms: oldest.map_or(0, |proposed_ms| now.wall_ms.saturating_sub(proposed_ms)),
            entries: committed.saturating_sub(matched),
            bytes,
        };
        if matched == 0 {
            lag.into_unreported()
        } else {
            lag
        }
    }
}

/// Returns the time at which an entry was proposed, by its leader's clock. Returns `None` for
/// Raft's internal entries, which have no timestamp.
fn proposed_at_ms(entry: &Entry) -> Option<u64> {
    let command = Command::decode(&entry.data).ok()?;
    Some(command.hlc.wall_ms())
}
