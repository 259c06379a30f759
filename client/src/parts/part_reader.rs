//! Reads one part (a key range within a shard) of a parallel read, prefetching pages and keeping
//! the read's snapshot alive.

use std::time::{Duration, Instant};

use meridian_proto::kv::v1 as wire;
use tokio::sync::mpsc;
use wire::readers_client::ReadersClient;

use super::descriptor::{Part, PartDescriptor};
use crate::abort_on_drop::AbortOnDropTask;
use crate::calls::client::Client;
use crate::calls::unary_calls::{self, CallTarget, UnaryAttempt};
use crate::reason;
use crate::retries::rate_limit_wait::RATE_LIMIT_WAIT_MAX;
use crate::values::constants::MESSAGE_SIZE_BYTES_MAX;
use crate::values::error::Error;

/// Maximum number of prefetched pages. A page is at most 3 MiB.
const PAGES_AHEAD: usize = 8;

/// Interval at which a parallel read renews its snapshot. Nodes keep a snapshot for 30 seconds, so
/// two consecutive renewals may fail.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(8);

/// One page of the results of a parallel read, with rows in key order. All versions of a key are in
/// the same page.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RowPage {
    /// The rows of the page: one for each version that has a value.
    pub rows: Vec<wire::Row>,
    /// Whether the page was read from the snapshot that the whole parallel read shares, rather than
    /// from the current data.
    pub is_of_moment: bool,
}

/// A reader for the pages of one part (key range) of a parallel read, returned by
/// [`Client::read_part`].
pub struct PartRows {
    pages: mpsc::Receiver<Result<Option<RowPage>, Error>>,
    final_result: Option<Result<(), Error>>,
    _task: AbortOnDropTask,
}

impl Client {
    /// Starts reading one part (key range) of a parallel read in the background.
    ///
    /// The part may belong to any keyspace, but the client must be in the zone where the part was
    /// created.
    pub fn read_part(&self, part: &Part) -> PartRows {
        let (sender, pages) = mpsc::channel(PAGES_AHEAD);
        let renewing = keep_snapshot_alive(self.clone(), part.0.request.clone());
        let mut fetcher = PageFetcher {
            client: self.clone(),
            remaining: Some(part.0.clone()),
        };
        let fetching = async move {
            loop {
                let page = fetcher.next().await;
                let has_more = matches!(page, Ok(Some(_)));
                if sender.send(page).await.is_err() || !has_more {
                    return;
                }
            }
        };
        let task = AbortOnDropTask::spawn(async move {
            tokio::select! { () = fetching => {}, () = renewing => {} }
        });
        PartRows {
            pages,
            final_result: None,
            _task: task,
        }
    }
}

impl PartRows {
    /// Returns the next page, or `None` after the last page. An error ends the read, and later
    /// calls return the same error.
    pub async fn next_page(&mut self) -> Result<Option<RowPage>, Error> {
        if let Some(final_result) = &self.final_result {
            return final_result.clone().map(|()| None);
        }
        let page = self.pages.recv().await;
        let page = page.unwrap_or_else(|| {
            Err(Error::unreachable(
                "the parallel read stopped because its Tokio runtime was shut down",
            ))
        });
        if !matches!(page, Ok(Some(_))) {
            self.final_result = Some(page.clone().map(drop));
        }
        page
    }
}

struct PageFetcher {
    client: Client,
    /// The key range that remains to be read, or `None` after the last page.
    remaining: Option<PartDescriptor>,
}

impl PageFetcher {
    async fn next(&mut self) -> Result<Option<RowPage>, Error> {
        let Some(mut part) = self.remaining.take() else {
            return Ok(None);
        };
        let (page, node) = match fetch_page(&self.client, &part).await {
            Err(error)
                if part.continues_without_snapshot
                    && is_snapshot_lost(&error)
                    && clear_snapshot(&mut part.request) =>
            {
                fetch_page(&self.client, &part).await
            }
            page => page,
        }?;
        let is_of_moment = part.request.moment.as_ref().is_some_and(has_snapshot);
        if !is_of_moment {
            // Without a snapshot, any replica can serve the part. Continue with the node that
            // responded, because the preferred node may be unresponsive.
            part.node = node;
        }
        if !page.next.is_empty() {
            if page.next <= part.request.from {
                return Err(Error::bad_response(
                    "invalid response from the node: the next page of the parallel read does not start after the current page",
                ));
            }
            part.request.from = page.next;
            self.remaining = Some(part);
        }
        let rows = page.rows;
        Ok(Some(RowPage { rows, is_of_moment }))
    }
}

/// Returns whether an error may mean that the snapshot of the parallel read is no longer available.
/// Transient errors count too, because if the node that held the snapshot is down, no node reports
/// `VIEW_LOST`.
fn is_snapshot_lost(error: &Error) -> bool {
    error.reason() == reason::VIEW_LOST
        || (error.is_transient() && error.reason() != reason::RATE_LIMITED)
}

fn has_snapshot(moment: &wire::Moment) -> bool {
    !moment.view.is_empty() || moment.generation > 0
}

/// Changes a request to read the current data instead of a snapshot. Returns false if it named no
/// snapshot.
fn clear_snapshot(request: &mut wire::PartReadRequest) -> bool {
    let Some(moment) = request
        .moment
        .as_mut()
        .filter(|moment| has_snapshot(moment))
    else {
        return false;
    };
    moment.view.clear();
    moment.generation = 0;
    true
}

/// Fetches one page, and returns it with the name of the node that served it.
async fn fetch_page(
    client: &Client,
    part: &PartDescriptor,
) -> Result<(wire::PartReadResponse, String), Error> {
    let call = |attempt: UnaryAttempt| async move {
        let request = attempt.request(part.request.clone());
        let mut readers =
            ReadersClient::new(attempt.channel).max_decoding_message_size(MESSAGE_SIZE_BYTES_MAX);
        let page = readers.part_read(request).await?;
        Ok(page.map(|page| (page, attempt.node)))
    };
    let started_at = Instant::now();
    loop {
        match unary_calls::call_with_retries(
            client.inner(),
            &part.node,
            CallTarget::NearestZone(client.keyspace_name()),
            call,
        )
        .await
        {
            // Retry without a delay, because the node has already made the request wait.
            Err(error)
                if error.reason() == reason::RATE_LIMITED
                    && !error.metadata().contains_key("user")
                    && started_at.elapsed() < RATE_LIMIT_WAIT_MAX => {}
            result => return result,
        }
    }
}

/// Periodically extends the lifetime of the snapshot that a parallel read uses, and never returns.
/// If renewal fails, readers get an error on a later read.
pub(super) async fn keep_snapshot_alive(client: Client, part_request: wire::PartReadRequest) {
    let moment = part_request.moment.filter(|moment| !moment.view.is_empty());
    if moment.is_none() {
        return std::future::pending().await;
    }
    let keyspace = part_request.keyspace;
    let message = &wire::PartsKeepRequest { keyspace, moment };
    let call = |attempt: UnaryAttempt| async move {
        let request = attempt.request(message.clone());
        ReadersClient::new(attempt.channel)
            .parts_keep(request)
            .await
    };
    loop {
        let interval = tokio::time::sleep(RENEWAL_INTERVAL);
        let renewal = unary_calls::call_with_retries(
            client.inner(),
            "",
            CallTarget::NearestZone(client.keyspace_name()),
            call,
        );
        if let Ok(Err(error)) = tokio::time::timeout(RENEWAL_INTERVAL, renewal).await {
            tracing::debug!(%error, "failed to extend the lifetime of the snapshot that a parallel read uses; will retry");
        }
        interval.await;
    }
}
