//! The clocks of this node: the monotonic one, the wall clock that the nodes agree on, and the stamps of new op ids.
//!
//! What is agreed is worked out in `meridian_core::time::clocks` and `stamps`; this lends them the machine's clocks, and lets many threads
//! read what they say without waiting. Read `docs/internals/leases.md`.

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

/// See the module.
#[derive(Debug)]
pub(crate) struct Clock {
    start: Instant,
    clocks: Mutex<Clocks>,
    /// Of the agreed clock.
    offset_ms: AtomicI64,
    is_certain: watch::Sender<bool>,
    /// Of the largest stamp seen.
    stamps_offset_ms: AtomicU64,
    /// Stamps are suddenly others.
    jumped: watch::Sender<()>,
}

/// What a request is judged by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Times {
    /// The agreed wall clock, in milliseconds since 1970.
    pub(crate) wall_ms: u64,
    /// The stamp of an op id that is drawn now.
    pub(crate) stamp_ms: u64,
}

/// Where no op id was ever stamped beyond the wall clock.
impl From<u64> for Times {
    fn from(wall_ms: u64) -> Self {
        Self {
            wall_ms,
            stamp_ms: wall_ms,
        }
    }
}

/// What nodes tell one another of their clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Said {
    pub(crate) clocks: Telling,
    /// The largest stamp seen, and the time since.
    pub(crate) stamp_ms: u64,
}

impl Clock {
    /// Starts at zero, in a cluster of so many nodes, and goes by the machine's wall clock until others are heard.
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

    /// The cluster has these nodes.
    pub(crate) fn follow(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let mut clocks = self.clocks.lock().unwrap_or_else(PoisonError::into_inner);
        clocks.follow(nodes);
    }

    /// Both readings.
    pub(crate) fn now(&self) -> Now {
        let mono_ns = self.mono_ns();
        Now {
            mono_ns,
            wall_ms: Agreed::reads_ms(self.offset_ms.load(Ordering::Relaxed), mono_ns),
        }
    }

    /// The agreed wall clock, in microseconds since 1970.
    pub(crate) fn wall_us(&self) -> u64 {
        let now = self.now();
        now.wall_ms * 1000 + now.mono_ns / 1000 % 1000
    }

    /// The monotonic reading.
    pub(crate) fn mono_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Whether most nodes agree on the wall clock.
    pub(crate) fn is_certain(&self) -> bool {
        *self.is_certain.borrow()
    }

    /// Waits until they do, but not for longer than this.
    pub(crate) async fn wait_until_certain(&self, timeout: Duration) {
        let mut certain = self.is_certain.subscribe();
        // Too late or not, the node starts: it may be cut off from the others.
        drop(tokio::time::timeout(timeout, certain.wait_for(|certain| *certain)).await);
    }

    pub(crate) fn times(&self) -> Times {
        let now = self.now();
        Times {
            wall_ms: now.wall_ms,
            stamp_ms: self.stamps().issue_ms(now),
        }
    }

    /// The stamp of an op id that is drawn now.
    pub(crate) fn stamp_ms(&self) -> u64 {
        self.times().stamp_ms
    }

    fn stamps(&self) -> Stamps {
        Stamps {
            offset_ms: self.stamps_offset_ms.load(Ordering::Relaxed),
        }
    }

    /// A stamp was applied here, or seen by another node: new ones are larger.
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

    /// For whoever has told a client a stamp.
    pub(crate) fn watch_jumps(&self) -> watch::Receiver<()> {
        self.jumped.subscribe()
    }

    /// What this node tells others.
    pub(crate) fn say(&self) -> Said {
        Said {
            clocks: self.clocks().tell(machine()),
            stamp_ms: self.stamps().seen_ms(self.now()),
        }
    }

    /// Another node has told this.
    pub(crate) fn hear(&self, from: NodeId, said: Said) {
        self.saw_stamp(said.stamp_ms);
        let is_news = self.clocks().hear(machine().mono_ns, from, said.clocks);
        if is_news {
            self.look();
        }
    }

    /// Agrees anew: some times a second, and when a node is heard for the first time.
    pub(crate) fn look(&self) {
        let before = self.stamp_ms();
        let mut clocks = self.clocks();
        let own = machine();
        let agreed = clocks.agree(own);
        let [since_boot_ms, since_start_ms] =
            [own.mono_ns, self.mono_ns()].map(|ns| (ns / 1_000_000).cast_signed());
        let offset_ms = agreed.offset_ms + since_boot_ms - since_start_ms;
        // Before it is certain: whoever finds it so goes by what was agreed on.
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
        self.is_certain
            .send_if_modified(|is| std::mem::replace(is, agreed.is_certain) != agreed.is_certain);
        drop(clocks);
        if self.stamp_ms().abs_diff(before) > APART_MS {
            self.jumped.send_replace(());
        }
    }

    /// By how many milliseconds the clock of each node that is known is ahead of the agreed one.
    pub(crate) fn ahead_ms(&self) -> Vec<(NodeId, i64)> {
        self.clocks().ahead_ms().collect()
    }

    /// The same of those that are to be told to operators.
    pub(crate) fn apart(&self) -> Vec<(NodeId, i64)> {
        let mut all = self.ahead_ms();
        all.retain(|(_, ahead_ms)| ahead_ms.unsigned_abs() > APART_MS);
        all
    }

    fn clocks(&self) -> MutexGuard<'_, Clocks> {
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The machine's wall clock, in milliseconds since 1970 (0 on a machine that believes to be before it), and the time since it was
/// switched on. That counts while it sleeps, which the monotonic clock does not: waking up is no jump.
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

    /// What a node of the release before says: what its wall clock reads.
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
