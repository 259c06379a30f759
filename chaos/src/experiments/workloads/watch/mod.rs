//! Checks that a watcher receives every change exactly once and in order.
//!
//! Writers in the home zone write consecutive numbers to each key, and a watcher there checks the numbers as they arrive. The watch
//! is repeatedly dropped in the middle of a batch and resumed.

mod sequence_checker;
mod writers;

use std::time::Duration;

use meridian_client::{Client, Revision, Watch, WatchQuery};
use meridian_core::catalog::Mode;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::stage::{Stage, error_text};
use super::workload::{CLIENTS, Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use sequence_checker::SequenceChecker;
use writers::FinalKeyState;

/// The maximum time to wait for the next batch of watch events, once the writers have finished.
const STALL_TIME_MAX: Duration = Duration::from_mins(1);
const PREFIX: &str = "watched-";

/// The workload `watch`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Watches {
    /// The number of writers, each with one write in flight.
    pub writers: u64,
    /// The watch is dropped and resumed each time that it has delivered this many changes.
    pub resume_every: u64,
}

impl Default for Watches {
    fn default() -> Self {
        Self {
            writers: 128,
            resume_every: 25_000,
        }
    }
}

impl Workload for Watches {
    fn profile(&self) -> Result<Profile, String> {
        check_range("writers", self.writers, CLIENTS)?;
        check_range("resume-every", self.resume_every, 1..=u64::MAX)?;
        Ok(Profile::new(
            Guarantee::Watches,
            &[Mode::Async, Mode::Sync, Mode::Snapshot],
        ))
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(run_on(self, stage))
    }
}

async fn run_on(settings: &Watches, stage: &Stage) -> Result<Findings, String> {
    let client = &stage.zone(stage.home)?.client;
    let (results, key_results) = watch::channel(None);
    let watcher =
        CheckingWatcher::start(client.clone(), settings.resume_every, key_results).await?;
    let mut watching = tokio::spawn(watcher.run());

    let writer = |number| writers::run_writer(number, client.clone(), stage.clone());
    let writers: JoinSet<_> = (1..=settings.writers).map(writer).collect();
    stage.begin();

    // A violation ends the watcher early.
    tokio::select! {
        written = writers.join_all() => drop(results.send_replace(Some(written.concat()))),
        findings = &mut watching => return findings.map_err(error_text),
    }
    watching.await.map_err(error_text)
}

/// A client that watches the writers' keys and checks the sequence of changes.
struct CheckingWatcher {
    client: Client,
    watch: Watch,
    sequence: SequenceChecker,
    /// Receives each key's last acknowledged value, after all writers have finished.
    key_results: watch::Receiver<Option<Vec<FinalKeyState>>>,
    /// The watch is dropped and resumed each time this many changes have been received.
    drop_every: u64,
    drops: u64,
    /// The name of the node that served the last batch of watch events.
    served_by: String,
    node_switches: u64,
}

impl CheckingWatcher {
    /// Starts the watch, and waits until it is established.
    async fn start(
        client: Client,
        drop_every: u64,
        key_results: watch::Receiver<Option<Vec<FinalKeyState>>>,
    ) -> Result<Self, String> {
        let mut watch = client.watch(WatchQuery::prefix(PREFIX));
        let first = watch.next_batch().await;
        let first = first.map_err(|error| error.to_string())?;
        Ok(Self {
            client,
            watch,
            sequence: SequenceChecker::default(),
            key_results,
            drop_every,
            drops: 0,
            served_by: first.served_by.node,
            node_switches: 0,
        })
    }

    /// Watches until all acknowledged writes have been received or a violation occurs.
    async fn run(mut self) -> Findings {
        let mut violations = Vec::new();
        while violations.is_empty() && !self.is_done() {
            if let Err(finding) = self.step().await {
                violations.push(finding);
            }
        }
        if self.key_results.borrow().is_some() {
            violations.extend(self.sequence.find_missing());
            violations.extend(self.sequence.find_unwritten());
        }
        let (acknowledged, unknown) = self.sequence.write_counts();
        let summary = format!(
            "the watch delivered {} changes for {acknowledged} acknowledged writes and {unknown} with unknown outcome; it \
             was restarted {} times and switched nodes {} times",
            self.sequence.changes_seen(),
            self.drops,
            self.node_switches
        );
        Findings {
            summary,
            violations,
            is_exercised: acknowledged > 0,
        }
    }

    fn is_done(&mut self) -> bool {
        if self.key_results.has_changed().unwrap_or(true)
            && let Some(written) = self.key_results.borrow_and_update().as_ref()
        {
            for (key, acknowledged, unknown) in written {
                self.sequence
                    .record_key_result(key, *acknowledged, *unknown);
            }
        }
        let all_written = self.key_results.borrow().is_some();
        all_written && self.sequence.find_missing().is_empty()
    }

    async fn step(&mut self) -> Result<(), String> {
        let is_written = self.key_results.borrow().is_some();
        let batch = tokio::select! {
            batch = self.watch.next_batch() => batch.map_err(|error| format!("the watch failed: {error}"))?,
            // All writers have finished. Return, so that the caller checks whether all their writes
            // have been received.
            Ok(()) = self.key_results.changed() => {
                self.key_results.mark_changed();
                return Ok(());
            }
            () = tokio::time::sleep(STALL_TIME_MAX), if is_written => return Err("timed out waiting for the next watch event".to_owned()),
        };
        if batch.served_by.node != self.served_by {
            self.served_by = batch.served_by.node;
            self.node_switches += 1;
        }
        for event in batch.events {
            let key = String::from_utf8_lossy(&event.key);
            let value = event.value.unwrap_or_default();
            let number = String::from_utf8_lossy(&value).parse::<u64>();
            let number = number
                .map_err(|error| format!("{key}: value {value:?} is not a number: {error}"))?;
            self.sequence.record_change(&key, number)?;
            if self.sequence.changes_seen().is_multiple_of(self.drop_every) {
                self.resume_after(event.revision);
                return Ok(());
            }
        }
        Ok(())
    }

    /// Replaces the watch with a new one that starts after `revision`. The rest of the current
    /// batch is discarded, so the new watch must deliver it again.
    fn resume_after(&mut self, revision: Revision) {
        self.drops += 1;
        let query = WatchQuery::prefix(PREFIX).after(revision);
        self.watch = self.client.watch(query);
    }
}
