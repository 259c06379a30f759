//! The readers of the workload `mirrors`. Each reader scans one mirror completely in a loop, and
//! checks every result.

use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use meridian_client::{Client, ReadLevel, ReadOptions, ScanQuery};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::consistency::KeyspaceContents;
use crate::experiments::workloads::stage::{OWNER_KEY, Stage};

/// The pause after each scan, whether it succeeded or failed.
const SCAN_PAUSE: Duration = Duration::from_millis(10);
/// The page size of a scan. It is small, so that one scan needs several requests.
const PAGE_SIZE: u32 = 50;
/// The maximum number of violations that one reader keeps.
const VIOLATIONS_MAX: usize = 20;

/// The statistics, violations and latest scan result of the task that reads one mirror.
#[derive(Debug, Default)]
pub(super) struct MirrorReaderState {
    pub(super) zone: String,
    pub(super) reads: u64,
    pub(super) generations: u64,
    /// One message for each violated guarantee.
    pub(super) violations: Vec<String>,
    last: Option<(u64, KeyspaceContents)>,
}

impl MirrorReaderState {
    /// Checks and records the result of one scan of the mirror. `generation` is the version number
    /// of the snapshot that served it.
    fn record_scan(
        &mut self,
        generation: u64,
        contents: KeyspaceContents,
        keys: usize,
        shards: usize,
    ) {
        self.reads += 1;
        let mut violations = contents.find_inconsistencies(keys, shards);
        if let Some((last, last_contents)) = &self.last {
            if generation < *last {
                violations.push(format!("the mirror went back to an older snapshot: it served version {generation} after version {last}"));
            }
            if generation == *last && contents != *last_contents {
                violations.push(
                    "two reads of the same snapshot of a mirror returned different data".to_owned(),
                );
            }
        }
        self.generations += u64::from(
            self.last
                .as_ref()
                .is_none_or(|(last, _)| *last != generation),
        );
        let zone = self.zone.clone();
        let violations = violations
            .into_iter()
            .map(|message| format!("{zone}, generation {generation}: {message}"));
        self.violations.extend(violations);
        self.violations.truncate(VIOLATIONS_MAX);
        self.last = Some((generation, contents));
    }

    /// Records a violation for a response that is wrong regardless of other scans, such as one with
    /// a key that no client wrote.
    fn record_invalid_response(&mut self, message: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(format!("{}: {message}", self.zone));
        }
    }
}

/// The running tasks that scan the mirrors, one per mirror.
pub(super) struct MirrorReaders {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
    states: Vec<Arc<Mutex<MirrorReaderState>>>,
}

impl MirrorReaders {
    /// Starts one reader for each zone except the home zone. Each chain has `keys` keys.
    pub(super) fn start(stage: &Stage, keys: usize) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (mut tasks, mut states) = (Vec::new(), Vec::new());
        for (index, zone) in stage
            .zones
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != stage.home)
        {
            let state = Arc::new(Mutex::new(MirrorReaderState {
                zone: zone.name.clone(),
                ..MirrorReaderState::default()
            }));
            states.push(Arc::clone(&state));
            tasks.push(tokio::spawn(run_reader(
                (stage.clone(), index),
                zone.client.clone(),
                state,
                keys,
                stopped.clone(),
            )));
        }
        Self {
            stop,
            tasks,
            states,
        }
    }

    /// Returns whether the latest scan of every mirror returned exactly `contents`.
    pub(super) fn have_all_read(&self, contents: &KeyspaceContents) -> bool {
        self.states.iter().all(|state| {
            let state = state.lock();
            state
                .last
                .as_ref()
                .is_some_and(|(_, last_contents)| last_contents == contents)
        })
    }

    /// Returns the number of different snapshots that the reader of `zone` has checked.
    pub(super) fn generations_read(&self, zone: &str) -> u64 {
        let states = self.states.iter();
        let states = states.map(|state| state.lock());
        let states = states.filter(|state| state.zone == zone);
        states.map(|state| state.generations).sum()
    }

    /// Stops the readers, and returns their results.
    pub(super) async fn finish(self) -> Result<Vec<MirrorReaderState>, String> {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.map_err(|error| error.to_string())?;
        }
        let state = self.states.iter();
        let state = state.map(|state| std::mem::take(&mut *state.lock()));
        Ok(state.collect())
    }
}

async fn run_reader(
    (stage, zone): (Stage, usize),
    client: Client,
    state: Arc<Mutex<MirrorReaderState>>,
    keys: usize,
    stopped: watch::Receiver<bool>,
) {
    let shards = stage.shards.saturating_as();
    while !*stopped.borrow() {
        let call_ns = stage.session.now_ns();
        let result = scan_mirror(&client).await;
        {
            let mut state = state.lock();
            match result {
                Ok(Some((generation, contents))) => {
                    state.record_scan(generation, contents, keys, shards);
                    stage.record(zone, false, call_ns, None);
                }
                Ok(None) => {}
                Err(ScanError::Rejected(reason)) => {
                    stage.record(zone, false, call_ns, Some(&reason));
                }
                Err(ScanError::InvalidResponse(message)) => state.record_invalid_response(message),
            }
        }
        tokio::time::sleep(SCAN_PAUSE).await;
    }
}

/// The reason why a scan produced no contents to check.
enum ScanError {
    Rejected(String),
    InvalidResponse(String),
}

/// Scans a mirror completely, and returns its generation and contents. Returns `None` if the mirror
/// is empty.
async fn scan_mirror(client: &Client) -> Result<Option<(u64, KeyspaceContents)>, ScanError> {
    let mut scan = client.scan(ScanQuery {
        page_size: PAGE_SIZE,
        read: ReadOptions::level(ReadLevel::Eventual),
        ..ScanQuery::default()
    });
    let mut contents = KeyspaceContents::default();
    let mut scan_generation = None;
    loop {
        let page = scan.next_page().await;
        let page = page.map_err(|error| ScanError::Rejected(error.reason().to_owned()))?;
        let Some(page) = page else {
            return Ok(scan_generation.map(|generation| (generation, contents)));
        };
        for entry in page
            .entries
            .into_iter()
            .filter(|entry| entry.key != OWNER_KEY.as_bytes())
        {
            let generation = entry.mirror.as_ref().map(|stamp| stamp.generation);
            let generation = generation.ok_or_else(|| {
                ScanError::InvalidResponse(
                    "a response from a mirror does not include the version of its snapshot"
                        .to_owned(),
                )
            })?;
            if *scan_generation.get_or_insert(generation) != generation {
                return Err(ScanError::InvalidResponse(
                    "the pages of one scan came from two different snapshots of the mirror"
                        .to_owned(),
                ));
            }
            let value = entry.value().cloned().unwrap_or_default();
            contents
                .record(&entry.key, &value)
                .map_err(ScanError::InvalidResponse)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::consistency::indexed_key;
    use super::*;

    fn contents(number: u64) -> KeyspaceContents {
        let mut contents = KeyspaceContents::default();
        for index in 0..2 {
            let value = number.to_string();
            contents
                .record(indexed_key("batch-0", index).as_bytes(), value.as_bytes())
                .unwrap();
        }
        contents
    }

    fn count_violations(scans: &[(u64, u64)]) -> usize {
        let mut state = MirrorReaderState::default();
        for (generation, number) in scans {
            state.record_scan(*generation, contents(*number), 2, 2);
        }
        state.violations.len()
    }

    #[test]
    fn generations_must_not_go_back_or_change_their_contents() {
        assert_eq!(count_violations(&[(1, 1), (1, 1), (3, 2)]), 0);
        assert_eq!(count_violations(&[(2, 2), (1, 1)]), 1);
        assert_eq!(count_violations(&[(2, 2), (2, 1)]), 1);
    }
}
