//! The background scrub, which verifies the checksums of this node's store and compares its replicas
//! with those on other nodes.
//!
//! A pass reads all records of the store, then the other files that a start needs, and then compares each
//! shard (`replicas`). It works in small slices on a blocking thread, with pauses that keep the rate limit. The position is saved in the
//! data directory (`status::scrub`), so a restart does not start the pass again.
//!
//! The scrub repairs only files whose contents the running node still has. `rebuild` repairs the rest.

mod replicas;

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_core::limits::SCRUB_SLICE_BYTES;
use meridian_core::scrub::checksums::verify_slice;
use meridian_storage::{Engine, StorageError};
use tokio::time::{sleep, timeout};

use crate::config::ScrubConfig;
use crate::core_client::CoreClient;
use crate::datadir::{DataDir, DataDirError};
use crate::status::scrub::ScrubPosition;
use crate::support::task::{AbortOnDrop, read_blocking};

pub(crate) use replicas::PageReader;

/// The interval between checks whether a pass is due, and the pause after a failed step.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which the position of a pass is saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The task that runs the passes.
struct Scrubber {
    calls: Arc<CoreClient>,
    engine: Arc<dyn Engine>,
    dir: Arc<DataDir>,
    config: ScrubConfig,
}

/// Starts the scrub task. It runs until the returned handle is dropped.
pub fn spawn(
    config: ScrubConfig,
    calls: &Arc<CoreClient>,
    engine: &Arc<dyn Engine>,
    dir: &Arc<DataDir>,
) -> AbortOnDrop {
    let (calls, engine) = (Arc::clone(calls), Arc::clone(engine));
    AbortOnDrop(tokio::spawn(
        Scrubber {
            calls,
            engine,
            dir: Arc::clone(dir),
            config,
        }
        .run(),
    ))
}

impl Scrubber {
    async fn run(self) {
        let calls = &self.calls;
        let (tracker, mut saved_at) = (&calls.status.scrub, Instant::now());
        tracker.save().await;
        loop {
            let Some((pass, position)) = tracker.next_step(calls.cluster.clock.now().wall_ms)
            else {
                // A timeout only means that no operator has started a pass.
                let _elapsed = timeout(POLL_INTERVAL, tracker.started.notified()).await;
                continue;
            };
            let started = Instant::now();
            let (next, bytes) = self.step(pass, position).await;
            let is_complete = tracker.advance(pass, next, bytes, calls.cluster.clock.now().wall_ms);
            if is_complete {
                tracing::info!(pass, "finished a scrub");
                self.calls.publish_condition();
            }
            if is_complete || saved_at.elapsed() >= SAVE_INTERVAL {
                tracker.save().await;
                saved_at = Instant::now();
            }
            self.keep_rate(started, bytes).await;
        }
    }

    /// Pauses after `bytes` were read since `started`.
    async fn keep_rate(&self, started: Instant, bytes: u64) {
        let pause =
            Duration::from_micros(bytes.saturating_mul(1_000_000) / self.config.bytes_per_s);
        sleep(pause.saturating_sub(started.elapsed())).await;
    }

    /// Checks that the node could start again.
    async fn verify_files(&self) -> Result<(), StorageError> {
        let mut next = Some(0);
        while let Some(from) = next {
            let (engine, started) = (Arc::clone(&self.engine), Instant::now());
            let check = read_blocking(move || engine.verify_files(from)).await?;
            if let Some(damage) = check.repaired {
                tracing::error!(damage, "repaired the store; the disk may be failing");
            }
            next = check.next;
            self.keep_rate(started, check.bytes).await;
        }

        let dir = Arc::clone(&self.dir);
        let failed = |error: DataDirError| StorageError::Io {
            detail: error.to_string(),
        };
        read_blocking(move || dir.repair().map_err(failed)).await
    }

    /// Checks one slice. Returns the next position, or `None` at the end of the pass, and the bytes read.
    async fn step(&self, pass: u64, position: ScrubPosition) -> (Option<ScrubPosition>, u64) {
        let from = match position {
            ScrubPosition::Checksums { from } => from,
            ScrubPosition::Replicas { shard, from } => {
                return self.compare_page(pass, shard, from).await;
            }
        };
        let (engine, first) = (Arc::clone(&self.engine), from.clone());
        let slice = read_blocking(move || {
            if first.is_empty() {
                engine.clear_cache();
            }
            verify_slice(&*engine.uncached_view()?, &first, SCRUB_SLICE_BYTES)
        });
        let verified = match slice.await {
            Ok(last) if last.next.is_none() => self.verify_files().await.map(|()| last),
            slice => slice,
        };
        match verified {
            Ok(slice) => {
                self.calls
                    .status
                    .scrub
                    .record(pass, |found| found.add_slice(&slice));
                let next = slice.next.map_or(ScrubPosition::FIRST_SHARD, |from| {
                    ScrubPosition::Checksums { from }
                });
                (Some(next), slice.bytes)
            }
            // The scan cannot continue past a damaged block.
            Err(StorageError::Corruption { detail }) => {
                self.calls.status.rebuild.record_damage(&detail, false);
                (None, 0)
            }
            Err(error @ StorageError::MissingValueFiles { .. }) => {
                self.calls
                    .status
                    .rebuild
                    .record_damage(&error.to_string(), false);
                (None, 0)
            }
            Err(error) => {
                tracing::error!(%error, "the scrub cannot read the store, and will retry");
                self.calls
                    .status
                    .scrub
                    .record(pass, |found| found.read_error = error.to_string());
                sleep(SAVE_INTERVAL).await;
                (Some(ScrubPosition::Checksums { from }), 0)
            }
        }
    }
}
