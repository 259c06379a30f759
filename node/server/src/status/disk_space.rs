//! Whether the disk has space, as `monitors::disk_space` and the core threads report it.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use meridian_core::api::node_condition::NodeCondition;
use parking_lot::Mutex;

/// How full the disk is.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    /// Whether the disk has enough space, is nearly full or is full, according to the last check of
    /// free space.
    measured: Mutex<NodeCondition>,
    /// The free disk space below which planned copies to this node pause, or stay paused.
    kept_free_bytes: AtomicU64,
    /// The number of core threads that are waiting for free disk space.
    stalled_cores: AtomicUsize,
}

impl DiskSpace {
    pub(crate) fn set_condition(&self, condition: NodeCondition) {
        *self.measured.lock() = condition;
    }

    pub(crate) fn set_kept_free_bytes(&self, bytes: u64) {
        self.kept_free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the free disk space that planned copies must leave, or 0 before the first measurement.
    pub(crate) fn kept_free_bytes(&self) -> u64 {
        self.kept_free_bytes.load(Ordering::Relaxed)
    }

    /// Records that a core thread started (`true`) or stopped waiting for free disk space.
    pub(crate) fn record_stall(&self, started: bool) {
        if started {
            self.stalled_cores.fetch_add(1, Ordering::AcqRel);
        } else {
            self.stalled_cores.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Returns how full the disk is. The disk counts as full while any core thread is waiting for
    /// space.
    pub(crate) fn condition(&self) -> NodeCondition {
        if self.stalled_cores.load(Ordering::Acquire) > 0 {
            return NodeCondition::DiskFull;
        }
        *self.measured.lock()
    }
}
