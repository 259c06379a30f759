//! The environment of a workload: the cluster, the clock, and the progress of the run.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_client::Client;
use meridian_core::catalog::Mode;
use parking_lot::Mutex;

use crate::histories::operation_sample::OperationSample;
use crate::workloads::{WorkloadSession, WorkloadSettings};

/// The name of the experiment's keyspace, in every replication mode.
pub const KEYSPACE: &str = "lab";

/// The key in the experiment's keyspace that stores the id of the process that created the keyspace.
pub const OWNER_KEY: &str = "made-by-process";

/// How often a wait checks the progress of the run.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) fn error_text(error: impl ToString) -> String {
    error.to_string()
}

/// One zone of the cluster.
#[derive(Clone)]
pub struct StageZone {
    /// The name that the nodes use for the zone.
    pub name: String,
    /// A client for the experiment's keyspace that stays in the zone.
    pub client: Client,
    /// The gRPC addresses of its nodes.
    pub endpoints: Vec<String>,
    /// The Redis addresses of its nodes.
    pub redis_addrs: Vec<String>,
}

/// The start or the end of a change of the keyspace's mode.
#[derive(Clone, Copy, Debug)]
pub struct ModeEvent {
    /// When it occurred.
    pub at: Instant,
    /// The new mode.
    pub mode: Mode,
    /// Whether every node has switched.
    pub is_finished: bool,
}

/// The state that the runner and the workload share.
#[derive(Default)]
pub struct Signals {
    /// Set when the workload is ready for the faults.
    pub has_begun: AtomicBool,
    /// Set when the workload has returned.
    pub has_ended: AtomicBool,
    /// Set if the faults could not be injected or ended, so that the checks would only time out.
    pub is_abandoned: AtomicBool,
    /// The number of times that the workload has seen a mirror receive a new snapshot.
    pub transfers: AtomicU64,
    /// The changes of the mode so far.
    pub mode_events: Mutex<Vec<ModeEvent>>,
}

/// The environment of a workload. Its clones share one run.
#[derive(Clone)]
pub struct Stage {
    /// All zones.
    pub zones: Arc<[StageZone]>,
    /// The keyspace's first mode.
    pub mode: Mode,
    /// The index of its home zone, or 0 if it has none.
    pub home: usize,
    /// Its first number of shards.
    pub shards: u32,
    /// A directory that is deleted after the run.
    pub dir: PathBuf,
    /// Provides the seed, the clock and the stop signal, and collects the operations for the report.
    pub session: WorkloadSession,
    /// Shared with the runner.
    pub signals: Arc<Signals>,
}

impl Stage {
    /// Lets the faults start.
    pub fn begin(&self) {
        self.signals.has_begun.store(true, Ordering::Relaxed);
    }

    /// Returns whether the clients must stop. All faults are over by then.
    pub fn is_stopped(&self) -> bool {
        self.session.is_stopped()
    }

    /// Waits until the clients must stop.
    pub async fn stopped(&self) {
        while !self.is_stopped() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn seed(&self) -> u64 {
        self.session.settings.seed
    }

    pub(super) fn zone(&self, zone: usize) -> Result<&StageZone, String> {
        let missing = || format!("the cluster has no zone {}", zone + 1);
        self.zones.get(zone).ok_or_else(missing)
    }

    /// Returns the home zone, and the zones whose operations are linearizable with its own.
    pub(super) fn consistent_zones(&self) -> Vec<usize> {
        let zones = 0..self.zones.len();
        zones
            .filter(|zone| self.mode == Mode::Sync || *zone == self.home)
            .collect()
    }

    /// Returns a session without a rate limit, whose clients are spread over `zones`.
    pub(super) fn session_in(
        &self,
        zones: &[usize],
        settings: WorkloadSettings,
    ) -> Result<WorkloadSession, String> {
        let connect = |zone: &usize| Ok((*zone, self.zone(*zone)?.client.clone()));
        let mut clients = zones
            .iter()
            .map(connect)
            .collect::<Result<Vec<_>, String>>()?;
        let last = clients.pop().ok_or("the workload has no zone")?;

        let settings = WorkloadSettings {
            rate: None,
            ..settings
        };
        Ok(self.session.fork("workload", last, clients, settings))
    }

    /// Records an operation that has just ended, for the report. `error` is the reason for its failure.
    pub(super) fn record(&self, zone: usize, is_write: bool, call_ns: u64, error: Option<&str>) {
        self.session.push_sample(OperationSample {
            zone,
            is_write,
            call_ns,
            return_ns: self.session.now_ns(),
            error: error.map(str::to_owned),
            conflict: false,
        });
    }

    /// Runs and records a write.
    pub(super) async fn write<T>(
        &self,
        zone: usize,
        write: impl Future<Output = Result<T, meridian_client::Error>>,
    ) -> Result<T, meridian_client::Error> {
        let call_ns = self.session.now_ns();
        let result = write.await;
        self.record(
            zone,
            true,
            call_ns,
            result.as_ref().err().map(meridian_client::Error::reason),
        );
        result
    }
}
