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

use super::plan::Node;

const POLL: Duration = Duration::from_millis(10);
const LOG_LINES_SHOWN: usize = 12;

/// The paths and options with which a node process is started.
#[derive(Clone, Debug)]
pub struct Places {
    /// The path of the `kv-node` binary.
    pub program: PathBuf,
    /// The path of the cluster file.
    pub cluster_file: PathBuf,
    /// The node's data directory.
    pub data: PathBuf,
    /// The file that receives the node's standard output.
    pub output: PathBuf,
    /// The file that receives the node's log. A restarted node appends to it.
    pub log: PathBuf,
    /// The number of core threads.
    pub core_threads: u32,
    /// Whether the node allows network fault injection.
    pub faults: bool,
    /// Whether the node listens for Redis clients.
    pub redis: bool,
    /// The node's configuration file, if it has one.
    pub config: Option<PathBuf>,
}

/// A `kv-node` child process. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    child: Child,
}

impl Process {
    /// Spawns the process for `node`, without waiting until it is ready.
    pub fn start(node: &Node, places: &Places) -> io::Result<Self> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&places.log)?;
        let child = Command::new(&places.program)
            .arg("--cluster")
            .arg(&places.cluster_file)
            .args(["--node", &node.name])
            .arg("--data")
            .arg(&places.data)
            .args(["--core-threads", &places.core_threads.to_string()])
            .args(places.faults.then_some("--allow-fault-injection"))
            .args(
                places
                    .redis
                    .then(|| format!("--redis-addr={}", node.redis_addr())),
            )
            .args(
                places
                    .config
                    .iter()
                    .flat_map(|file| ["--config".as_ref(), file.as_os_str()]),
            )
            .stdin(Stdio::null())
            .stdout(File::create(&places.output)?)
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
    pub fn pause(&self, still: bool) -> io::Result<()> {
        let pid = rustix::process::Pid::from_child(&self.child);
        let signal = if still { Signal::STOP } else { Signal::CONT };
        rustix::process::kill_process(pid, signal).map_err(io::Error::from)
    }

    /// Kills the process with SIGKILL, as in a crash, and waits until it has exited.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(drop)
    }

    /// Waits until the node prints the line `READY …`.
    pub async fn ready(&mut self, places: &Places, within: Duration) -> Result<(), String> {
        let until = Instant::now() + within;
        loop {
            let said = std::fs::read_to_string(&places.output).unwrap_or_default();
            if said.lines().any(|line| line.starts_with("READY ")) {
                return Ok(());
            }
            if !self.is_running() {
                return Err(format!("the process exited\n{}", last_lines(&places.log)));
            }
            if Instant::now() >= until {
                return Err(format!(
                    "timed out waiting for the process to become ready\n{}",
                    last_lines(&places.log)
                ));
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.is_running() {
            // Ignore the error: the process is no longer needed, and a process that cannot be
            // killed has already exited.
            drop(self.kill());
        }
    }
}

/// Returns the last lines of a log file, for use in an error message.
pub fn last_lines(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    let skipped = lines.len().saturating_sub(LOG_LINES_SHOWN);
    lines
        .into_iter()
        .skip(skipped)
        .collect::<Vec<_>>()
        .join("\n")
}
