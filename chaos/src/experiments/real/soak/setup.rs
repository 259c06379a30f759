//! The options and keyspaces of a soak test, and the `kv` command that administers its cluster.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use clap::{Args, value_parser};
use meridian_cluster::Cluster;
use meridian_tls::{CertFiles, CertReloader, Dialer};

const CERT: &str = "certs/experiment.crt";

pub(super) const ASYNC: &str = "carts";
pub(super) const SYNC: &str = "orders";
pub(super) const SNAPSHOT: &str = "prices";

/// Each keyspace with its options, and the number of zones that write to it.
pub(super) const KEYSPACES: [(&str, &str, usize); 3] = [
    (ASYNC, "--mode async", 3),
    (SYNC, "--mode sync", 3),
    (SNAPSHOT, "--mode snapshot --home zone-1", 1),
];

/// The arguments of `kv-chaos soak`.
#[derive(Debug, Args)]
#[non_exhaustive]
pub struct SoakArgs {
    /// Number of keys, which are divided among the three modes.
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(3_000..))]
    pub(super) keys: u32,
    /// Number of nodes in each of the three zones.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=9))]
    pub(super) nodes: u8,
    /// Duration of the mixed load. It runs longer if the steps need that. A twelfth of it is a partition.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(1..=600))]
    pub(super) minutes: u32,
    /// Number of clients for each keyspace in each zone that writes to it.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u16).range(1..=128))]
    pub(super) clients: u16,
    /// File for the HTML report.
    #[arg(long, default_value = "soak.html")]
    pub(super) report: PathBuf,
    /// Path of `kv-node`, with `kv` beside it. Default: `$KV_NODE_BIN`, or this program's directory.
    #[arg(long)]
    pub(super) node_bin: Option<PathBuf>,
}

impl SoakArgs {
    pub(super) fn duration(&self) -> Duration {
        Duration::from_mins(self.minutes.into())
    }

    /// Returns the time limit of one step: three minutes, and two for each million keys, beyond the partition.
    pub(super) fn step_timeout(&self) -> Duration {
        Duration::from_mins(3) + Duration::from_micros(120) * self.keys + self.duration() / 12
    }
}

/// Runs `kv` against the first zone, in the cluster's directory.
#[derive(Clone, Debug)]
pub(super) struct Kv {
    program: PathBuf,
    dir: PathBuf,
    endpoints: String,
}

impl Kv {
    pub(super) fn new(cluster: &Cluster, dir: PathBuf) -> Result<Self, String> {
        let program = cluster.program().with_file_name("kv");
        let nodes = cluster.topology.nodes();
        let in_first_zone = nodes
            .iter()
            .filter(|node| node.zone == cluster.first_zone());
        Ok(Self {
            program: program
                .canonicalize()
                .map_err(|error| format!("cannot find {}: {error}", program.display()))?,
            dir,
            endpoints: in_first_zone
                .map(meridian_cluster::topology::TopologyNode::addr)
                .collect::<Vec<_>>()
                .join(","),
        })
    }

    /// Returns a dialer with the same certificate.
    pub(super) fn dialer(&self) -> Result<Dialer, String> {
        let reloader = CertReloader::open(CertFiles::from_cert(self.dir.join(CERT)))
            .map_err(|error| error.to_string())?;
        Ok(Dialer {
            reloader: reloader.into(),
            node: None,
        })
    }

    /// Returns the standard output of `kv LINE`. The environment is cleared, because it may name another cluster.
    pub(super) async fn run(&self, line: &str) -> Result<String, String> {
        let output = tokio::process::Command::new(&self.program)
            .args(["--endpoints", &self.endpoints, "--cert", CERT])
            .args(line.split(' '))
            .env_clear()
            .env("HOME", &self.dir)
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|error| format!("cannot run {}: {error}", self.program.display()))?;

        let [out, errors] = [&output.stdout, &output.stderr]
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        if output.status.success() {
            Ok(out)
        } else {
            Err(format!(
                "`kv {line}` failed ({}): {out}{errors}",
                output.status
            ))
        }
    }

    /// Waits until every node serves, and every zone and mirror has the writes so far. The caller sets a deadline.
    pub(super) async fn await_recovery(&self) -> Result<(), String> {
        while self.run("health").await.is_err() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        self.run("lag --wait 24h").await.map(drop)
    }
}
