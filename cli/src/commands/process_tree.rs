//! Tracks a child command and all of its descendant processes, which are found through `/proc`.
//!
//! `kv` registers as a subreaper, so orphaned descendants are reparented to it. No process can
//! therefore escape, except one that changes its user and so cannot be signalled.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid,
};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

/// Interval between checks for whether all processes have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A spawned command and all of its descendant processes.
pub(super) struct ProcessTree {
    child: Child,
    /// Child processes of `kv` that do not belong to this tree, such as the nodes of a demo
    /// cluster.
    unrelated: BTreeSet<i32>,
}

impl ProcessTree {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        let unrelated = children(&process_table(), getpid().as_raw_pid()).collect();
        set_child_subreaper(Some(getpid()))?;
        let child = command.kill_on_drop(true).spawn()?;
        Ok(Self { child, unrelated })
    }

    /// Waits for the command to exit, and then for all descendants that it left running. Returns
    /// the command's exit status.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait().await?;
        while !self.processes().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(status)
    }

    /// Sends `signal` to every process in the tree.
    pub(super) fn signal(&self, signal: Signal) {
        for pid in self.processes() {
            // The call fails if the process has already exited, which is harmless.
            let _ignored = kill_process(pid, signal);
        }
    }

    /// Sends SIGTERM to every process, and SIGKILL to those still running after `grace`. Returns
    /// once all have exited.
    pub(super) async fn terminate(&mut self, grace: Duration) -> io::Result<()> {
        self.signal(Signal::TERM);
        let deadline = Instant::now() + grace;
        while self.child.try_wait()?.is_none() || !self.processes().is_empty() {
            if Instant::now() >= deadline {
                self.signal(Signal::KILL);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the running processes of the tree, including the command itself.
    fn processes(&self) -> Vec<Pid> {
        let (parents, own) = (process_table(), getpid().as_raw_pid());
        let own = children(&parents, own).filter(|pid| !self.unrelated.contains(pid));
        let found = with_descendants(&parents, own.collect());
        let command = self.child.id().and_then(|id| i32::try_from(id).ok());
        let is_running = |pid: &i32| {
            let has_exited = parents.get(pid).is_some_and(|(_, has_exited)| *has_exited);
            if has_exited && Some(*pid) != command {
                // Reap the zombie: an orphan that was reparented to `kv` has no other parent to do
                // so.
                let _ignored = waitpid(Pid::from_raw(*pid), WaitOptions::NOHANG);
            }
            !has_exited
        };
        let running = found.into_iter().filter(is_running);
        running.filter_map(Pid::from_raw).collect()
    }
}

/// Returns a map from the id of every process to its parent's id and whether the process is a
/// zombie.
fn process_table() -> BTreeMap<i32, (i32, bool)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let parent = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        // The process name in parentheses may contain any character, so split at the last `)`.
        let (_, rest) = stat.rsplit_once(')')?;
        let mut fields = rest.split_whitespace();
        let has_exited = matches!(fields.next()?, "Z" | "X");
        Some((pid, (fields.next()?.parse().ok()?, has_exited)))
    };
    entries.filter_map(parent).collect()
}

fn children(parents: &BTreeMap<i32, (i32, bool)>, parent_pid: i32) -> impl Iterator<Item = i32> {
    let matching = parents
        .iter()
        .filter(move |(_, (parent, _))| *parent == parent_pid);
    matching.map(|(pid, _)| *pid)
}

/// Immediately kills a process and all of its descendants with SIGKILL.
pub(super) fn kill_tree(process: Option<u32>) {
    let parents = process_table();
    let first = process.and_then(|id| i32::try_from(id).ok());
    let found = with_descendants(&parents, first.into_iter().collect());
    for pid in found.into_iter().filter_map(Pid::from_raw) {
        let _ignored = kill_process(pid, Signal::KILL);
    }
}

fn with_descendants(parents: &BTreeMap<i32, (i32, bool)>, mut found: Vec<i32>) -> Vec<i32> {
    let mut next = 0;
    while let Some(pid) = found.get(next).copied() {
        found.extend(children(parents, pid));
        next += 1;
    }
    found
}
