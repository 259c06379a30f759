//! `kv-bench compare`: runs one closed-loop load against Meridian, etcd and Redis, and prints a
//! table.
//!
//! Every store gets the same keys, values, concurrency and clock. The stores take turns within each
//! round, so that a change in the machine's speed affects all of them. The scripts in `benches/`
//! start the servers.

mod etcd;
mod measure;
mod redis;
mod store;
mod table;
mod workload;

use std::num::{NonZeroU64, NonZeroUsize};
use std::process::ExitCode;
use std::time::Duration;

use self::measure::{Measurement, MeasurementCase};
use self::store::StoreConfig;
use self::workload::Workload;

/// Options of `kv-bench compare`.
#[derive(Debug, clap::Args)]
pub(crate) struct CompareArgs {
    /// A store to measure, as comma-separated settings. Repeat the flag for each store; ratios are relative to the first.
    ///
    /// `kind` is meridian, etcd or redis. `addr` is HOST:PORT, and can be repeated. Optional settings: `name` (the label in the table),
    /// `pid` (a server process whose CPU time and disk writes are counted; can be repeated), `keyspace` and `zone` (Meridian), and
    /// `wait` (Redis: the number of replicas that each put waits for). Example: kind=redis,addr=127.0.0.1:6379,wait=2,pid=4711
    #[arg(long = "store", value_name = "SETTINGS", required = true)]
    stores: Vec<StoreConfig>,
    /// Operations to measure.
    #[arg(long, value_delimiter = ',', default_value = "put,get")]
    workloads: Vec<Workload>,
    /// Value sizes to measure, in bytes.
    #[arg(long, value_delimiter = ',', default_value = "100")]
    value_bytes: Vec<usize>,
    /// Numbers of concurrent requests to measure.
    #[arg(long, value_delimiter = ',', default_value = "64")]
    in_flight: Vec<NonZeroUsize>,
    /// Number of keys. Each request picks one at random.
    #[arg(long, default_value = "5000")]
    keys: NonZeroU64,
    /// Number of measurements of each store and case. The table shows their median.
    #[arg(long, default_value = "3")]
    rounds: NonZeroUsize,
    /// Length of each measurement, in seconds.
    #[arg(long, default_value = "4")]
    seconds: NonZeroU64,
    /// Length of the unmeasured load before each measurement, in seconds.
    #[arg(long, default_value_t = 1)]
    warm_up_seconds: u64,
}

impl CompareArgs {
    /// Measures every combination of workload, value size and concurrency on every store, and
    /// prints the result table. Returns exit code 1 if any operation failed.
    pub(crate) async fn run(&self) -> Result<ExitCode, String> {
        print!("{}", table::HEADER);
        let mut code = ExitCode::SUCCESS;
        for case in self.cases() {
            let results = self.measure(&case).await?;
            let baseline = results.first().map_or(&[][..], Vec::as_slice);
            for (store, rounds) in self.stores.iter().zip(&results) {
                println!("{}", table::row(&case, &store.name, rounds, baseline));
                if let Some(error) = rounds.iter().find_map(|round| round.first_error.as_ref()) {
                    eprintln!(
                        "{}: some operations failed; the first error was: {error}",
                        store.name
                    );
                    code = ExitCode::FAILURE;
                }
            }
        }
        Ok(code)
    }

    fn cases(&self) -> Vec<MeasurementCase> {
        let mut cases = Vec::new();
        for &workload in &self.workloads {
            for &value_bytes in &self.value_bytes {
                cases.extend(self.in_flight.iter().map(|in_flight| MeasurementCase {
                    workload,
                    value_bytes,
                    in_flight: in_flight.get(),
                    keys: self.keys.get(),
                    warm_up: Duration::from_secs(self.warm_up_seconds),
                    length: Duration::from_secs(self.seconds.get()),
                }));
            }
        }
        cases
    }

    /// Measures `case` on every store, once per round (`--rounds`). Returns the measurements of
    /// each store in the order in which they were taken.
    async fn measure(&self, case: &MeasurementCase) -> Result<Vec<Vec<Measurement>>, String> {
        let mut results = vec![Vec::new(); self.stores.len()];
        for round in 0..self.rounds.get() {
            for (store, rounds) in self.stores.iter().zip(&mut results) {
                let add_store_name = |error| format!("{}: {error}", store.name);
                if round == 0 && case.workload != Workload::Put {
                    case.fill(store).await.map_err(add_store_name)?;
                }
                rounds.push(case.measure(store).await.map_err(add_store_name)?);
            }
        }
        Ok(results)
    }
}
