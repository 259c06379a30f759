//! The clocks of this node: the monotonic clock, the wall clock that the nodes agree on (the
//! cluster clock), and the clock that timestamps new op ids.
//!
//! The logic is in `meridian_core::time::cluster_clock` and `op_id_clock`. This module supplies it
//! with readings of the system clocks, and publishes the results so that many threads can read them
//! without blocking. See `docs/internals/clocks.md`.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use az::SaturatingAs;
use meridian_core::Now;
use meridian_core::ids::NodeId;
use meridian_core::time::clock_sample::ClockReport;
use meridian_core::time::cluster_clock::{
    AgreedClock, CLOCK_SKEW_MS_MAX, ClockBounds, ClusterClock,
};
use meridian_core::time::op_id_clock::OpIdClock;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

/// A thread-safe source of monotonic time, of the wall-clock time that the nodes agree on, and of
/// timestamps for op ids.
#[derive(Debug)]
pub struct Clock {
    start: Duration,
    cluster: Mutex<ClusterClock>,
    /// The offset from the monotonic clock to the cluster clock (the wall clock that the nodes
    /// agree on).
    offset_ms: AtomicI64,
    is_certain: watch::Sender<bool>,
    /// The offset from the monotonic clock to the largest timestamp observed in an op id. New op
    /// ids continue from that timestamp.
    op_id_offset_ms: AtomicU64,
    /// Signals that the clock that timestamps new op ids has jumped, so that clients can be sent
    /// the new time.
    jumped: watch::Sender<()>,
}

/// The two clock readings that are needed to process a client request: one to compute expiry times,
/// and one to create and validate op ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestTimes {
    /// The wall-clock time that the nodes agree on, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The timestamp for an op id that is created now. It can be ahead of `wall_ms`.
    pub(crate) stamp_ms: u64,
}

/// Uses one wall-clock reading as both the current time and the timestamp for new op ids. The two
/// are equal as long as no op id has had a timestamp ahead of the wall clock.
impl From<u64> for RequestTimes {
    fn from(wall_ms: u64) -> Self {
        Self {
            wall_ms,
            stamp_ms: wall_ms,
        }
    }
}

/// The clock readings that nodes send to each other in order to agree on the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerClockReport {
    pub(crate) cluster: ClockReport,
    /// The largest timestamp that the sender has observed in an op id, plus the time elapsed since.
    pub(crate) stamp_ms: u64,
}

impl Clock {
    /// Creates the clock of `node` in a cluster of `nodes` nodes. Its monotonic time starts at
    /// zero, and its wall-clock time follows the system clock until clock reports from peers
    /// arrive.
    pub(crate) fn start(node: NodeId, nodes: usize) -> Self {
        let clock = Self {
            start: time_since_boot(),
            cluster: Mutex::new(ClusterClock::new(node, nodes)),
            offset_ms: AtomicI64::new(0),
            is_certain: watch::Sender::new(false),
            op_id_offset_ms: AtomicU64::new(0),
            jumped: watch::Sender::new(()),
        };
        clock.recompute();
        clock
    }

    /// Updates the set of nodes that belong to the cluster.
    pub(crate) fn set_members(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let mut cluster = self.cluster.lock();
        cluster.set_nodes(nodes);
    }

    /// Returns the current monotonic time, and the wall-clock time that the nodes agree on.
    pub(crate) fn now(&self) -> Now {
        let mono_ns = self.mono_ns();
        Now {
            mono_ns,
            wall_ms: AgreedClock::wall_ms_at(self.offset_ms.load(Ordering::Relaxed), mono_ns),
        }
    }

    /// Returns the wall-clock time that the nodes agree on, in microseconds since the Unix epoch.
    pub fn wall_us(&self) -> u64 {
        let now = self.now();
        now.wall_ms * 1000 + now.mono_ns / 1000 % 1000
    }

    pub(crate) fn uptime_ms(&self) -> u64 {
        self.mono_ns() / meridian_core::time::MS
    }

    /// Returns the nanoseconds of monotonic time since this clock was started.
    pub(crate) fn mono_ns(&self) -> u64 {
        time_since_boot()
            .saturating_sub(self.start)
            .as_nanos()
            .saturating_as::<u64>()
    }

    /// Returns whether a majority of the nodes agree on the wall clock.
    pub(crate) fn is_certain(&self) -> bool {
        *self.is_certain.borrow()
    }

    /// Returns the times on which this node can rely, or `None` if a majority of the nodes agree on the
    /// wall clock.
    pub(crate) fn bounds(&self) -> Option<ClockBounds> {
        if self.is_certain() {
            return None;
        }

        // The agreement may have arrived without having been published yet.
        let bounds = self.cluster.lock().bounds(read_system_clocks().mono_ns);
        Some(bounds.unwrap_or_default())
    }

    /// Returns the time to store for the next start, if one is known.
    pub(crate) fn time_to_store_ms(&self) -> Option<u64> {
        self.cluster
            .lock()
            .time_to_store_ms(read_system_clocks().mono_ns)
    }

    /// Continues from the time that an earlier process has stored.
    pub(crate) fn resume_from(&self, stored_ms: u64) {
        self.cluster
            .lock()
            .resume_from(read_system_clocks().mono_ns, stored_ms);
        self.recompute();
    }

    /// Waits until a majority of the nodes agree on the wall clock, or until `timeout` has passed.
    pub async fn wait_until_certain(&self, timeout: Duration) {
        let mut certain = self.is_certain.subscribe();
        // The node starts even after a timeout, because it may be partitioned from the other nodes.
        drop(tokio::time::timeout(timeout, certain.wait_for(|certain| *certain)).await);
    }

    pub fn times(&self) -> RequestTimes {
        let now = self.now();
        RequestTimes {
            wall_ms: now.wall_ms,
            stamp_ms: self.op_id_clock().issue_ms(now),
        }
    }

    /// Returns the timestamp for an op id that is created now.
    pub fn stamp_ms(&self) -> u64 {
        self.times().stamp_ms
    }

    fn op_id_clock(&self) -> OpIdClock {
        OpIdClock {
            offset_ms: self.op_id_offset_ms.load(Ordering::Relaxed),
        }
    }

    /// Records the timestamp of an op id that this node applied or another node observed, so that
    /// new op ids get larger timestamps.
    pub(crate) fn observe_stamp(&self, stamp_ms: u64) {
        let (now, before) = (self.now(), self.op_id_clock());
        let Some(after) = before.advanced_to(now, stamp_ms) else {
            return;
        };
        self.op_id_offset_ms
            .fetch_max(after.offset_ms, Ordering::Relaxed);
        if after.has_jumped(now, before) {
            self.jumped.send_replace(());
        }
    }

    /// Subscribes to jumps of the clock that timestamps op ids. A request stream that has sent its
    /// client the time of that clock uses this to send an update.
    pub(crate) fn watch_jumps(&self) -> watch::Receiver<()> {
        self.jumped.subscribe()
    }

    /// Returns the clock report that this node sends to its peers.
    pub(crate) fn report(&self) -> PeerClockReport {
        PeerClockReport {
            cluster: self.cluster.lock().report(read_system_clocks()),
            stamp_ms: self.op_id_clock().seen_ms(self.now()),
        }
    }

    /// Processes a clock report from another node.
    pub(crate) fn receive_report(&self, from: NodeId, report: PeerClockReport) {
        self.observe_stamp(report.stamp_ms);
        let is_first_report =
            self.cluster
                .lock()
                .record_report(read_system_clocks().mono_ns, from, report.cluster);
        if is_first_report {
            self.recompute();
        }
    }

    /// Recomputes the wall-clock time that the nodes agree on, from the system clock and the peers'
    /// clock reports. This runs several times per second, and when the first report of a node
    /// arrives.
    pub(crate) fn recompute(&self) {
        let before = self.stamp_ms();
        let mut cluster = self.cluster.lock();
        let system = read_system_clocks();
        let agreed = cluster.update(system);
        let [since_boot_ms, since_start_ms] =
            [system.mono_ns, self.mono_ns()].map(|ns| (ns / 1_000_000).cast_signed());
        let offset_ms = agreed.offset_ms + since_boot_ms - since_start_ms;
        // Store the offset first, so that a thread that observes `is_certain` also reads the agreed
        // time.
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
        self.is_certain.send_if_modified(|current| {
            std::mem::replace(current, agreed.is_certain) != agreed.is_certain
        });
        drop(cluster);
        if self.stamp_ms().abs_diff(before) > CLOCK_SKEW_MS_MAX {
            self.jumped.send_replace(());
        }
    }

    /// Returns, for each node whose clock is known, by how many milliseconds that clock is ahead of
    /// the time that the nodes agree on.
    pub(crate) fn ahead_ms(&self) -> Vec<(NodeId, i64)> {
        self.cluster.lock().ahead_ms().collect()
    }

    /// Returns the nodes whose clock skew is large enough to report to operators, each with the
    /// milliseconds by which its clock is ahead.
    pub(crate) fn skewed_nodes(&self) -> Vec<(NodeId, i64)> {
        let mut skewed = self.ahead_ms();
        skewed.retain(|(_, ahead_ms)| ahead_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX);
        skewed
    }
}

/// Reads the system's wall clock, in milliseconds since the Unix epoch (0 if it is set earlier than
/// that), and the time since boot.
///
/// Unlike the monotonic clock, the time since boot advances while the machine is suspended, so
/// resuming does not look like a clock jump.
fn read_system_clocks() -> Now {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let wall_ms = since_epoch.map_or(0, |since_epoch| since_epoch.as_millis());
    let uptime = time_since_boot();
    Now {
        mono_ns: uptime.as_nanos().saturating_as::<u64>(),
        wall_ms: wall_ms.saturating_as::<u64>(),
    }
}

/// Reads a monotonic clock that keeps running while the machine is suspended, so that leases expire.
fn time_since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Returns a clock report as a node of the previous release sends it: with the reading of its
    /// own wall clock, but without the time that the nodes agree on.
    fn legacy_report(wall_ms: u64, stamp_ms: u64) -> PeerClockReport {
        let cluster = ClockReport {
            wall_ms,
            ..ClockReport::default()
        };
        PeerClockReport { cluster, stamp_ms }
    }

    #[test]
    fn peer_timestamp_advances_the_op_id_clock_and_signals_a_jump() {
        let clock = Clock::start(NodeId(1), 3);
        let mut jumps = clock.watch_jumps();
        jumps.mark_unchanged();
        let wall_ms = read_system_clocks().wall_ms;
        let stamp_ms = wall_ms + DAY_MS;
        clock.receive_report(NodeId(2), legacy_report(wall_ms, stamp_ms));
        assert!(clock.stamp_ms() >= stamp_ms);
        assert!(clock.now().wall_ms < stamp_ms);
        assert!(clock.report().stamp_ms >= stamp_ms);
        assert!(jumps.has_changed().unwrap());
    }

    #[test]
    fn first_report_of_a_node_takes_effect_immediately() {
        let clock = Clock::start(NodeId(1), 3);
        let wall_ms = read_system_clocks().wall_ms;
        clock.receive_report(NodeId(2), legacy_report(wall_ms, 0));
        assert!(!clock.is_certain());
        clock.receive_report(NodeId(3), legacy_report(wall_ms + DAY_MS, 0));
        assert!(clock.is_certain());
        let skewed = clock.skewed_nodes();
        assert!(
            matches!(skewed[..], [(NodeId(3), ahead_ms)] if ahead_ms > 80_000_000),
            "{skewed:?}"
        );
    }

    #[test]
    fn starting_node_adopts_the_agreed_time_that_a_peer_reports() {
        let clock = Clock::start(NodeId(1), 3);
        let mut report = legacy_report(read_system_clocks().wall_ms + DAY_MS, 0);
        report.cluster.agreed_ms = read_system_clocks().wall_ms + 2 * DAY_MS;
        clock.receive_report(NodeId(2), report);
        assert!(clock.is_certain());
        let ahead_ms = clock.now().wall_ms - read_system_clocks().wall_ms;
        assert!((2 * DAY_MS).abs_diff(ahead_ms) < DAY_MS, "{ahead_ms}");
        assert!(clock.report().cluster.agreed_ms > report.cluster.wall_ms);
    }
}
