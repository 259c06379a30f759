//! Times one small fsync per second, to detect a disk that is slow or hangs.
//!
//! The probe is the same on every node and also runs on an idle one, unlike the store's own writes. It
//! runs on one thread and is watched by another, because a hung disk can also block the runtime's threads.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::core_client::CoreClient;
use crate::limits::DISK_STALLED_AFTER;
use crate::support::log_limiter::LogLimiter;

/// The pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The step in which a stall is counted. A process that was suspended counts only one step for that.
const STEP: Duration = Duration::from_millis(250);

/// How long the process may take to stop after a stall. RocksDB joins its threads at exit, and one of them
/// may hang too.
const ABORT_AFTER: Duration = Duration::from_secs(15);

/// A message from the probing thread to the watching one.
enum Probe {
    Started,
    Finished(io::Result<Duration>),
}

/// Stops the watchdog when it is dropped.
pub struct DiskWatchdog {
    _stop: Sender<()>,
}

/// Starts to probe the file system of `store`. The node stops if a probe takes `exit_after`.
pub fn spawn(
    store: PathBuf,
    exit_after: Option<Duration>,
    calls: &Arc<CoreClient>,
) -> io::Result<DiskWatchdog> {
    let ((stop, stopped), (sender, probes)) = (channel(), channel());
    let calls = Arc::clone(calls);

    let named = |name: &str| thread::Builder::new().name(name.to_owned());
    named("disk-probe").spawn(move || probe_until_stopped(&store, &stopped, &sender))?;
    named("disk-watchdog").spawn(move || watch(&probes, exit_after, &calls))?;
    Ok(DiskWatchdog { _stop: stop })
}

fn probe_until_stopped(store: &Path, stopped: &Receiver<()>, probes: &Sender<Probe>) {
    let mut file = None;
    while probes.send(Probe::Started).is_ok() {
        let result = time_sync(store, &mut file);
        let is_watched = probes.send(Probe::Finished(result)).is_ok();
        if !is_watched || stopped.recv_timeout(PROBE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// Overwrites and syncs one block of `file`, which is created in `store` if it is `None`.
fn time_sync(store: &Path, file: &mut Option<File>) -> io::Result<Duration> {
    let file = if let Some(file) = file {
        file
    } else {
        // Without a name, the file leaves nothing behind in the data directory.
        let path = store.join("disk-probe");
        let created = File::create(&path)?;
        std::fs::remove_file(path)?;
        file.insert(created)
    };

    let started = Instant::now();
    file.write_all_at(&[0xa5; 4096], 0)?;
    file.sync_data()?;
    Ok(started.elapsed())
}

fn watch(probes: &Receiver<Probe>, exit_after: Option<Duration>, calls: &CoreClient) {
    let failures = LogLimiter::default();
    let mut running_for = None;
    loop {
        match probes.recv_timeout(STEP) {
            Ok(Probe::Started) => running_for = Some(Duration::ZERO),
            Ok(Probe::Finished(result)) => {
                running_for = None;
                record_result(calls, result, &failures);
            }
            Err(RecvTimeoutError::Timeout) => running_for = running_for.map(|time| time + STEP),
            Err(RecvTimeoutError::Disconnected) => return,
        }

        let running_for = running_for.unwrap_or_default();
        update_stall(calls, running_for);
        if exit_after.is_some_and(|limit| running_for >= limit) {
            stop_node(calls, running_for);
        }
    }
}

fn record_result(calls: &CoreClient, result: io::Result<Duration>, failures: &LogLimiter) {
    let latency = &calls.status.disk_latency;
    let duration = match result {
        Ok(duration) => duration,
        Err(error) => {
            if let Some(suppressed) = failures.allow() {
                tracing::warn!(%error, suppressed, "cannot measure the speed of the disk");
            }
            return;
        }
    };
    if !latency.record_own(duration) {
        return;
    }

    let sync_us = latency.sync_us();
    if latency.is_slow() {
        tracing::warn!(
            sync_us,
            "the disk is much slower than those of the other nodes; transferring leaderships"
        );
    } else {
        tracing::info!(sync_us, "the disk is no longer slow");
    }
    calls.publish_condition();
}

fn update_stall(calls: &CoreClient, running_for: Duration) {
    let latency = &calls.status.disk_latency;
    let is_stalled = running_for >= DISK_STALLED_AFTER;
    if is_stalled == latency.is_stalled() {
        return;
    }

    latency.set_stalled(is_stalled);
    if is_stalled {
        tracing::error!(
            ?running_for,
            "the disk has stalled: an fsync does not return"
        );
    } else {
        tracing::info!("the disk responds again");
    }
}

fn stop_node(calls: &CoreClient, running_for: Duration) -> ! {
    let seconds = running_for.as_secs();
    calls.status.store.record_failure(format!(
        "the disk has stalled for {seconds} s (disk_stall_ms)"
    ));
    thread::sleep(ABORT_AFTER);
    std::process::abort()
}
