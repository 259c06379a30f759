//! One measurement: a closed loop of requests against one store, and the resources that its servers
//! use meanwhile.

use std::cell::RefCell;
use std::fs;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use hdrhistogram::Histogram;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::{Instant, sleep_until};

use super::store::{StoreClient, StoreConfig};
use super::workload::{KeyPicker, Workload};
use crate::cpu_usage::CpuSample;
use crate::latency::{self, LatencySummary};
use crate::value_generator::ValueGenerator;

/// Number of concurrent puts that preload the keys before gets are measured.
const FILL_IN_FLIGHT: usize = 256;

/// The parameters of one measurement: the operation, the value size, the concurrency, the number of
/// keys and the duration.
pub(super) struct MeasurementCase {
    pub(super) workload: Workload,
    pub(super) value_bytes: usize,
    pub(super) in_flight: usize,
    pub(super) keys: u64,
    pub(super) warm_up: Duration,
    pub(super) length: Duration,
}

/// The throughput, latency, resource usage and failures that were measured in one run against one
/// store.
#[derive(Clone, Default)]
pub(super) struct Measurement {
    pub(super) per_second: f64,
    pub(super) latencies: LatencySummary,
    /// The servers' resource usage per operation, or `None` if the store's process ids are not
    /// known.
    pub(super) cost: Option<CostPerOperation>,
    /// Number of failed operations, including those during the warm-up.
    pub(super) failed: u64,
    pub(super) first_error: Option<String>,
}

/// The resources that all servers of a store together use for one operation.
#[derive(Clone, Copy)]
pub(super) struct CostPerOperation {
    pub(super) cpu_us: f64,
    pub(super) disk_bytes: f64,
}

/// Collects the latencies and failures of a measurement. Its concurrent clients share this state.
struct MeasurementRecorder {
    /// The measurement window. Only operations that complete within it are counted.
    window: Range<Instant>,
    values: ValueGenerator,
    latencies: RefCell<Histogram<u64>>,
    result: RefCell<Measurement>,
}

impl MeasurementCase {
    /// Writes every key once.
    pub(super) async fn fill(&self, store: &StoreConfig) -> Result<(), String> {
        let values = &ValueGenerator::new(self.value_bytes);
        let clients = store.connect(FILL_IN_FLIGHT).await?;
        let writers = (0..).zip(clients).map(async |(first, mut client)| {
            for number in (first..self.keys).step_by(FILL_IN_FLIGHT) {
                let put = client.put(key(number), values.next()).await;
                put.map_err(|error| {
                    format!("cannot preload the keys for the read benchmark: {error}")
                })?;
            }
            Ok::<(), String>(())
        });
        try_join_all(writers).await?;
        Ok(())
    }

    /// Runs the load for the warm-up and the measurement window, and returns the measurement.
    pub(super) async fn measure(&self, store: &StoreConfig) -> Result<Measurement, String> {
        let clients = store.connect(self.in_flight).await?;
        let values = ValueGenerator::new(self.value_bytes);
        let start = Instant::now() + self.warm_up;
        let recorder = MeasurementRecorder {
            window: start..start + self.length,
            values,
            latencies: RefCell::new(latency::histogram()),
            result: RefCell::default(),
        };
        let loops = (0..).zip(clients);
        let loops = loops.map(|(seed, client)| self.run_client(store, client, seed, &recorder));
        let (cost, _) = try_join(measure_cost(store, &recorder), try_join_all(loops)).await?;
        let latencies = LatencySummary::from_histogram(&recorder.latencies.into_inner());
        Ok(Measurement {
            per_second: latencies.count as f64 / self.length.as_secs_f64(),
            latencies,
            cost,
            ..recorder.result.into_inner()
        })
    }

    /// Sends one request after another until the measurement period ends.
    async fn run_client(
        &self,
        store: &StoreConfig,
        mut client: StoreClient,
        seed: u64,
        recorder: &MeasurementRecorder,
    ) -> Result<(), String> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let picker = KeyPicker::new(self.workload, self.keys)?;
        while Instant::now() < recorder.window.end {
            let (key, is_read) = (
                key(picker.pick(&mut rng)),
                self.workload.picks_read(&mut rng),
            );
            let sent = Instant::now();
            let outcome = if is_read {
                client.get(key).await
            } else {
                client.put(key, recorder.values.next()).await
            };
            match outcome {
                Ok(()) => recorder.record_success(sent),
                Err(error) => {
                    recorder.record_failure(error.to_string());
                    // The failed request may still get a reply on the old connection.
                    if matches!(client, StoreClient::Redis(_)) {
                        client = store.connect(1).await?.swap_remove(0);
                    }
                }
            }
        }
        Ok(())
    }
}

impl MeasurementRecorder {
    fn record_success(&self, sent: Instant) {
        let now = Instant::now();
        if self.window.contains(&now) {
            latency::record(&mut self.latencies.borrow_mut(), now - sent);
        }
    }

    fn record_failure(&self, error: String) {
        let mut result = self.result.borrow_mut();
        result.failed += 1;
        result.first_error.get_or_insert(error);
    }
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("k{number:015}"))
}

/// Returns the servers' CPU time and disk writes per operation, from samples at the start and the
/// end of the measurement period. Returns `None` if their process ids are not known.
async fn measure_cost(
    store: &StoreConfig,
    recorder: &MeasurementRecorder,
) -> Result<Option<CostPerOperation>, String> {
    if store.pids.is_empty() {
        return Ok(None);
    }
    let Range { start, end } = recorder.window;
    sleep_until(start).await;
    let (cpu, written) = (
        CpuSample::now(&store.pids),
        disk_bytes_written(&store.pids)?,
    );
    sleep_until(end).await;
    let operations = recorder.latencies.borrow().len().max(1);
    let used = CpuSample::now(&store.pids).since(&cpu, operations, (end - start).as_secs_f64());
    Ok(Some(CostPerOperation {
        cpu_us: used.nodes_us_per_op,
        disk_bytes: (disk_bytes_written(&store.pids)? - written) as f64 / operations as f64,
    }))
}

/// Returns the bytes that the processes have sent to the storage layer since they started.
fn disk_bytes_written(pids: &[u32]) -> Result<u64, String> {
    let written_by_process = |pid: &u32| {
        let path = format!("/proc/{pid}/io");
        let text =
            fs::read_to_string(&path).map_err(|error| format!("cannot read {path}: {error}"))?;
        let bytes = text
            .lines()
            .find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<u64>().ok());
        bytes.ok_or_else(|| format!("{path} has no line `write_bytes`"))
    };
    pids.iter().map(written_by_process).sum()
}
