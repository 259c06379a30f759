//! `kv-chaos locks`: several processes compete for one lease, and access a resource with its
//! fencing token. Some holders are paused for longer than the lease's TTL.
//!
//! A lease alone does not protect a resource from a holder that was paused and does not know that
//! its lease has expired. The fencing token does, provided that tokens only increase and no two
//! holders get the same token. The resource is a register inside this program, not in Meridian. It
//! represents an external system that checks fencing tokens.
//!
//! `contender` implements one competing process, `fenced_register` implements the resource and
//! pauses the holders, and `checker` lists and checks the guarantees.

mod checker;
mod contender;
mod fenced_register;

use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use meridian_cluster::topology::ClusterShape;
use meridian_cluster::{Cluster, ClusterConfig};
use tokio::net::UnixListener;

use super::harness::{ClientThreads, report_error, report_violations, run_in_temp_dir};
use fenced_register::FencedRegister;

pub use contender::contend;

/// The time that each acquisition of the lease adds to the experiment's time limit, in
/// milliseconds.
const ACQUISITION_MS_MAX: u64 = 2_000;
/// The fixed part of the experiment's time limit, to which a time per lease acquisition is added.
const EXTRA_TIME: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Lets processes contend for a lease, and judges their tokens.
#[derive(Clone, Debug, Args)]
pub struct LocksArgs {
    /// Random seed for the length of the pauses.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Total number of times to acquire the lease.
    #[arg(long, default_value_t = 1000)]
    pub acquisitions: u64,
    /// Number of processes that compete for the lease.
    #[arg(long, default_value_t = 16)]
    pub contenders: u32,
    /// TTL of the lease, in milliseconds or with a unit, such as 1s or 500ms.
    #[arg(long, default_value = "1s", value_parser = parse_millis)]
    pub ttl: u64,
    /// Pause one in this many lease holders for longer than the TTL. 0 disables pauses.
    #[arg(long, default_value_t = 10)]
    pub pause_one_in: u64,
    /// Cluster size as ZONESxNODES, for example 1x3.
    #[arg(long, default_value = "1x3")]
    pub cluster: ClusterShape,
    /// Number of core threads per node.
    #[arg(long, default_value_t = 1)]
    pub core_threads: u32,
    /// Path of the `kv-node` binary. Default: `$KV_NODE_BIN`, or `kv-node` in this program's directory.
    #[arg(long)]
    pub node_bin: Option<PathBuf>,
}

impl LocksArgs {
    /// Returns the command line that repeats this experiment.
    pub fn command_line(&self) -> String {
        let Self {
            seed,
            acquisitions,
            contenders,
            ttl,
            pause_one_in,
            cluster,
            core_threads,
            node_bin: _,
        } = self;
        format!(
            "kv-chaos locks --seed {seed} --acquisitions {acquisitions} --contenders {contenders} --ttl {ttl}ms \
             --pause-one-in {pause_one_in} --cluster {cluster} --core-threads {core_threads}"
        )
    }
}

/// Arguments of one contender process.
#[derive(Clone, Debug, Args)]
pub struct ContendArgs {
    /// Comma-separated node addresses, each as HOST:PORT.
    #[arg(long, value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Unix socket of the test resource that checks fencing tokens.
    #[arg(long)]
    pub register: PathBuf,
    /// TTL of the lease, in milliseconds.
    #[arg(long)]
    pub ttl_ms: u64,
    /// Index of this process among the contenders.
    #[arg(long)]
    pub number: u32,
}

fn parse_millis(text: &str) -> Result<u64, String> {
    let (number, unit) = match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(number), _) => (number, 1),
        (None, Some(number)) => (number, 1000),
        (None, None) => (text, 1),
    };
    let number: u64 = number.parse().map_err(|_error| {
        format!("invalid duration {text:?}, expected a value such as 1s or 500ms")
    })?;
    number
        .checked_mul(unit)
        .filter(|ms| *ms > 0)
        .ok_or_else(|| format!("duration {text:?} is zero or too large"))
}

/// Runs the experiment. The exit code is 0 if all guarantees held, 1 if one was violated, and 2 if
/// the experiment could not be run.
#[expect(
    clippy::print_stdout,
    reason = "a command line tool reports on standard output"
)]
pub fn main(args: &LocksArgs) -> ExitCode {
    println!("seed {}", args.seed);
    let verdict = match run_in_temp_dir("locks", ClientThreads::Workers(1), async |dir| {
        run_in_dir(args, dir).await
    }) {
        Ok(verdict) => verdict,
        Err(message) => return report_error(&message),
    };

    println!("{}", verdict.summary());
    let guarantee = "no two lease holders used the same fencing token, and no action with an outdated token was accepted";
    let code = report_violations(&verdict.findings, guarantee);
    println!("{}", args.command_line());
    code
}

async fn run_in_dir(
    args: &LocksArgs,
    dir: &std::path::Path,
) -> Result<checker::LockCheckResult, String> {
    let config = ClusterConfig::new(args.cluster, args.node_bin.clone(), dir, args.core_threads);
    let mut cluster = Cluster::launch(&config).await?;
    let socket = dir.join("register");
    let listener = UnixListener::bind(&socket).map_err(|error| error.to_string())?;
    let register = Arc::new(FencedRegister::new(args));
    let server = tokio::spawn(Arc::clone(&register).serve(listener));
    let zone = cluster.first_zone();
    let nodes = cluster.topology.nodes().into_iter();
    let endpoints: Vec<String> = nodes
        .filter(|node| node.zone == zone)
        .map(|node| node.addr())
        .collect();
    let mut contenders = Contenders::start(args, &endpoints, &socket)?;
    let wait_result = contenders.wait(args, &register).await;
    server.abort();
    drop(contenders);
    wait_result?;
    cluster.check_running()?;
    Ok(checker::check_events(&register.events()))
}

/// The child processes that compete for the lease. Dropping this value kills them.
struct Contenders(Vec<Child>);

impl Contenders {
    fn start(
        args: &LocksArgs,
        endpoints: &[String],
        register: &std::path::Path,
    ) -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut started = Self(Vec::new());
        for number in 0..args.contenders {
            let child = Command::new(&program)
                .arg("contend")
                .args(["--endpoints", &endpoints.join(",")])
                .arg("--register")
                .arg(register)
                .args(["--ttl-ms", &args.ttl.to_string()])
                .args(["--number", &number.to_string()])
                .stdin(Stdio::null())
                .spawn()
                .map_err(|error| format!("{}: {error}", program.display()))?;
            started.0.push(child);
        }
        Ok(started)
    }

    /// Waits until all processes that compete for the lease have exited. Fails if one of them
    /// fails, or on timeout.
    async fn wait(&mut self, args: &LocksArgs, register: &FencedRegister) -> Result<(), String> {
        let timeout = EXTRA_TIME
            + Duration::from_millis(ACQUISITION_MS_MAX.saturating_mul(args.acquisitions));
        let deadline = Instant::now() + timeout;
        loop {
            let mut running = false;
            for child in &mut self.0 {
                match child.try_wait() {
                    Ok(None) => running = true,
                    Ok(Some(status)) if status.success() => {}
                    Ok(Some(status)) => {
                        return Err(format!(
                            "a client process of the lock test failed with {status}"
                        ));
                    }
                    Err(error) => return Err(error.to_string()),
                }
            }
            if !running {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let acquired = register.acquisition_count();
                return Err(format!(
                    "timed out after {timeout:?}, with only {acquired} of the requested lease acquisitions completed"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Contenders {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // Ignore errors, because the child may have exited already. SIGKILL also terminates a
            // paused child.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_with_and_without_a_unit() {
        assert_eq!(
            (parse_millis("1s"), parse_millis("250ms"), parse_millis("7")),
            (Ok(1000), Ok(250), Ok(7))
        );
        for bad in ["", "s", "0", "1m", "-1s"] {
            assert!(parse_millis(bad).is_err(), "{bad:?}");
        }
    }
}
