//! `kv-bench`, the load generator.
//!
//! It runs puts and then linearizable gets, with many requests in flight on the client's streams.
//! It also measures the fdatasync latency of the disk, the latency of a single put, and the CPU
//! time per operation.
//!
//! It either starts its own cluster of `kv-node` processes, without delays between zones, or
//! connects to a running cluster. It does not check consistency guarantees; `kv-chaos` does that.
//!
//! The request loop is in `load`, and the performance targets are in `report`.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command line tool"
)]

mod compare;
mod cpu_usage;
mod fdatasync_latency;
mod latency;
mod load;
mod replication_backlog;
mod report;
mod restricted_user;
mod value_generator;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, Subcommand, ValueEnum};
use meridian_client::proto::admin::v1::{Keyspace, KeyspaceShowRequest};
use meridian_client::{Client, NodeAdmin};
use meridian_cluster::shutdown_signals::ShutdownSignals;
use meridian_cluster::topology::ClusterShape;
use meridian_cluster::{Cluster, ClusterConfig};
use tempfile::TempDir;
use tokio::task::LocalSet;

use crate::compare::CompareArgs;
use crate::cpu_usage::CpuSample;
use crate::load::{LoadResult, LoadSpec, OpKind, ShardSpan, TxnForm};
use crate::replication_backlog::BacklogHistory;
use crate::report::{BenchReport, PhaseResult};
use crate::value_generator::ValueGenerator;

/// The global allocator is jemalloc, because busy clients and stores fragment the system
/// allocator's heap.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const CALL_TIME_MAX: Duration = Duration::from_secs(10);
const DRAIN_TIME_MAX: Duration = Duration::from_mins(2);
const FDATASYNC_TIME: Duration = Duration::from_secs(2);
const FDATASYNC_WRITERS: usize = 3;
/// Maximum duration of a phase, which keeps its deadline from overflowing.
const SECONDS_MAX: u64 = u32::MAX as u64;

/// Measure the throughput, latency and CPU usage of a Meridian cluster.
#[derive(Debug, Parser)]
#[command(name = "kv-bench", version, args_conflicts_with_subcommands = true)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
struct Args {
    /// Comma-separated node addresses (HOST:PORT) of an existing cluster. Default: start a temporary local cluster.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["cluster", "core_threads", "dir", "node_bin"])]
    endpoints: Vec<String>,
    /// Keyspace to use in the existing cluster.
    #[arg(long, requires = "endpoints", default_value = "default")]
    keyspace: String,
    /// Size of the temporary cluster as ZONESxNODES, for example 3x1 or 1x3.
    #[arg(long, default_value = "3x1")]
    cluster: ClusterShape,
    /// Duration of each phase (puts, gets, and each kind of transaction), in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX))]
    seconds: u64,
    /// Duration of the phase that sends one put at a time, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(..=SECONDS_MAX))]
    single_seconds: u64,
    /// Number of concurrent requests.
    #[arg(long, default_value_t = 256)]
    in_flight: usize,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Number of keys. Requests are distributed uniformly over them.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Write every key from all zones, which causes conflicts. By default, each zone writes its own subset of the keys.
    #[arg(long)]
    shared_keys: bool,
    /// Zones in which to run clients.
    #[arg(long, value_enum, default_value_t = ClientZones::All)]
    zones: ClientZones,
    /// Send this many operations per second, without waiting for responses (open loop). By default, each response
    /// triggers the next request (closed loop).
    #[arg(long, value_parser = parse_rate)]
    rate: Option<f64>,
    /// Number of core threads per started node.
    #[arg(long, default_value_t = 1)]
    core_threads: u32,
    /// Directory for the temporary cluster's data. Use a real disk, not tmpfs. Default: the system's temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    node_bin: Option<PathBuf>,
    /// Start the nodes with TLS required.
    #[arg(long, conflicts_with = "endpoints")]
    tls: bool,
    /// Include the cost of access control: send requests as a user with only the permissions that the benchmark needs.
    #[arg(long, conflicts_with = "endpoints")]
    grants: bool,
    /// Also measure transactions on one and on two shards, both single-request and interactive.
    #[arg(long)]
    transactions: bool,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
    /// Exit with code 1 if a built-in performance target is missed. A failed request always has that effect.
    #[arg(long)]
    assert: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the same load against running Meridian, etcd and Redis servers, and print a table.
    Compare(CompareArgs),
}

/// The name and operation kind of each benchmark phase that measures transactions. Every
/// transaction makes two reads and two writes.
const TRANSACTIONS: [(&str, OpKind); 4] = [
    (
        "one shard, one request",
        OpKind::Transact(ShardSpan::OneShard, TxnForm::OneShot),
    ),
    (
        "one shard, interactive",
        OpKind::Transact(ShardSpan::OneShard, TxnForm::Interactive),
    ),
    (
        "two shards, one request",
        OpKind::Transact(ShardSpan::TwoShards, TxnForm::OneShot),
    ),
    (
        "two shards, interactive",
        OpKind::Transact(ShardSpan::TwoShards, TxnForm::Interactive),
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ClientZones {
    /// Every zone.
    All,
    /// The first zone.
    One,
}

fn parse_rate(text: &str) -> Result<f64, &'static str> {
    let rate = text.parse().ok().filter(|rate: &f64| *rate >= 0.001);
    rate.ok_or("expected a number of operations per second, at least 0.001")
}

fn main() -> ExitCode {
    let args = Args::parse();
    // A single thread keeps the client's measured CPU cost accurate, and the statistics need no
    // locks.
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return report_error(&error.to_string()),
    };
    if let Some(Command::Compare(compare)) = &args.command {
        return runtime
            .block_on(compare.run())
            .unwrap_or_else(|message| report_error(&message));
    }
    match LocalSet::new().block_on(&runtime, run_until_interrupted(&args)) {
        Ok(report) => print_report(&args, &report),
        Err(message) => report_error(&message),
    }
}

fn report_error(message: &str) -> ExitCode {
    eprintln!("error: {message}");
    ExitCode::from(2)
}

fn print_report(args: &Args, report: &BenchReport) -> ExitCode {
    if args.json {
        match serde_json::to_string(report) {
            Ok(json) => println!("{json}"),
            Err(error) => return report_error(&error.to_string()),
        }
    } else {
        print!("{}", report.to_text());
    }
    if report.errors() > 0 || (args.assert && !report.passed()) {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}

/// The cluster under test: one client for each zone, and the ids of the node processes if they are
/// known.
struct BenchCluster {
    name: String,
    clients: Vec<Client>,
    /// A client with permission to query the replication backlog.
    admin: Option<Client>,
    pids: Vec<u32>,
    /// A temporary directory on the disk that the nodes use. `None` for an existing cluster.
    dir: Option<TempDir>,
    _cluster: Option<Cluster>,
}

/// Runs the benchmark until it completes or a shutdown signal arrives. An interrupted run leaves no
/// node process behind.
async fn run_until_interrupted(args: &Args) -> Result<BenchReport, String> {
    let mut signals = ShutdownSignals::new().map_err(|error| error.to_string())?;
    tokio::select! {
        report = run(args) => report,
        () = signals.recv() => Err("interrupted".to_owned()),
    }
}

async fn run(args: &Args) -> Result<BenchReport, String> {
    let target = if args.endpoints.is_empty() {
        start_cluster(args).await?
    } else {
        connect_to_cluster(args).await?
    };
    let bench = PhaseRunner {
        args,
        target: &target,
        keyspace: show_keyspace(&target, &args.keyspace).await?,
    };
    if args.transactions {
        bench.load(OpKind::Put).check_key_pairs()?;
    }
    let fdatasync = target
        .dir
        .as_ref()
        .map(|dir| fdatasync_latency::measure(dir.path(), FDATASYNC_WRITERS, FDATASYNC_TIME))
        .transpose()?;
    eprintln!("measuring sequential puts …");
    let single_put = bench.phase("single put", bench.single_put_load()).await.0;
    eprintln!("measuring puts …");
    let (puts, samples) = bench.phase("puts", bench.load(OpKind::Put)).await;
    let drained_after_s = match &target.admin {
        Some(client) => {
            replication_backlog::wait_for_drain(client, &args.keyspace, DRAIN_TIME_MAX).await
        }
        None => None,
    };
    let backlog = BacklogHistory {
        grows: replication_backlog::is_growing(&samples, puts.per_second),
        samples,
        drained_after_s,
    };
    let mut transactions = Vec::new();
    if args.transactions {
        for (name, kind) in TRANSACTIONS {
            eprintln!("{name} …");
            transactions.push(bench.phase(name, bench.load(kind)).await.0);
        }
        eprintln!("measuring puts again …");
        transactions.push(bench.phase("puts again", bench.load(OpKind::Put)).await.0);
    }
    eprintln!("measuring gets …");
    let gets = bench.phase("gets", bench.load(OpKind::Get)).await.0;
    let mut report = BenchReport {
        cluster: target.name.clone(),
        in_flight: args.in_flight,
        value_bytes: args.value_bytes,
        keys: args.keys,
        processors: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        fdatasync,
        single_put,
        puts,
        backlog,
        gets,
        transactions,
        verdicts: Vec::new(),
    };
    report.check_targets();
    Ok(report)
}

async fn show_keyspace(target: &BenchCluster, keyspace: &str) -> Result<Keyspace, String> {
    let client = target.admin.as_ref().ok_or("the cluster has no zones")?;
    let show = async |node: NodeAdmin| {
        let name = keyspace.to_owned();
        node.keyspace_show(KeyspaceShowRequest { name }).await
    };
    let shown = client.admin().any_node(show).await;
    let shown = shown.map_err(|error| error.to_string())?.keyspace;
    Ok(shown.ok_or("the node returned no keyspace")?)
}

struct PhaseRunner<'a> {
    args: &'a Args,
    target: &'a BenchCluster,
    keyspace: Keyspace,
}

impl PhaseRunner<'_> {
    fn load(&self, kind: OpKind) -> LoadSpec {
        let clients = match self.args.zones {
            ClientZones::All => self.target.clients.clone(),
            ClientZones::One => self.target.clients.iter().take(1).cloned().collect(),
        };
        LoadSpec {
            kind,
            clients,
            in_flight: self.args.in_flight,
            duration: Duration::from_secs(self.args.seconds),
            keys: self.args.keys,
            shared_keys: self.args.shared_keys,
            shards: self.keyspace.shards,
            has_hash_tags: self.keyspace.hash_tags,
            values: ValueGenerator::new(self.args.value_bytes),
            rate: self.args.rate,
        }
    }

    fn single_put_load(&self) -> LoadSpec {
        let load = self.load(OpKind::Put);
        LoadSpec {
            clients: load.clients.iter().take(1).cloned().collect(),
            in_flight: 1,
            duration: Duration::from_secs(self.args.single_seconds),
            rate: None,
            ..load
        }
    }

    async fn phase(
        &self,
        name: &'static str,
        load: LoadSpec,
    ) -> (PhaseResult, Vec<replication_backlog::BacklogSample>) {
        let before = CpuSample::now(&self.target.pids);
        let started = Instant::now();
        let deadline = started + load.duration;
        let (sampler, keyspace) = (self.target.admin.clone(), self.args.keyspace.clone());
        let sampler = tokio::task::spawn_local(async move {
            match sampler {
                Some(client) => {
                    replication_backlog::sample_until(&client, &keyspace, started, deadline).await
                }
                None => Vec::new(),
            }
        });
        let result: LoadResult = load.run().await;
        let cpu =
            CpuSample::now(&self.target.pids).since(&before, result.completed(), result.seconds);
        (
            PhaseResult::new(name, result, cpu),
            sampler.await.unwrap_or_default(),
        )
    }
}

async fn start_cluster(args: &Args) -> Result<BenchCluster, String> {
    let mut dir = tempfile::Builder::new();
    let dir = dir.prefix("kv-bench-");
    let dir = match &args.dir {
        Some(parent_dir) => dir.tempdir_in(parent_dir),
        None => dir.tempdir(),
    };
    let dir = dir.map_err(|error| {
        format!(
            "cannot create a temporary data directory (choose another location with --dir): {error}"
        )
    })?;
    let mut cluster = Cluster::create(&ClusterConfig {
        shape: args.cluster,
        program: args.node_bin.clone(),
        dir: dir.path().to_owned(),
        core_threads: args.core_threads,
        first_subnet: std::process::id().to_le_bytes()[0],
    })?;
    if args.tls {
        cluster = cluster.with_tls()?;
    }
    eprintln!(
        "starting a {} cluster (zones x nodes per zone) …",
        args.cluster
    );
    cluster.start_all().await?;
    let mut clients = Vec::new();
    for zone in cluster.topology.zones() {
        let client = cluster.client(&zone, CALL_TIME_MAX).await;
        clients.push(client.map_err(|error| error.to_string())?);
    }
    let admin = clients.first().cloned();
    if args.grants {
        clients = restricted_clients(&cluster, &clients).await?;
    }
    let pids = cluster.pids();
    eprintln!("node process ids: {pids:?}");
    Ok(BenchCluster {
        name: format!(
            "{} cluster (zones x nodes per zone) on loopback, --core-threads {} on each node{}{}",
            args.cluster,
            args.core_threads,
            if args.tls { ", TLS" } else { "" },
            if args.grants {
                ", with access control"
            } else {
                ""
            }
        ),
        clients,
        admin,
        pids,
        dir: Some(dir),
        _cluster: Some(cluster),
    })
}

/// Creates a user with minimal permissions, and returns one client for each zone that is
/// authenticated as that user.
async fn restricted_clients(cluster: &Cluster, clients: &[Client]) -> Result<Vec<Client>, String> {
    let first = clients.first().ok_or("the cluster has no zones")?;
    let created = restricted_user::create_user(&first.admin()).await;
    created.map_err(|error| error.to_string())?;
    let mut restricted = Vec::new();
    for zone in cluster.topology.zones() {
        let builder = cluster
            .client_builder(&zone)
            .user(restricted_user::USER, restricted_user::USER);
        let client = builder.timeout(CALL_TIME_MAX).connect().await;
        restricted.push(client.map_err(|error| error.to_string())?);
    }
    Ok(restricted)
}

async fn connect_to_cluster(args: &Args) -> Result<BenchCluster, String> {
    let connect = |zone: Option<String>| {
        let builder = Client::builder()
            .endpoints(args.endpoints.iter().cloned())
            .keyspace(&args.keyspace)
            .timeout(CALL_TIME_MAX);
        match zone {
            Some(zone) => builder.zone(zone).stay_in_zone(),
            None => builder,
        }
        .connect()
    };
    let bootstrap = connect(None).await.map_err(|error| error.to_string())?;
    let mut zones: Vec<String> = bootstrap
        .admin()
        .nodes()
        .into_iter()
        .map(|node| node.zone)
        .collect();
    zones.sort();
    zones.dedup();
    let mut clients = Vec::new();
    for zone in zones {
        clients.push(
            connect(Some(zone))
                .await
                .map_err(|error| error.to_string())?,
        );
    }
    Ok(BenchCluster {
        name: format!("cluster at {}", args.endpoints.join(",")),
        admin: clients.first().cloned(),
        clients,
        pids: Vec::new(),
        dir: None,
        _cluster: None,
    })
}
