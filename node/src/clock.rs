//! The clocks of this node: the monotonic clock, the wall clock that the nodes agree on (the
//! cluster clock), and the clock that timestamps new op ids.
//!
//! The logic is in `meridian_core::time::cluster_clock` and `op_id_clock`. This module supplies it
//! with readings of the system clocks, and publishes the results so that many threads can read them
//! without blocking. See `docs/internals/leases.md`.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use meridian_core::Now;
use meridian_core::ids::NodeId;
use meridian_core::time::clocks::{APART_MS, Agreed, Clocks};
use meridian_core::time::reading::Telling;
use meridian_core::time::stamps::Stamps;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

/// A thread-safe source of monotonic time, cluster time and op id timestamps.
#[derive(Debug)]
pub(crate) struct Clock {
    start: Instant,
    clocks: Mutex<Clocks>,
    /// The offset from the monotonic clock to the cluster clock.
    offset_ms: AtomicI64,
    is_certain: watch::Sender<bool>,
    /// The offset from the monotonic clock to the largest op id timestamp observed.
    stamps_offset_ms: AtomicU64,
    /// Signals that the timestamps for new op ids have jumped.
    jumped: watch::Sender<()>,
}

/// The current times against which a request is validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Times {
    /// The cluster clock, in milliseconds since the Unix epoch.
    pub(crate) wall_ms: u64,
    /// The timestamp for an op id that is created now.
    pub(crate) stamp_ms: u64,
}

/// Uses the wall clock for both times, as is the case when no op id has had a timestamp ahead of
/// the wall clock.
impl From<u64> for Times {
    fn from(wall_ms: u64) -> Self {
        Self {
            wall_ms,
            stamp_ms: wall_ms,
        }
    }
}

/// The clock state that nodes send to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Said {
    pub(crate) clocks: Telling,
    /// The largest op id timestamp that the sender has observed, plus the time elapsed since.
    pub(crate) stamp_ms: u64,
}

impl Clock {
    /// Starts the monotonic clock at zero, for a cluster with `nodes` nodes. The cluster clock
    /// follows the system clock until reports from peers arrive.
    pub(crate) fn start(node: NodeId, nodes: usize) -> Self {
        let clock = Self {
            start: Instant::now(),
            clocks: Mutex::new(Clocks::new(node, nodes)),
            offset_ms: AtomicI64::new(0),
            is_certain: watch::Sender::new(false),
            stamps_offset_ms: AtomicU64::new(0),
            jumped: watch::Sender::new(()),
        };
        clock.look();
        clock
    }

    /// Updates the set of nodes that belong to the cluster.
    pub(crate) fn follow(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let mut clocks = self.clocks.lock().unwrap_or_else(PoisonError::into_inner);
        clocks.follow(nodes);
    }

    /// Returns the current monotonic time and cluster time.
    pub(crate) fn now(&self) -> Now {
        let mono_ns = self.mono_ns();
        Now {
            mono_ns,
            wall_ms: Agreed::reads_ms(self.offset_ms.load(Ordering::Relaxed), mono_ns),
        }
    }

    /// Returns the cluster time in microseconds since the Unix epoch.
    pub(crate) fn wall_us(&self) -> u64 {
        let now = self.now();
        now.wall_ms * 1000 + now.mono_ns / 1000 % 1000
    }

    /// Returns the nanoseconds of monotonic time since this clock was started.
    pub(crate) fn mono_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns whether a majority of the nodes agree on the wall clock.
    pub(crate) fn is_certain(&self) -> bool {
        *self.is_certain.borrow()
    }

    /// Waits until a majority of the nodes agree on the wall clock, or until `timeout` has passed.
    pub(crate) async fn wait_until_certain(&self, timeout: Duration) {
        let mut certain = self.is_certain.subscribe();
        // The node starts even after a timeout, because it may be partitioned from the other nodes.
        drop(tokio::time::timeout(timeout, certain.wait_for(|certain| *certain)).await);
    }

    pub(crate) fn times(&self) -> Times {
        let now = self.now();
        Times {
            wall_ms: now.wall_ms,
            stamp_ms: self.stamps().issue_ms(now),
        }
    }

    /// Returns the timestamp for an op id that is created now.
    pub(crate) fn stamp_ms(&self) -> u64 {
        self.times().stamp_ms
    }

    fn stamps(&self) -> Stamps {
        Stamps {
            offset_ms: self.stamps_offset_ms.load(Ordering::Relaxed),
        }
    }

    /// Records an op id timestamp that this node applied or another node observed, so that new
    /// timestamps are larger.
    pub(crate) fn saw_stamp(&self, stamp_ms: u64) {
        let (now, before) = (self.now(), self.stamps());
        let Some(after) = before.after(now, stamp_ms) else {
            return;
        };
        self.stamps_offset_ms
            .fetch_max(after.offset_ms, Ordering::Relaxed);
        if after.jumps(now, before) {
            self.jumped.send_replace(());
        }
    }

    /// Subscribes to jumps of the op id timestamp. Streams that have sent a timestamp to a client
    /// use this to send an update.
    pub(crate) fn watch_jumps(&self) -> watch::Receiver<()> {
        self.jumped.subscribe()
    }

    /// Returns the clock report that this node sends to its peers.
    pub(crate) fn say(&self) -> Said {
        Said {
            clocks: self.clocks().tell(machine()),
            stamp_ms: self.stamps().seen_ms(self.now()),
        }
    }

    /// Processes a clock report from another node.
    pub(crate) fn hear(&self, from: NodeId, said: Said) {
        self.saw_stamp(said.stamp_ms);
        let is_news = self.clocks().hear(machine().mono_ns, from, said.clocks);
        if is_news {
            self.look();
        }
    }

    /// Recomputes the cluster clock. This runs several times per second, and when the first report
    /// of a node arrives.
    pub(crate) fn look(&self) {
        let before = self.stamp_ms();
        let mut clocks = self.clocks();
        let own = machine();
        let agreed = clocks.agree(own);
        let [since_boot_ms, since_start_ms] =
            [own.mono_ns, self.mono_ns()].map(|ns| (ns / 1_000_000).cast_signed());
        let offset_ms = agreed.offset_ms + since_boot_ms - since_start_ms;
        // Store the offset first, so that a thread that observes `is_certain` also reads the agreed
        // time.
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
        self.is_certain
            .send_if_modified(|is| std::mem::replace(is, agreed.is_certain) != agreed.is_certain);
        drop(clocks);
        if self.stamp_ms().abs_diff(before) > APART_MS {
            self.jumped.send_replace(());
        }
    }

    /// Returns, for each node whose clock is known, by how many milliseconds that clock is ahead of
    /// the cluster clock.
    pub(crate) fn ahead_ms(&self) -> Vec<(NodeId, i64)> {
        self.clocks().ahead_ms().collect()
    }

    /// Like `ahead_ms`, but returns only the nodes whose skew is large enough to report to
    /// operators.
    pub(crate) fn apart(&self) -> Vec<(NodeId, i64)> {
        let mut all = self.ahead_ms();
        all.retain(|(_, ahead_ms)| ahead_ms.unsigned_abs() > APART_MS);
        all
    }

    fn clocks(&self) -> MutexGuard<'_, Clocks> {
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the system's wall clock, in milliseconds since the Unix epoch (0 if it is set earlier than
/// that), and the time since boot.
///
/// Unlike the monotonic clock, the time since boot advances while the machine is suspended, so
/// resuming does not look like a clock jump.
fn machine() -> Now {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let wall_ms = since.map_or(0, |since| since.as_millis());
    let on = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default();
    Now {
        mono_ns: u64::try_from(on.as_nanos()).unwrap_or(u64::MAX),
        wall_ms: u64::try_from(wall_ms).unwrap_or(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    /// Returns a report as a node of the previous release sends it, with the reading of its wall
    /// clock and no agreed time.
    fn says(wall_ms: u64, stamp_ms: u64) -> Said {
        let clocks = Telling {
            wall_ms,
            ..Telling::default()
        };
        Said { clocks, stamp_ms }
    }

    #[test]
    fn a_stamp_that_others_have_seen_is_passed_and_clients_are_told() {
        let clock = Clock::start(NodeId(1), 3);
        let mut jumps = clock.watch_jumps();
        jumps.mark_unchanged();
        let wall_ms = machine().wall_ms;
        let stamp_ms = wall_ms + DAY_MS;
        clock.hear(NodeId(2), says(wall_ms, stamp_ms));
        assert!(clock.stamp_ms() >= stamp_ms);
        assert!(clock.now().wall_ms < stamp_ms);
        assert!(clock.say().stamp_ms >= stamp_ms);
        assert!(jumps.has_changed().unwrap());
    }

    #[test]
    fn a_node_that_was_heard_for_the_first_time_counts_at_once() {
        let clock = Clock::start(NodeId(1), 3);
        assert!(!clock.is_certain());
        let wall_ms = machine().wall_ms;
        clock.hear(NodeId(2), says(wall_ms, 0));
        assert!(clock.is_certain());
        clock.hear(NodeId(3), says(wall_ms + DAY_MS, 0));
        let apart = clock.apart();
        assert!(
            matches!(apart[..], [(NodeId(3), ahead_ms)] if ahead_ms > 80_000_000),
            "{apart:?}"
        );
    }

    #[test]
    fn a_node_that_starts_goes_by_the_clock_that_another_one_knows_to_be_agreed_on() {
        let clock = Clock::start(NodeId(1), 3);
        let mut said = says(machine().wall_ms + DAY_MS, 0);
        said.clocks.agreed_ms = machine().wall_ms + 2 * DAY_MS;
        clock.hear(NodeId(2), said);
        assert!(clock.is_certain());
        let ahead_ms = clock.now().wall_ms - machine().wall_ms;
        assert!((2 * DAY_MS).abs_diff(ahead_ms) < DAY_MS, "{ahead_ms}");
        assert!(clock.say().clocks.agreed_ms > said.clocks.wall_ms);
    }
}
