//! Starts one `kv-node` process, waits until it is ready, and kills it.
//!
//! Invariant: only a process that this module started is ever killed, and only through its child
//! handle. A signal therefore never reaches an unrelated process that has reused the pid.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::topology::TopologyNode;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const LOG_TAIL_LINES: usize = 12;

/// The paths and options with which a node process is started.
#[derive(Clone, Debug)]
pub struct LaunchConfig {
    /// The path of the `kv-node` binary.
    pub program: PathBuf,
    /// The path of the cluster file, which lists the cluster's zones and nodes.
    pub cluster_file: PathBuf,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The file that receives the node's standard output.
    pub output: PathBuf,
    /// The file that receives the node's log. A restarted node appends to it.
    pub log: PathBuf,
    /// The number of core threads.
    pub core_threads: u32,
    /// Whether the node allows network fault injection.
    pub allow_faults: bool,
    /// Whether the node listens for Redis clients.
    pub redis: bool,
    /// The node's configuration file, if it has one.
    pub config: Option<PathBuf>,
    /// The bug to turn on in the Redis front end, if the binary contains injected bugs.
    pub injected_bug: Option<String>,
}

/// A `kv-node` child process. Dropping it kills the process.
#[derive(Debug)]
pub struct NodeProcess {
    child: Child,
}

impl NodeProcess {
    /// Spawns the process for `node`, without waiting until it is ready.
    pub fn start(node: &TopologyNode, launch: &LaunchConfig) -> io::Result<Self> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&launch.log)?;
        let child = Command::new(&launch.program)
            .arg("--cluster")
            .arg(&launch.cluster_file)
            .args(["--node", &node.name])
            .arg("--data")
            .arg(&launch.data_dir)
            .args(["--core-threads", &launch.core_threads.to_string()])
            .args(launch.allow_faults.then_some("--allow-fault-injection"))
            .args(
                launch
                    .redis
                    .then(|| format!("--redis-addr={}", node.redis_addr())),
            )
            .args(
                launch
                    .config
                    .iter()
                    .flat_map(|file| ["--config".as_ref(), file.as_os_str()]),
            )
            .envs(
                launch
                    .injected_bug
                    .iter()
                    .map(|bug| ("MERIDIAN_INJECTED_BUG", bug)),
            )
            .stdin(Stdio::null())
            .stdout(File::create(&launch.output)?)
            .stderr(log)
            .spawn()?;
        Ok(Self { child })
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns whether the process has not exited yet.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Pauses the process with SIGSTOP (`paused` is `true`), or resumes it with SIGCONT.
    pub fn pause(&self, paused: bool) -> io::Result<()> {
        let pid = rustix::process::Pid::from_child(&self.child);
        let signal = if paused { Signal::STOP } else { Signal::CONT };
        rustix::process::kill_process(pid, signal).map_err(io::Error::from)
    }

    /// Kills the process with SIGKILL, as in a crash, and waits until it has exited.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(drop)
    }

    /// Waits until the node prints the line `READY …`.
    pub async fn wait_ready(
        &mut self,
        launch: &LaunchConfig,
        timeout: Duration,
    ) -> Result<(), String> {
        let deadline = Instant::now() + timeout;
        loop {
            let output = std::fs::read_to_string(&launch.output).unwrap_or_default();
            if output.lines().any(|line| line.starts_with("READY ")) {
                return Ok(());
            }
            if !self.is_running() {
                return Err(format!("the process exited\n{}", log_tail(&launch.log)));
            }
            if Instant::now() >= deadline {
                return Err(format!(
                    "timed out waiting for the process to become ready\n{}",
                    log_tail(&launch.log)
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if self.is_running() {
            // Ignore the error: the process is no longer needed, and a process that cannot be
            // killed has already exited.
            drop(self.kill());
        }
    }
}

/// Returns the last lines of a log file, for use in an error message.
pub fn log_tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    let skipped = lines.len().saturating_sub(LOG_TAIL_LINES);
    lines
        .into_iter()
        .skip(skipped)
        .collect::<Vec<_>>()
        .join("\n")
}
