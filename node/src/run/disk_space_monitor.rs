//! Monitors free disk space, and restricts writes in stages before the disk fills up.
//!
//! ```text
//! free space below         behavior
//! 2 * reserve + in flight  no puts, other nodes lead; deletes, replication and repairs continue
//! reserve + in flight      no writes of any kind; reads continue
//! reserve                  the storage engine rejects writes, and the cores wait
//! ```
//!
//! "Reserve" is the storage engine's reserve, and "in flight" is `IN_FLIGHT_BYTES`. Each of the
//! first two stages ends when the free space is a quarter above its threshold.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::node_condition::NodeCondition;
use meridian_storage::RocksOptions;
use tokio::time::{MissedTickBehavior, interval};

use crate::core_client::CoreClient;
use crate::links::log_limiter::LogLimiter;
use crate::task::AbortOnDrop;

/// The interval between measurements of the free disk space. At 100 MB/s, 50 MB are written between
/// two measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Limits the disk space that the storage engine keeps free (its reserve) on a small file system:
/// the reserve is at most the total size divided by this number.
const RESERVE_DIVISOR: u64 = 8;

/// The disk space set aside for writes that were already under way when the full disk was detected.
/// The engine requires eight times the size of a batch, and a batch can hold the writes of up to
/// four turns (iterations of a core's event loop).
const IN_FLIGHT_BYTES: u64 = 32 << 20;

/// The free and the total space of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
struct DiskSpace {
    free: u64,
    total: u64,
}

/// Starts the task that monitors free disk space. It runs until the returned handle is dropped.
pub(super) fn spawn(store: &Path, options: &RocksOptions, calls: &Arc<CoreClient>) -> AbortOnDrop {
    let (path, reserve, calls) = (store.to_owned(), options.reserve_bytes, Arc::clone(calls));
    AbortOnDrop(tokio::spawn(poll(path, reserve, calls)))
}

async fn poll(path: PathBuf, reserve: u64, calls: Arc<CoreClient>) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut previous = NodeCondition::Healthy;
    let failures = LogLimiter::default();
    loop {
        ticks.tick().await;
        // If the measurement fails, the condition stays unchanged. The engine still enforces its
        // own reserve.
        let space = match measure_space(&path) {
            Ok(space) => space,
            Err(error) => {
                if failures.allow().is_some() {
                    tracing::warn!(%error, "cannot measure the free disk space");
                }
                continue;
            }
        };
        calls.shared.metrics.set_disk_space(space.free, space.total);
        let current = classify_space(space, reserve, previous);
        if current != previous {
            previous = current;
            log_condition(current, space);
            calls.shared.set_disk_condition(current);
            calls.publish_condition();
        }
    }
}

fn log_condition(condition: NodeCondition, space: DiskSpace) {
    let free_bytes = space.free;
    match condition {
        NodeCondition::DiskLow => tracing::error!(
            free_bytes,
            "the disk is nearly full; transferring Raft leadership to other nodes. Shards that this node still leads will reject puts"
        ),
        NodeCondition::DiskFull => tracing::error!(
            free_bytes,
            "the disk is full; this node accepts no writes or replicated data until space is freed"
        ),
        NodeCondition::Healthy | NodeCondition::Stopping | NodeCondition::Damaged => {
            tracing::info!(free_bytes, "enough disk space is free again");
        }
    }
}

fn measure_space(path: &Path) -> Result<DiskSpace, rustix::io::Errno> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(DiskSpace {
        free: stat.f_bavail.saturating_mul(stat.f_frsize),
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}

/// Classifies a disk with the given space as healthy, low or full. The `previous` classification
/// provides hysteresis.
fn classify_space(space: DiskSpace, reserve: u64, previous: NodeCondition) -> NodeCondition {
    let reserve = reserve.min(space.total / RESERVE_DIVISOR);
    let full_threshold = reserve + IN_FLIGHT_BYTES.min(space.total / 4);
    let is_below = |threshold: u64, was_below: bool| {
        space.free
            < if was_below {
                threshold + threshold / 4
            } else {
                threshold
            }
    };
    if is_below(full_threshold, previous == NodeCondition::DiskFull) {
        NodeCondition::DiskFull
    } else if is_below(full_threshold + reserve, previous != NodeCondition::Healthy) {
        NodeCondition::DiskLow
    } else {
        NodeCondition::Healthy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(free: u64, previous: NodeCondition) -> NodeCondition {
        let total = 1 << 40;
        classify_space(DiskSpace { free, total }, 1 << 30, previous)
    }

    #[test]
    fn puts_are_rejected_first_and_resume_with_hysteresis() {
        let threshold = (2 << 30) + IN_FLIGHT_BYTES;
        assert_eq!(
            condition(threshold, NodeCondition::Healthy),
            NodeCondition::Healthy
        );
        assert_eq!(
            condition(threshold - 1, NodeCondition::Healthy),
            NodeCondition::DiskLow
        );
        assert_eq!(
            condition(threshold + threshold / 4 - 1, NodeCondition::DiskLow),
            NodeCondition::DiskLow
        );
        assert_eq!(
            condition(threshold + threshold / 4, NodeCondition::DiskLow),
            NodeCondition::Healthy
        );
    }

    #[test]
    fn deletes_are_accepted_until_in_flight_writes_could_reach_the_reserve() {
        let threshold = (1 << 30) + IN_FLIGHT_BYTES;
        assert_eq!(
            condition(threshold, NodeCondition::DiskLow),
            NodeCondition::DiskLow
        );
        assert_eq!(
            condition(threshold - 1, NodeCondition::DiskLow),
            NodeCondition::DiskFull
        );
        assert_eq!(
            condition(threshold + threshold / 4 - 1, NodeCondition::DiskFull),
            NodeCondition::DiskFull
        );
        assert_eq!(
            condition(threshold + threshold / 4, NodeCondition::DiskFull),
            NodeCondition::DiskLow
        );
    }

    #[test]
    fn thresholds_scale_down_on_a_small_file_system() {
        let at = |free| {
            classify_space(
                DiskSpace { free, total: 800 },
                u64::MAX,
                NodeCondition::Healthy,
            )
        };
        assert_eq!(
            [at(400), at(399), at(300), at(299)],
            [
                NodeCondition::Healthy,
                NodeCondition::DiskLow,
                NodeCondition::DiskLow,
                NodeCondition::DiskFull
            ]
        );
    }
}
