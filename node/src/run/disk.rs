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

use meridian_core::api::fitness::Fitness;
use meridian_storage::RocksOptions;
use tokio::time::{MissedTickBehavior, interval};

use crate::calls::Calls;
use crate::links::log_limit::LogLimit;
use crate::task::AbortOnDrop;

/// The polling interval. At 100 MB/s, 50 MB are written between two polls.
const EVERY: Duration = Duration::from_millis(500);

/// On a small file system, the engine's reserve is limited to the total size divided by this
/// number.
const RESERVE_PART: u64 = 8;

/// The space that turns may still need if they began before the full disk was detected. The engine
/// requires eight times the size of a batch, and a batch can hold the bytes of up to four turns.
const UNDER_WAY: u64 = 32 << 20;

/// The free and the total space of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
struct Room {
    free: u64,
    total: u64,
}

/// Starts the polling task, which runs until the returned handle is dropped.
pub(super) fn watch(store: &Path, options: &RocksOptions, calls: &Arc<Calls>) -> AbortOnDrop {
    let (path, reserve, calls) = (store.to_owned(), options.reserve_bytes, Arc::clone(calls));
    AbortOnDrop(tokio::spawn(look(path, reserve, calls)))
}

async fn look(path: PathBuf, reserve: u64, calls: Arc<Calls>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut before = Fitness::Fit;
    let failures = LogLimit::default();
    loop {
        ticks.tick().await;
        // If the measurement fails, the condition stays unchanged. The engine still enforces its
        // own reserve.
        let room = match room(&path) {
            Ok(room) => room,
            Err(error) => {
                if failures.allow().is_some() {
                    tracing::warn!(%error, "cannot measure the free disk space");
                }
                continue;
            }
        };
        calls.shared.metrics.has_room(room.free, room.total);
        let now = fitness(room, reserve, before);
        if now != before {
            before = now;
            tell(now, room);
            calls.shared.learn_disk(now);
            calls.tell_fitness();
        }
    }
}

fn tell(fitness: Fitness, room: Room) {
    let free_bytes = room.free;
    match fitness {
        Fitness::Low => tracing::error!(
            free_bytes,
            "the disk is nearly full; transferring Raft leadership to other nodes. Shards that this node still leads will reject puts"
        ),
        Fitness::Full => tracing::error!(
            free_bytes,
            "the disk is full; this node accepts no writes or replicated data until space is freed"
        ),
        Fitness::Fit | Fitness::Stopping | Fitness::Damaged => {
            tracing::info!(free_bytes, "enough disk space is free again");
        }
    }
}

fn room(path: &Path) -> Result<Room, rustix::io::Errno> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(Room {
        free: stat.f_bavail.saturating_mul(stat.f_frsize),
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}

/// Returns the condition of a disk with the given space. The previous condition provides
/// hysteresis.
fn fitness(room: Room, reserve: u64, before: Fitness) -> Fitness {
    let reserve = reserve.min(room.total / RESERVE_PART);
    let least = reserve + UNDER_WAY.min(room.total / 4);
    let is_below = |mark: u64, was: bool| room.free < if was { mark + mark / 4 } else { mark };
    if is_below(least, before == Fitness::Full) {
        Fitness::Full
    } else if is_below(least + reserve, before != Fitness::Fit) {
        Fitness::Low
    } else {
        Fitness::Fit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(free: u64, before: Fitness) -> Fitness {
        let total = 1 << 40;
        fitness(Room { free, total }, 1 << 30, before)
    }

    #[test]
    fn puts_are_refused_first_and_taken_again_with_some_room() {
        let mark = (2 << 30) + UNDER_WAY;
        assert_eq!(of(mark, Fitness::Fit), Fitness::Fit);
        assert_eq!(of(mark - 1, Fitness::Fit), Fitness::Low);
        assert_eq!(of(mark + mark / 4 - 1, Fitness::Low), Fitness::Low);
        assert_eq!(of(mark + mark / 4, Fitness::Low), Fitness::Fit);
    }

    #[test]
    fn deletes_are_taken_until_what_is_under_way_might_meet_the_reserve() {
        let mark = (1 << 30) + UNDER_WAY;
        assert_eq!(of(mark, Fitness::Low), Fitness::Low);
        assert_eq!(of(mark - 1, Fitness::Low), Fitness::Full);
        assert_eq!(of(mark + mark / 4 - 1, Fitness::Full), Fitness::Full);
        assert_eq!(of(mark + mark / 4, Fitness::Full), Fitness::Low);
    }

    #[test]
    fn on_a_small_file_system_the_marks_are_parts_of_it() {
        let of = |free| fitness(Room { free, total: 800 }, u64::MAX, Fitness::Fit);
        assert_eq!(
            [of(400), of(399), of(300), of(299)],
            [Fitness::Fit, Fitness::Low, Fitness::Low, Fitness::Full]
        );
    }
}
