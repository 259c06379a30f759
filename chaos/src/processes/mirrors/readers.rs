//! The readers of the mirror experiment. Each reader scans one mirror completely in a loop, and
//! checks every result.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use meridian_client::{Client, ReadLevel, ReadOptions, ScanQuery};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::cut::Contents;

/// The pause after each scan, whether it succeeded or failed.
const PAUSE: Duration = Duration::from_millis(10);
/// The page size of a scan. It is small, so that one scan needs several requests.
const PAGE: u32 = 50;
/// The maximum number of violations that one reader keeps.
const FOUND_MAX: usize = 20;

/// The statistics, violations and latest result of one reader.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) zone: String,
    pub(super) reads: u64,
    pub(super) generations: u64,
    /// The number of failed scans, by error reason.
    pub(super) refused: BTreeMap<String, u64>,
    /// One message for each violated guarantee.
    pub(super) found: Vec<String>,
    last: Option<(u64, Contents)>,
}

impl Seen {
    /// Checks and records the contents that the mirror returned for `generation`.
    fn note(&mut self, generation: u64, contents: Contents, keys: usize, shards: usize) {
        self.reads += 1;
        let mut found = contents.mixed(keys, shards);
        if let Some((last, shown)) = &self.last {
            if generation < *last {
                found.push(format!("the mirror went back to an older snapshot: it served version {generation} after version {last}"));
            }
            if generation == *last && contents != *shown {
                found.push(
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
        let found = found
            .into_iter()
            .map(|what| format!("{zone}, generation {generation}: {what}"));
        self.found.extend(found);
        self.found.truncate(FOUND_MAX);
        self.last = Some((generation, contents));
    }

    /// Records a response that is invalid in itself as a violation.
    fn strange(&mut self, what: String) {
        if self.found.len() < FOUND_MAX {
            self.found.push(format!("{}: {what}", self.zone));
        }
    }
}

/// The running reader tasks.
pub(super) struct Readers {
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
    seen: Vec<Arc<Mutex<Seen>>>,
}

impl Readers {
    /// Starts one reader for each zone except the home zone.
    pub(super) fn begin(
        zones: &[String],
        clients: &[Client],
        (home, sizes): (usize, (usize, usize)),
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (mut tasks, mut all) = (Vec::new(), Vec::new());
        let mirrors = zones.iter().zip(clients).enumerate();
        for (_, (zone, client)) in mirrors.filter(|(zone, _)| *zone != home) {
            let seen = Arc::new(Mutex::new(Seen {
                zone: zone.clone(),
                ..Seen::default()
            }));
            all.push(Arc::clone(&seen));
            tasks.push(tokio::spawn(read(
                client.clone(),
                seen,
                sizes,
                stopped.clone(),
            )));
        }
        Self {
            stop,
            tasks,
            seen: all,
        }
    }

    /// Returns whether the latest scan of every mirror returned exactly `contents`.
    pub(super) fn show(&self, contents: &Contents) -> bool {
        self.seen.iter().all(|seen| {
            let seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            seen.last
                .as_ref()
                .is_some_and(|(_, shown)| shown == contents)
        })
    }

    /// Stops the readers, and returns their results.
    pub(super) async fn end(self) -> Result<Vec<Seen>, String> {
        self.stop.send_replace(true);
        for task in self.tasks {
            task.await.map_err(|error| error.to_string())?;
        }
        let seen = self.seen.iter();
        let seen = seen
            .map(|seen| std::mem::take(&mut *seen.lock().unwrap_or_else(PoisonError::into_inner)));
        Ok(seen.collect())
    }
}

async fn read(
    client: Client,
    seen: Arc<Mutex<Seen>>,
    sizes: (usize, usize),
    stopped: watch::Receiver<bool>,
) {
    let (keys, shards) = sizes;
    while !*stopped.borrow() {
        let shown = shown(&client).await;
        {
            let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
            match shown {
                Ok(Some((generation, contents))) => seen.note(generation, contents, keys, shards),
                Ok(None) => {}
                Err(Unread::Refused(reason)) => *seen.refused.entry(reason).or_default() += 1,
                Err(Unread::Strange(what)) => seen.strange(what),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The reason why a scan produced no contents to check.
enum Unread {
    Refused(String),
    Strange(String),
}

/// Scans a mirror completely, and returns its generation and contents. Returns `None` if the mirror
/// is empty.
async fn shown(client: &Client) -> Result<Option<(u64, Contents)>, Unread> {
    let mut scan = client.scan(ScanQuery {
        page_size: PAGE,
        read: ReadOptions::level(ReadLevel::Eventual),
        ..ScanQuery::default()
    });
    let mut contents = Contents::default();
    let mut of = None;
    loop {
        let page = scan.next_page().await;
        let page = page.map_err(|error| Unread::Refused(error.reason().to_owned()))?;
        let Some(page) = page else {
            return Ok(of.map(|generation| (generation, contents)));
        };
        for entry in page.entries {
            let generation = entry.mirror.as_ref().map(|stamp| stamp.generation);
            let generation = generation.ok_or_else(|| {
                Unread::Strange(
                    "a response from a mirror does not include the version of its snapshot"
                        .to_owned(),
                )
            })?;
            if *of.get_or_insert(generation) != generation {
                return Err(Unread::Strange(
                    "the pages of one scan came from two different snapshots of the mirror"
                        .to_owned(),
                ));
            }
            let value = entry.value().cloned().unwrap_or_default();
            contents.note(&entry.key, &value).map_err(Unread::Strange)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::cut::key;
    use super::*;

    fn contents(number: u64) -> Contents {
        let mut contents = Contents::default();
        for place in 0..2 {
            let value = number.to_string();
            contents
                .note(key("batch-0", place).as_bytes(), value.as_bytes())
                .unwrap();
        }
        contents
    }

    fn found(shown: &[(u64, u64)]) -> usize {
        let mut seen = Seen::default();
        for (generation, number) in shown {
            seen.note(*generation, contents(*number), 2, 2);
        }
        seen.found.len()
    }

    #[test]
    fn generations_follow_one_another_and_each_has_one_content() {
        assert_eq!(found(&[(1, 1), (1, 1), (3, 2)]), 0);
        assert_eq!(found(&[(2, 2), (1, 1)]), 1);
        assert_eq!(found(&[(2, 2), (2, 1)]), 1);
    }
}
