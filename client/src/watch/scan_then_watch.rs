//! Implements `Keyspace::follow`, which delivers the current entries under a prefix and then their
//! changes, without a gap.
//!
//! A watch is started first, to obtain a revision. All entries are then read linearizably in the
//! same zone, so they include every change up to that revision. Finally the watch resumes from the
//! revision. Every change is thus part of an entry or is delivered after it.
//!
//! If the zone no longer retains all changes since the revision, the consumer receives
//! `Followed::Reset` and all entries are read again.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::stream;
use tokio::time::sleep;

use super::dedup::WatchDedup;
use super::event::Followed;
use super::reconnect::ReconnectBudget;
use super::{Watch, WatchQuery};
use crate::calls::client::Client;
use crate::keys::scan::Scan;
use crate::reason;
use crate::retries::retry::backoff;
use crate::routing::routes::RoutingScope;
use crate::values::error::Error;
use crate::values::options::ScanQuery;
use crate::watch::streams::Follow;

/// Maximum number of consecutive times that the scan is restarted because the zone no longer
/// retains the changes made since it began (`COMPACTED`).
const RESETS_MAX: u32 = 8;

/// The number of consecutive failures of a page after which the scan starts again, in any zone that is available.
const SCAN_FAILURES_MAX: u32 = 12;

struct ScanThenWatch {
    client: Client,
    query: ScanQuery,
    /// The scan of the existing entries, or `None` once it has finished.
    scan: Option<Scan>,
    /// The watch, or `None` until it has started.
    watch: Option<Watch>,
    started_at: Instant,
    dedup: WatchDedup,
    /// The items of the current page or batch that have not been delivered yet.
    pending: VecDeque<Followed>,
    reconnect: ReconnectBudget,
    resets: u32,
}

/// Returns a stream of the entries that match `query`, followed by their later changes. The query's
/// read level must be linearizable.
pub(crate) fn follow(client: Client, query: ScanQuery) -> Follow {
    let state = ScanThenWatch::new(client, query);
    Follow::new(stream::unfold(Some(state), |state| async move {
        let mut state = state?;
        match state.next().await {
            Ok(item) => Some((Ok(item), Some(state))),
            Err(error) => Some((Err(error), None)),
        }
    }))
}

impl ScanThenWatch {
    fn new(client: Client, query: ScanQuery) -> Self {
        Self {
            client,
            query,
            scan: None,
            watch: None,
            started_at: Instant::now(),
            dedup: WatchDedup::default(),
            pending: VecDeque::new(),
            reconnect: ReconnectBudget::default(),
            resets: 0,
        }
    }

    async fn next(&mut self) -> Result<Followed, Error> {
        loop {
            if let Some(next) = self.pending.pop_front() {
                return Ok(next);
            }
            if self.watch.is_none() {
                self.start().await?;
            } else if self.scan.is_some() {
                self.read_page().await?;
            } else {
                self.read_changes().await?;
            }
        }
    }

    /// Obtains the current position in the zone's stream of changes, from which the watch later
    /// resumes, and creates the scan of the existing entries.
    async fn start(&mut self) -> Result<(), Error> {
        self.started_at = Instant::now();
        let mut watch = self
            .client
            .watch(WatchQuery::prefix(self.query.prefix.clone()));
        let first = watch.next_batch().await?;
        // Close the stream during the scan, because a node drops a watch whose events are not
        // consumed for a long time.
        watch.close_stream();
        self.watch = Some(watch);
        let zone = Some(first.served_by.zone)
            .filter(|zone| !zone.is_empty())
            .unwrap_or_else(|| self.client.zone());
        self.scan = Some(Scan::in_zone(&self.client, self.query.clone(), zone));
        Ok(())
    }

    /// Reads the next page of existing entries.
    async fn read_page(&mut self) -> Result<(), Error> {
        let Some(scan) = &mut self.scan else {
            return Ok(());
        };
        match scan.next_entries().await {
            Ok(Some(page)) => {
                self.reconnect = ReconnectBudget::default();
                let watch_age = self.started_at.elapsed();
                for entry in &page {
                    self.dedup.record_entry(entry, watch_age);
                }
                self.pending.extend(page.into_iter().map(Followed::Entry));
            }
            Ok(None) => {
                self.scan = None;
                self.pending.push_back(Followed::Ready);
            }
            Err(error) => {
                self.wait_before_retry(error).await?;
                let may_move = self.client.inner().widest_scope() == RoutingScope::AnyZone;
                if may_move
                    && self.reconnect.failures() >= SCAN_FAILURES_MAX
                    && self.resets < RESETS_MAX
                {
                    self.reset();
                }
            }
        }
        Ok(())
    }

    /// Waits before a page is retried, or returns the error if it must not be retried.
    async fn wait_before_retry(&mut self, error: Error) -> Result<(), Error> {
        if !self
            .reconnect
            .try_retry(&error, Instant::now(), Duration::MAX)
        {
            return Err(error);
        }
        sleep(backoff(self.reconnect.failures(), rand::random())).await;
        Ok(())
    }

    async fn read_changes(&mut self) -> Result<(), Error> {
        let Some(watch) = &mut self.watch else {
            return Ok(());
        };
        match watch.next_batch().await {
            Ok(batch) => {
                self.resets = 0;
                let events = batch.events.into_iter();
                let new_events = events.filter(|event| !self.dedup.is_duplicate(event));
                self.pending.extend(new_events.map(Followed::Change));
            }
            // The next call resumes the watch from its revision.
            Err(error) if error.reason() == reason::WATCH_TOO_SLOW => {}
            Err(error) if error.reason() == reason::COMPACTED && self.resets < RESETS_MAX => {
                self.reset();
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn reset(&mut self) {
        let resets = self.resets + 1;
        *self = Self {
            resets,
            pending: VecDeque::from([Followed::Reset]),
            ..Self::new(self.client.clone(), self.query.clone())
        };
    }
}
