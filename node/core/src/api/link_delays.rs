//! The round-trip times of the links between zones, and the time for which bulk messages are currently
//! queued on them.
//!
//! The delay of a link is the age of its oldest undelivered bulk message. It grows as fast as time
//! passes for as long as a given message is queued. A timeout that adds the delay therefore never
//! ends while the request or its response is merely queued, however slow the link is.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

/// The delays of this node's working links to and from other zones, as measured by the driver. A
/// link that has failed has no delay, because its messages are lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkDelays {
    outbound_ms: BTreeMap<ZoneId, u64>,
    inbound_ms: BTreeMap<ZoneId, u64>,
    /// The last known round trip to each zone in milliseconds, also while it is unreachable.
    round_trips: BTreeMap<ZoneId, u64>,
}

impl LinkDelays {
    /// Adds the links to and from one node of `zone`. The slowest node determines the zone's delay.
    pub fn record(&mut self, zone: ZoneId, outbound_ms: u64, inbound_ms: u64) {
        for (delays, ms) in [
            (&mut self.outbound_ms, outbound_ms),
            (&mut self.inbound_ms, inbound_ms),
        ] {
            if ms > delays.get(&zone).copied().unwrap_or(0) {
                delays.insert(zone, ms);
            }
        }
    }

    /// Sets the round-trip time to `zone`.
    pub fn set_round_trip(&mut self, zone: ZoneId, ms: u64) {
        self.round_trips.insert(zone, ms);
    }

    /// Returns the longest round trip to the zones that `is_used` selects, or 0 if none is known.
    pub(crate) fn round_trip_ms(&self, is_used: impl Fn(ZoneId) -> bool) -> u64 {
        let used = self.round_trips.iter().filter(|(zone, _)| is_used(**zone));
        used.map(|(_, ms)| *ms).max().unwrap_or(0)
    }

    pub(crate) fn outbound_ms(&self, to: ZoneId) -> u64 {
        self.outbound_ms.get(&to).copied().unwrap_or(0)
    }

    pub(crate) fn inbound_ms(&self, from: ZoneId) -> u64 {
        self.inbound_ms.get(&from).copied().unwrap_or(0)
    }

    /// Returns the longest delay in either direction, for timers that are not specific to a zone.
    pub(crate) fn longest_ms(&self) -> u64 {
        self.outbound_ms
            .values()
            .chain(self.inbound_ms.values())
            .copied()
            .max()
            .unwrap_or(0)
    }
}
