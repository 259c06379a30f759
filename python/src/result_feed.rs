//! Streams of results: the entries of a scan, the changes of a watch, or a scan followed by its
//! changes.
//!
//! Invariant: items that were received but not yet taken stay queued in the feed. A call that is
//! abandoned, by Ctrl-C or by the cancellation of its task, therefore loses nothing.

use std::collections::VecDeque;
use std::iter;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use meridian_client::{
    Error, Follow, Followed, Keyspace as Open, Revision, Scan, Watch, WatchKeys, WatchQuery,
};
use pyo3::IntoPyObject;
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::errors::CallError;
use crate::keyspace::Keyspace;
use crate::options::{ScanParams, value_error};
use crate::pending_call::{Pending, locked};
use crate::results::{EntryDict, LazyRevision, WatchEventDict};
use crate::runtime::ProcessLocal;

/// If its zone is unavailable for this long, a watch reports the error and then continues to wait.
const OUTAGE_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of further items that one receive call queues after the item that it waited for.
/// Only items that have already arrived are taken.
const BATCH_ITEMS_MAX: usize = 1024;

enum FeedSource {
    Scan(Box<Scan>),
    Watch(Box<Watch>),
    Follow(Follow),
}

#[derive(IntoPyObject)]
enum FeedItem {
    Entry(EntryDict),
    Change(WatchEventDict),
    /// A marker in a scan that is followed by a watch. `ready` means that the existing keys have
    /// all been delivered. `reset` means that changes were missed, so all keys are delivered again.
    Mark(&'static str),
}

struct FeedState {
    source: tokio::sync::Mutex<FeedSource>,
    /// The received items and errors, in the order in which Python takes them.
    items: Mutex<VecDeque<Result<FeedItem, Error>>>,
    /// The revision from which a watch continues after the items that Python has taken.
    revision: Mutex<Option<Revision>>,
    /// The lag of a watch at its last batch.
    lag: Mutex<Duration>,
    closed: watch::Sender<bool>,
}

/// The Python handle to a stream of scan entries or watch events.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Feed(ProcessLocal<Arc<FeedState>>);

impl Feed {
    fn new(source: FeedSource) -> Self {
        let revision = match &source {
            FeedSource::Watch(watch) => {
                Some(watch.revision().clone()).filter(|from| !from.is_empty())
            }
            FeedSource::Scan(_) | FeedSource::Follow(_) => None,
        };
        Self(ProcessLocal::new(Arc::new(FeedState {
            source: tokio::sync::Mutex::new(source),
            items: Mutex::default(),
            revision: Mutex::new(revision),
            lag: Mutex::default(),
            closed: watch::Sender::new(false),
        })))
    }

    pub(crate) fn from_scan(scan: Scan) -> Self {
        Self::new(FeedSource::Scan(Box::new(scan)))
    }
}

#[pymethods]
impl Feed {
    /// Returns a stream of the entries that a scan finds, in key order.
    #[staticmethod]
    fn entries(keyspace: &Keyspace, scanning: ScanParams) -> PyResult<Self> {
        let client = keyspace.client()?;
        scanning
            .scan(|query| client.scan(query))
            .map(Self::from_scan)
    }

    /// Returns a stream of the changes to a key or a prefix, starting now or after the revision
    /// `after`.
    #[staticmethod]
    fn changes(
        keyspace: &Keyspace,
        watched: (Vec<u8>, bool),
        after: Option<&str>,
        wants_states: bool,
    ) -> PyResult<Self> {
        let (keys, is_prefix) = watched;
        let keys = if is_prefix {
            WatchKeys::Prefix(keys.into())
        } else {
            WatchKeys::Key(keys.into())
        };
        let from = match after {
            Some(revision) => revision.parse::<Revision>().map_err(value_error)?,
            None => Revision::default(),
        };
        let watch = keyspace.client()?.watch(WatchQuery { keys, from });
        Ok(Self::new(FeedSource::Watch(Box::new(
            watch
                .with_states(wants_states)
                .patience(OUTAGE_REPORT_TIMEOUT),
        ))))
    }

    /// Returns a stream of all entries whose keys start with `prefix`, followed by their changes.
    #[staticmethod]
    fn follow(keyspace: &Keyspace, prefix: Vec<u8>) -> PyResult<Self> {
        let keyspace = Open::from(keyspace.client()?);
        Ok(Self::new(FeedSource::Follow(
            keyspace.follow_states(prefix),
        )))
    }

    /// Removes and returns the next queued item, or returns `None` if the queue is empty.
    fn take(&self, py: Python<'_>) -> PyResult<Option<FeedItem>> {
        let state = self.0.get()?;
        let mut items = locked(&state.items);
        let next = items.pop_front();
        if let Some(Ok(FeedItem::Change(change))) = &next {
            *locked(&state.revision) = Some(change.revision.0.clone());
        }
        drop(items);

        next.transpose()
            .map_err(|error| CallError::from(error).into_exception(py))
    }

    /// Returns whether the next queued item is a change.
    #[getter]
    fn has_change(&self) -> PyResult<bool> {
        Ok(matches!(
            locked(&self.0.get()?.items).front(),
            Some(Ok(FeedItem::Change(_)))
        ))
    }

    /// Waits for more scan entries or watch events. The call resolves to `false` if the stream has
    /// ended or was closed, or if `timeout_ms` has passed.
    fn more(&self, timeout_ms: Option<u64>) -> PyResult<Pending> {
        let state = Arc::clone(self.0.get()?);
        let timeout = timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        Ok(Pending::new(async move {
            let mut closed = state.closed.subscribe();
            tokio::select! {
                biased;
                _ = closed.wait_for(|closed| *closed) => Ok(false),
                more = state.receive() => Ok(more?),
                () = tokio::time::sleep(timeout), if timeout_ms.is_some() => Ok(false),
            }
        }))
    }

    /// Returns the revision from which a watch continues after the items taken so far, or `None` if it has not started yet.
    #[getter]
    fn revision(&self) -> PyResult<Option<LazyRevision>> {
        Ok(locked(&self.0.get()?.revision).clone().map(LazyRevision))
    }

    /// Returns the lag of a watch at its last batch, in seconds.
    #[getter]
    fn lag(&self) -> PyResult<f64> {
        Ok(locked(&self.0.get()?.lag).as_secs_f64())
    }

    /// Closes the stream, which also ends any calls that are waiting on it.
    fn close(&self) -> PyResult<()> {
        let state = self.0.get()?;
        state.closed.send_replace(true);

        locked(&state.items).clear();
        Ok(())
    }
}

impl FeedState {
    /// Receives the next batch and queues its items. Returns `false` at the end of the stream.
    ///
    /// There is no `await` between receiving a response and queueing it, so cancellation cannot
    /// lose items.
    async fn receive(&self) -> Result<bool, Error> {
        let mut source = self.source.lock().await;
        match &mut *source {
            FeedSource::Scan(scan) => {
                let entries = scan.next_entries().await?;
                let more = entries.is_some();
                let items = entries.into_iter().flatten().map(EntryDict::from);
                locked(&self.items).extend(items.map(FeedItem::Entry).map(Ok));
                Ok(more)
            }
            FeedSource::Watch(watch) => {
                let first = watch.next_changes().await?;
                *locked(&self.lag) = watch.lag();

                // Also take the batches that are available without waiting.
                let (mut next, mut items) = (Some(Ok(first)), locked(&self.items));
                while let Some(result) = next.take() {
                    match result {
                        Ok(batch) => {
                            let events = batch.changes.into_iter().map(WatchEventDict::from);
                            items.extend(events.map(FeedItem::Change).map(Ok));
                            if items.is_empty() {
                                *locked(&self.revision) = Some(batch.revision);
                            }
                            if items.len() < BATCH_ITEMS_MAX {
                                next = watch.next_changes().now_or_never();
                            }
                        }
                        Err(error) => items.push_back(Err(error)),
                    }
                }
                Ok(true)
            }
            FeedSource::Follow(follow) => {
                let Some(first) = follow.next().await else {
                    return Ok(false);
                };
                // Also take the items that are available without waiting.
                let ready = iter::from_fn(|| follow.next().now_or_never().flatten());
                let events = iter::once(first).chain(ready.take(BATCH_ITEMS_MAX));
                let items: Vec<_> = events.filter_map(to_item).collect();
                locked(&self.items).extend(items);
                Ok(true)
            }
        }
    }
}

fn to_item(followed: Result<Followed, Error>) -> Option<Result<FeedItem, Error>> {
    let item = match followed {
        Ok(Followed::Entry(entry)) => FeedItem::Entry(entry.into()),
        Ok(Followed::State(change)) => FeedItem::Change((*change).into()),
        Ok(Followed::Ready) => FeedItem::Mark("ready"),
        Ok(Followed::Reset) => FeedItem::Mark("reset"),
        Ok(_) => return None,
        Err(error) => return Some(Err(error)),
    };
    Some(Ok(item))
}
