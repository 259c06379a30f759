//! Monitors free disk space, and restricts writes in stages before the disk fills up.
//!
//! ```text
//! free space below                 behavior
//! 5/4 * (2 * reserve + in flight)  splits, alters, restores and replica moves pause their copying
//! 2 * reserve + in flight          no puts, other nodes lead; deletes, replication and repairs continue
//! reserve + in flight              no writes except to the catalog, which may use the reserve; reads continue
//! reserve / 16                     the storage engine rejects writes, and the cores wait
//! ```
//!
//! "Reserve" is the storage engine's reserve, and "in flight" is `IN_FLIGHT_BYTES`. The first stage
//! ends when the free space is an eighth above its threshold, and the next two at a quarter above.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::node_condition::NodeCondition;
use meridian_storage::{Engine, RocksOptions};
use tokio::time::sleep;

use crate::core_client::CoreClient;
use crate::support::log_limiter::LogLimiter;
use crate::support::task::AbortOnDrop;

/// The interval between measurements of the free disk space. At 100 MB/s, 50 MB are written between
/// two measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The shortest interval between measurements, used just above the point at which copying pauses.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The fastest rate at which a copy is assumed to fill the disk.
const COPY_BYTES_PER_MS: u64 = 512 << 10;

/// Limits the disk space that the storage engine keeps free (its reserve) on a small file system:
/// the reserve is at most the total size divided by this number.
const RESERVE_DIVISOR: u64 = 8;

/// The disk space set aside for writes that were already under way when the full disk was detected.
/// The engine requires eight times the size of a batch, and a batch can hold the writes of up to
/// four turns.
const IN_FLIGHT_BYTES: u64 = 32 << 20;

/// The least space between the pause of copies and the rejection of puts. The pages that are under
/// way at the pause are briefly stored three times: in the WAL, the Raft log and the shard.
const COPY_IN_FLIGHT_BYTES: u64 = 48 << 20;

/// The free and the total space of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
struct DiskSpace {
    free: u64,
    total: u64,
}

/// Starts the task that monitors free disk space. It runs until the returned handle is dropped.
pub fn spawn(
    store: &Path,
    options: &RocksOptions,
    calls: &Arc<CoreClient>,
    engine: &Arc<dyn Engine>,
) -> AbortOnDrop {
    let (calls, engine) = (Arc::clone(calls), Arc::clone(engine));
    AbortOnDrop(tokio::spawn(poll(
        store.to_owned(),
        options.reserve_bytes,
        calls,
        engine,
    )))
}

async fn poll(path: PathBuf, reserve: u64, calls: Arc<CoreClient>, engine: Arc<dyn Engine>) {
    let mut previous = NodeCondition::Healthy;
    let failures = LogLimiter::default();
    loop {
        // If the measurement fails, the condition stays unchanged. The engine still enforces its
        // own reserve.
        let space = match measure_space(&path) {
            Ok(space) => space,
            Err(error) => {
                if failures.allow().is_some() {
                    tracing::warn!(%error, "cannot measure the free disk space");
                }
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };

        let current = classify_space(space, reserve, previous);
        let kept_free = Thresholds::new(space, reserve, current).tight;
        calls.metrics.set_disk_space(space.free, space.total);
        calls.status.disk_space.set_kept_free_bytes(kept_free);
        if current != previous {
            previous = current;
            log_condition(current, space);
            calls.status.disk_space.set_condition(current);
            calls.publish_condition();
            // The cores now store only the catalog, so that an operator can still cancel a copy or
            // delete a keyspace.
            engine.set_reserve_usable(current == NodeCondition::DiskFull);
        }

        sleep(poll_interval(space.free, kept_free)).await;
    }
}

/// Returns the time until the next measurement, which is shorter if a copy could reach `kept_free`
/// before then.
fn poll_interval(free: u64, kept_free: u64) -> Duration {
    free.checked_sub(kept_free).map_or(POLL_INTERVAL, |spare| {
        Duration::from_millis(spare / COPY_BYTES_PER_MS).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL)
    })
}

fn log_condition(condition: NodeCondition, space: DiskSpace) {
    let free_bytes = space.free;
    match condition {
        NodeCondition::DiskTight => tracing::warn!(
            free_bytes,
            "disk space is short; splits, alters, restores and replica moves copy no data to this node until space is freed"
        ),
        NodeCondition::DiskLow => tracing::error!(
            free_bytes,
            "the disk is nearly full; transferring Raft leadership to other nodes. Shards that this node still leads will reject puts"
        ),
        NodeCondition::DiskFull => tracing::error!(
            free_bytes,
            "the disk is full; this node accepts no writes or replicated data until space is freed"
        ),
        NodeCondition::Healthy
        | NodeCondition::Stopping
        | NodeCondition::Slow
        | NodeCondition::Damaged => {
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

/// The amounts of free space below which a disk is tight, low and full.
struct Thresholds {
    tight: u64,
    low: u64,
    full: u64,
}

impl Thresholds {
    /// Returns the thresholds of a disk in `condition`. Those that it is below are raised, which
    /// provides hysteresis.
    fn new(space: DiskSpace, reserve: u64, condition: NodeCondition) -> Self {
        let reserve = reserve.min(space.total / RESERVE_DIVISOR);
        let full = reserve + IN_FLIGHT_BYTES.min(space.total / 4);
        let low = full + reserve;
        let tight = low + (low / 4).max(COPY_IN_FLIGHT_BYTES.min(space.total / 6));

        let is_full = condition == NodeCondition::DiskFull;
        let is_low = is_full || condition == NodeCondition::DiskLow;
        Self {
            tight: if condition.is_short_of_space() {
                tight + tight / 8
            } else {
                tight
            },
            low: if is_low { low + low / 4 } else { low },
            full: if is_full { full + full / 4 } else { full },
        }
    }
}

/// Classifies a disk with the given space, whose last classification was `previous`.
fn classify_space(space: DiskSpace, reserve: u64, previous: NodeCondition) -> NodeCondition {
    let thresholds = Thresholds::new(space, reserve, previous);
    if space.free < thresholds.full {
        NodeCondition::DiskFull
    } else if space.free < thresholds.low {
        NodeCondition::DiskLow
    } else if space.free < thresholds.tight {
        NodeCondition::DiskTight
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
    fn copying_pauses_before_puts_are_rejected_and_resumes_with_hysteresis() {
        use NodeCondition::{DiskTight, Healthy};
        let at = |mib: u64, previous| {
            let (free, total) = (mib << 20, 1 << 40);
            classify_space(DiskSpace { free, total }, 256 << 20, previous)
        };

        assert_eq!(
            [680, 679, 544].map(|mib| at(mib, Healthy)),
            [Healthy, DiskTight, DiskTight]
        );
        assert_eq!(
            [544, 764, 765].map(|mib| at(mib, DiskTight)),
            [DiskTight, DiskTight, Healthy]
        );
    }

    #[test]
    fn disk_is_measured_more_often_only_just_above_the_pause() {
        let intervals = [99, 100, 1_000].map(|mib| poll_interval(mib << 20, 100 << 20));
        assert_eq!(intervals, [POLL_INTERVAL, POLL_INTERVAL_MIN, POLL_INTERVAL]);
    }

    #[test]
    fn puts_are_rejected_first_and_resume_with_hysteresis() {
        let threshold = (2 << 30) + IN_FLIGHT_BYTES;
        assert_eq!(
            condition(threshold, NodeCondition::Healthy),
            NodeCondition::DiskTight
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
            NodeCondition::DiskTight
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
            [at(533), at(400), at(399), at(300), at(299)],
            [
                NodeCondition::Healthy,
                NodeCondition::DiskTight,
                NodeCondition::DiskLow,
                NodeCondition::DiskLow,
                NodeCondition::DiskFull
            ]
        );
    }
}
