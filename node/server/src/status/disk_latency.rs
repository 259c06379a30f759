//! Tracks the fsync latency of this node and of its peers.
//!
//! Memory bound: one report for each node that has sent a heartbeat recently.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_core::api::disk_speed::DiskSpeed;
use meridian_core::ids::NodeId;
use parking_lot::Mutex;

/// Age after which a peer's report is dropped, because that peer cannot lead instead of this node.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// The fsync times of this node and its peers.
#[derive(Debug, Default)]
pub(crate) struct DiskLatency {
    state: Mutex<Measurements>,
    /// Every batch to a peer reads this, so it takes no lock.
    is_slow: AtomicBool,
    is_stalled: AtomicBool,
}

#[derive(Debug, Default)]
struct Measurements {
    own: DiskSpeed,
    peers: BTreeMap<NodeId, PeerReport>,
}

#[derive(Debug)]
struct PeerReport {
    sync_us: u64,
    is_in_own_zone: bool,
    received_at: Instant,
}

impl DiskLatency {
    /// Records the fsync time in a peer's heartbeat.
    pub(crate) fn record_peer(&self, node: NodeId, sync_us: u64, is_in_own_zone: bool) {
        let report = PeerReport {
            sync_us,
            is_in_own_zone,
            received_at: Instant::now(),
        };
        self.state.lock().peers.insert(node, report);
    }

    /// Records one of this node's fsyncs. Returns whether [`Self::is_slow`] has changed.
    pub(crate) fn record_own(&self, duration: Duration) -> bool {
        let mut state = self.state.lock();
        state
            .peers
            .retain(|_, report| report.received_at.elapsed() < REPORT_AGE_MAX);

        let has_neighbors = state.peers.values().any(|report| report.is_in_own_zone);
        let peers = state
            .peers
            .values()
            .filter(|report| report.is_in_own_zone == has_neighbors);
        let peers_us = peers.map(|report| report.sync_us).collect();
        state
            .own
            .record(duration.as_micros().saturating_as(), peers_us);

        let is_slow = state.own.is_slow();
        self.is_slow.swap(is_slow, Ordering::Relaxed) != is_slow
    }

    /// Returns the typical duration of this node's fsyncs, once it is known.
    pub(crate) fn sync_us(&self) -> Option<u64> {
        self.state.lock().own.sync_us()
    }

    /// Returns whether this node's disk is much slower than those of its peers.
    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    /// Returns whether the disk is slow, and other nodes of the zone can serve this node's clients.
    pub(crate) fn has_faster_neighbors(&self) -> bool {
        self.is_slow()
            && self
                .state
                .lock()
                .peers
                .values()
                .any(|peer| peer.is_in_own_zone)
    }

    /// Returns the typical duration of this node's fsyncs while its disk is slow.
    pub(crate) fn slow_sync_us(&self) -> Option<u64> {
        self.sync_us().filter(|_| self.is_slow())
    }

    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Returns whether an fsync has been running for several seconds.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a disk of 250 ms is slow among peers that each have a time and a zone.
    fn is_slow_among(peers: &[(u64, bool)]) -> bool {
        let latency = DiskLatency::default();
        for (id, (ms, is_in_own_zone)) in (1..).zip(peers) {
            latency.record_peer(NodeId(id), ms * 1_000, *is_in_own_zone);
        }
        (0..10).any(|_| latency.record_own(Duration::from_millis(250)))
    }

    #[test]
    fn other_zones_are_the_reference_only_for_a_node_without_neighbors() {
        assert!(is_slow_among(&[(2, false), (2, false)]));
        assert!(!is_slow_among(&[
            (2, false),
            (2, false),
            (2, false),
            (200, true)
        ]));
        assert!(!is_slow_among(&[]));
    }
}
