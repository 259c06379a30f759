//! Computes how far each zone trails the leader of a group that spans zones. `kv lag` reports this
//! for `sync` keyspaces.
//!
//! Two zones have every committed entry. The others receive it shortly afterwards, or when they
//! become reachable again. A zone's lag consists of the committed entries that its replica has not
//! acknowledged. Compacted entries count toward the number of entries and the age, but not toward
//! the bytes. A new leader does not know a zone's position until that zone's replica responds.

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

    /// Remembers the time of each zone's oldest missing entry, before the leader compacts its log
    /// through `index`.
    pub(in crate::consensus) fn keep_lag_times(&mut self, index: u64) {
        let Some(multi_zone) = self.multi_zone.as_ref().filter(|_| self.is_leader()) else {
            return;
        };
        let zones = multi_zone.keyspace_zones.iter();
        let missing = zones.map(|zone| self.zone_matched(*zone).saturating_add(1));
        let missing: Vec<u64> = missing.filter(|first| *first <= index).collect();
        if missing.is_empty() {
            return;
        }

        let first_kept = self.log().truncated().index.saturating_add(1);
        let firsts = missing.iter().map(|first| first_kept.max(*first));
        let samples: Vec<(u64, u64)> = firsts
            .filter_map(|first| Some((first, self.first_proposal_ms(first)?)))
            .collect();
        let times = &mut self.multi_zone.get_or_insert_default().compacted_times;
        for (first, wall_ms) in samples {
            times.insert(first, wall_ms);
        }
        times.prune(missing.into_iter());
    }

    fn zone_lag(&self, zone: ZoneId, now: Now) -> ZoneLag {
        let matched = self.zone_matched(zone);
        let committed = self.raft.raft.raft_log.committed;
        let first = matched.max(self.log().truncated().index).saturating_add(1);

        let is_compacted = matched < self.log().truncated().index;
        let state = self.multi_zone.as_ref().filter(|_| is_compacted);
        let compacted_ms =
            state.and_then(|state| state.compacted_times.earliest_ms(matched.saturating_add(1)));
        let oldest_ms = compacted_ms.or_else(|| self.first_proposal_ms(first));

        let bytes = if self.log().last_spilled().is_some_and(|last| first <= last) {
            self.log().bytes_after(matched)
        } else {
            let missing = (first..=committed).filter_map(|index| self.log().entry(index));
            missing.map(|entry| entry.data.len() as u64).sum()
        };
        let lag = ZoneLag {
            to: zone,
            lag_ms: oldest_ms.map_or(0, |proposed_ms| now.wall_ms.saturating_sub(proposed_ms)),
            entries: committed.saturating_sub(matched),
            bytes,
        };
        if matched == 0 || (is_compacted && compacted_ms.is_none()) {
            lag.into_unreported()
        } else {
            lag
        }
    }

    /// Returns the last index that a voter in `zone` has acknowledged.
    fn zone_matched(&self, zone: ZoneId) -> u64 {
        let voters = self.voters().filter(|id| self.zone_of(*id) == Some(zone));
        voters.map(|id| self.matched_index(id)).max().unwrap_or(0)
    }

    /// Returns the time of the first committed command from the index `first` on.
    fn first_proposal_ms(&self, first: u64) -> Option<u64> {
        let committed = self.raft.raft.raft_log.committed;
        let read = |index: u64| self.log().read_spilled(index, index.saturating_add(1));
        let mut spilled = (first..=committed).map_while(read).flatten();
        let mut in_memory = (first..=committed).filter_map(|index| self.log().entry(index));
        spilled
            .find_map(|entry| proposed_at_ms(&entry))
            .or_else(|| in_memory.find_map(proposed_at_ms))
    }
}

/// Returns the time at which an entry was proposed, by its leader's clock. Returns `None` for
/// Raft's internal entries, which have no timestamp.
fn proposed_at_ms(entry: &Entry) -> Option<u64> {
    let command = Command::decode(&entry.data).ok()?;
    Some(command.hlc.wall_ms())
}
