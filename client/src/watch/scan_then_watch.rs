//! Implements `Keyspace::follow`, which delivers the current entries under a prefix and then their
//! changes, without a gap.
//!
//! A watch is started first, to obtain a revision. All entries are then read linearizably in the
//! same zone, so they include every change up to that revision. Finally the watch resumes from the
//! revision. Every change is thus part of an entry or is delivered after it.
//!
//! If the zone no longer retains all changes since the revision, or the keyspace is deleted, the consumer receives
//! `Followed::Reset` and all entries are read again. A restore can take hours, so the stream waits for the keyspace.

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
use crate::values::tokens_and_op_ids::SessionToken;
use crate::watch::streams::Follow;

/// Maximum number of consecutive times that the scan is restarted because the zone no longer
/// retains the changes made since it began (`COMPACTED`).
const RESETS_MAX: u32 = 8;

/// The number of consecutive failures of a page after which the scan starts again, in any zone that is available.
const SCAN_FAILURES_MAX: u32 = 12;

/// The interval at which a deleted keyspace is looked for.
const KEYSPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    /// Whether the keyspace has existed, so that its absence may precede a restore.
    has_existed: bool,
}

/// Returns a stream of the entries that match `query`, followed by their later changes. The query's
/// read level must be linearizable.
pub(crate) fn follow(
    client: Client,
    query: ScanQuery,
    convert: fn(Followed) -> Followed,
) -> Follow {
    let state = ScanThenWatch::new(client, query);
    Follow::new(stream::unfold(Some(state), move |state| async move {
        let mut state = state?;
        match state.next().await {
            Ok(item) => Some((Ok(convert(item)), Some(state))),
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
            has_existed: false,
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
            .watch(WatchQuery::prefix(self.query.prefix.clone()))
            .with_states(true);
        let first = match watch.next_changes().await {
            Err(error) if self.has_existed && is_keyspace_gone(&error) => {
                sleep(KEYSPACE_POLL_INTERVAL).await;
                return Ok(());
            }
            first => first?,
        };
        self.has_existed = true;

        // Close the stream during the scan, because a node drops a watch whose events are not
        // consumed for a long time.
        watch.close_stream();
        self.watch = Some(watch);
        let zone = Some(first.served_by.zone)
            .filter(|zone| !zone.is_empty())
            .unwrap_or_else(|| self.client.zone());
        let mut query = self.query.clone();
        query.read.session = SessionToken::begin();
        self.scan = Some(Scan::in_zone(&self.client, query, zone).with_large_maps(true));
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
                if let Some(watch) = &mut self.watch {
                    watch.session = scan.session().clone();
                }
                self.scan = None;
                self.pending.push_back(Followed::Ready);
            }
            Err(error) if is_keyspace_gone(&error) && self.resets < RESETS_MAX => self.reset(),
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
        match watch.next_changes().await {
            Ok(batch) => {
                self.resets = 0;
                let changes = batch.changes.into_iter();
                let new = changes.filter(|change| !self.dedup.is_duplicate(change));
                self.pending
                    .extend(new.map(|change| Followed::State(Box::new(change))));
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
            has_existed: true,
            pending: VecDeque::from([Followed::Reset]),
            ..Self::new(self.client.clone(), self.query.clone())
        };
    }
}

/// Returns whether the keyspace that a call has named, or that has issued its tokens, no longer exists.
fn is_keyspace_gone(error: &Error) -> bool {
    [
        reason::KEYSPACE_NOT_FOUND,
        reason::COMPACTED,
        reason::BAD_PAGE_TOKEN,
        reason::BAD_TOKEN,
    ]
    .contains(&error.reason())
}
