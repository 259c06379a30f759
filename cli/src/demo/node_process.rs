//! A handle to one `kv-node` process, which was either started by this process or found by its
//! process id.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::topology::DemoNode;
use crate::exit::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of log lines to print when a node fails to start.
const LOG_TAIL_LINES: usize = 8;

/// The paths that a node uses: its binary, cluster file, data directory, standard output and log.
#[derive(Clone, Debug)]
pub(super) struct NodePaths {
    pub(super) program: PathBuf,
    pub(super) cluster_file: PathBuf,
    pub(super) data: PathBuf,
    pub(super) output: PathBuf,
    pub(super) log: PathBuf,
}

/// A handle to a `kv-node` process.
pub(super) struct DemoNodeProcess {
    pub(super) pid: i32,
    /// The child process, or `None` if another `kv` process started the node.
    child: Option<Child>,
}

impl DemoNodeProcess {
    /// Starts a node in its own process group, so that it does not receive Ctrl-C from the
    /// terminal.
    pub(super) fn start(node: &DemoNode, paths: &NodePaths) -> Result<Self, Failure> {
        let start_failure = |error: io::Error| {
            Failure::other(format!("cannot start {}: {error}", paths.program.display()))
        };
        std::fs::create_dir_all(&paths.data).map_err(start_failure)?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&paths.log);
        let mut command = Command::new(&paths.program);
        // Inherited `KV_NODE_*` variables were meant for another node, so remove them.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("KV_NODE_") {
                command.env_remove(name);
            }
        }
        let child = command
            .arg("--cluster")
            .arg(&paths.cluster_file)
            .args(["--node", &node.name])
            .arg("--data")
            .arg(&paths.data)
            .args(["--redis-addr", &node.redis_addr()])
            .args(["--allow-fault-injection", "--core-threads", "1"])
            .stdin(Stdio::null())
            .stdout(File::create(&paths.output).map_err(start_failure)?)
            .stderr(log.map_err(start_failure)?)
            .process_group(0)
            .spawn()
            .map_err(start_failure)?;
        let pid = i32::try_from(child.id()).map_err(|error| Failure::other(error.to_string()))?;
        Ok(Self {
            pid,
            child: Some(child),
        })
    }

    /// Returns the process `pid` if it is still the node with the data directory `data`.
    pub(super) fn find(pid: i32, data: &Path) -> Option<Self> {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let mut arguments = command.split(|byte| *byte == 0);
        let data = data.as_os_str().as_encoded_bytes();
        arguments
            .any(|argument| argument == data)
            .then_some(Self { pid, child: None })
    }

    pub(super) fn is_running(&mut self) -> bool {
        match &mut self.child {
            Some(child) => matches!(child.try_wait(), Ok(None)),
            None => is_alive(self.pid),
        }
    }

    /// Sends `signal` to the process and returns whether that succeeded. The process may have
    /// exited already.
    pub(super) fn signal(&self, signal: Signal) -> bool {
        Pid::from_raw(self.pid).is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    /// Kills the process with SIGKILL and waits for it to exit.
    pub(super) async fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait_for_exit(Duration::from_secs(10)).await;
    }

    /// Waits for the process to exit. Returns `false` if it is still running after `timeout`.
    pub(super) async fn wait_for_exit(&mut self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while self.is_running() {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Waits until the node prints its `READY` line. Fails if the node exits first or `timeout`
    /// elapses.
    pub(super) async fn wait_until_ready(
        &mut self,
        node: &DemoNode,
        paths: &NodePaths,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + timeout;
        loop {
            let output = std::fs::read_to_string(&paths.output).unwrap_or_default();
            if output.lines().any(|line| line.starts_with("READY ")) {
                return Ok(());
            }
            let reason = if !self.is_running() {
                "the process exited"
            } else if Instant::now() >= deadline {
                "timed out waiting for the process to become ready"
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let log = last_lines(&paths.log);
            return Err(Failure::other(format!(
                "node {} did not start: {reason}\n{log}",
                node.name
            )));
        }
    }
}

/// Returns whether the process `pid` exists and is not a zombie.
fn is_alive(pid: i32) -> bool {
    let Ok(status) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else {
        return false;
    };
    let state = status
        .rsplit(')')
        .next()
        .and_then(|rest| rest.split_whitespace().next());
    state.is_some_and(|state| state != "Z")
}

fn last_lines(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    let skipped = lines.len().saturating_sub(LOG_TAIL_LINES);
    lines
        .into_iter()
        .skip(skipped)
        .collect::<Vec<_>>()
        .join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrelated_process_is_not_mistaken_for_the_node() {
        let own_pid = i32::try_from(std::process::id()).unwrap();
        assert!(DemoNodeProcess::find(own_pid, Path::new("/nowhere/at/all")).is_none());
        assert!(is_alive(own_pid));
    }

    #[tokio::test]
    async fn node_that_exits_immediately_is_reported_with_its_log() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        let paths = NodePaths {
            program: PathBuf::from("/bin/false"),
            cluster_file: path_of("cluster.toml"),
            data: path_of("data"),
            output: path_of("output"),
            log: path_of("log"),
        };
        std::fs::write(&paths.log, "why it failed\n").unwrap();
        let topology = super::super::topology::DemoTopology {
            subnet: 1,
            nodes_per_zone: 1,
        };
        let node = &topology.nodes()[0];
        let mut process = DemoNodeProcess::start(node, &paths).unwrap();
        let failure = process
            .wait_until_ready(node, &paths, Duration::from_secs(20))
            .await
            .unwrap_err();
        let text = crate::human_format::failure(&failure).unwrap();
        assert!(
            text.contains("the process exited") && text.contains("why it failed"),
            "{text}"
        );
    }
}
