//! Paces this node's traffic to other zones, for bandwidth caps and for injected bandwidth limits.
//!
//! A cap applies to a whole zone. The nodes that it currently limits report that to each other once a
//! second, and each takes an equal share. The zone can exceed the cap until the reports arrive.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_causal::ZoneId;
use meridian_core::ids::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Unused time that a sender may make up for. It covers the resolution of the timer.
const BURST: Duration = Duration::from_millis(5);

/// Time for which a node counts as limited by a cap. It exceeds the interval between reports.
const LIMITED_FOR: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
struct ZonePacing {
    cap_free_at: Option<Instant>,
    fault_free_at: Option<Instant>,
    /// The time until which this node counts as limited by the cap.
    limited_until: Option<Instant>,
    /// The same for the other nodes of this zone.
    peers_limited_until: BTreeMap<NodeId, Instant>,
}

/// The pacing state for each destination zone, which all connections to that zone share.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    zones: Mutex<BTreeMap<ZoneId, ZonePacing>>,
}

impl Pacer {
    /// Waits until this node's share of the cap allows it to send `bytes` to `zone`.
    pub(super) async fn await_cap(&self, zone: ZoneId, bytes: usize, bits_per_s: u64) {
        let due = {
            let (mut zones, now) = (self.zones.lock(), Instant::now());
            let pacing = zones.entry(zone).or_default();
            pacing.peers_limited_until.retain(|_, until| now < *until);
            let senders = pacing.peers_limited_until.len() + 1;
            let due = reserve(&mut pacing.cap_free_at, bytes * senders, bits_per_s);
            if due > now {
                pacing.limited_until = Some(due + LIMITED_FOR);
            }
            due
        };
        wait_until(due).await;
    }

    /// Waits until `bytes` have passed an injected limit, behind all that were queued before.
    pub(super) async fn await_fault(&self, zone: ZoneId, bytes: usize, bits_per_s: u64) {
        let due = reserve(
            &mut self.zones.lock().entry(zone).or_default().fault_free_at,
            bytes,
            bits_per_s,
        );
        wait_until(due).await;
    }

    /// Returns the ids of the zones whose caps currently limit this node.
    pub(super) fn capped_zones(&self) -> Vec<u32> {
        let (zones, now) = (self.zones.lock(), Some(Instant::now()));
        zones
            .iter()
            .filter(|(_, pacing)| now < pacing.limited_until)
            .map(|(zone, _)| u32::from(zone.0))
            .collect()
    }

    /// Records the `capped_zones` of another node of this zone.
    pub(super) fn record_peer(&self, peer: NodeId, capped_zones: &[u32]) {
        for zone in capped_zones
            .iter()
            .filter_map(|zone| u16::try_from(*zone).ok())
        {
            self.zones
                .lock()
                .entry(ZoneId(zone))
                .or_default()
                .peers_limited_until
                .insert(peer, Instant::now() + LIMITED_FOR);
        }
    }
}

/// Reserves the time that `bytes` take, and returns its end.
fn reserve(free_at: &mut Option<Instant>, bytes: usize, bits_per_s: u64) -> Instant {
    let now = Instant::now();
    let start = (*free_at).max(now.checked_sub(BURST)).unwrap_or(now);
    *free_at.insert(start + Duration::from_secs_f64(bytes as f64 * 8.0 / bits_per_s.max(1) as f64))
}

async fn wait_until(due: Instant) {
    if due > Instant::now() {
        sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZONE: ZoneId = ZoneId(2);

    /// Returns the tenths of a second of virtual time that 500 kbit take under a cap of 1 Mbit/s.
    async fn send(pacer: &Pacer) -> u128 {
        let started = Instant::now();
        for _ in 0..10 {
            pacer.await_cap(ZONE, 6_250, 1_000_000).await;
        }
        (started.elapsed().as_millis() + 50) / 100
    }

    #[tokio::test(start_paused = true)]
    async fn cap_is_shared_with_the_peers_that_it_currently_limits() {
        let pacer = Pacer::default();
        assert_eq!((send(&pacer).await, pacer.capped_zones()), (5, vec![2]));
        pacer.record_peer(NodeId(7), &[2]);
        assert_eq!(send(&pacer).await, 10);
        tokio::time::advance(2 * LIMITED_FOR).await;
        assert!(pacer.capped_zones().is_empty());
        assert_eq!(send(&pacer).await, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn reports_about_other_or_invalid_zones_do_not_reduce_the_share() {
        let pacer = Pacer::default();
        pacer.record_peer(NodeId(7), &[3, (1 << 16) + 2]);
        assert_eq!(send(&pacer).await, 5);
    }
}
