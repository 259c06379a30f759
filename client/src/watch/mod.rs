//! Watches: streams of the changes to a key or prefix.
//!
//! A watch resumes automatically from its last *revision*, a token that marks the changes that it has
//! delivered. It moves to another node after a node or connection fails, and to another zone if its own
//! is unavailable or lacks some of the history. It waits out an outage of any length.
//!
//! Permanent errors such as `COMPACTED` are returned to the caller. So is `WATCH_TOO_SLOW`, because
//! a slow consumer should know about it. After either error, the revision still marks the end of
//! the delivered changes.
//!
//! Invariant: no change is skipped or repeated between two batches, even if nodes fail.
//!
//! `reconnect` implements the retry policy, `node_choice` picks the next node, and `scan_then_watch`
//! combines a scan with a watch. The protocol is described in `docs/internals/watch.md`.

mod dedup;
mod event;
mod node_choice;
mod query;
mod reconnect;
mod scan_then_watch;
mod shortcuts;
pub(crate) mod streams;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::stream;
use meridian_proto::kv::v1 as wire;
use tokio::time::{sleep, timeout};
use tonic::Streaming;
use wire::kv_client::KvClient;

use crate::calls::client::{Client, SharedClientState};
use crate::connection::link::{request_with_size_limit, status_to_error};
use crate::reason;
use crate::retries::rate_limit_wait::{RATE_LIMIT_WAIT_MAX, await_turn};
use crate::retries::retry::backoff;
use crate::routing::routes::{RouteNode, RoutingTable};
use crate::values::constants::MESSAGE_SIZE_BYTES_MAX;
use crate::values::error::{Error, ErrorKind};
use crate::values::revision::{Revision, RevisionChain};
use crate::values::tokens_and_op_ids::SessionToken;
use crate::watch::streams::Changes;
use node_choice::{AVOIDANCE, Candidate, NodeChoice, depends_on_zone};
use reconnect::{ReconnectBudget, is_permanent};

pub use event::{ChangeBatch, Followed, KeyChange, WatchBatch, WatchEvent};
pub use query::{WatchKeys, WatchQuery};
pub(crate) use scan_then_watch::follow;

/// Timeout for opening a watch stream on a node.
const OPEN_TIME_MAX: Duration = Duration::from_secs(4);

/// The watch moves to another node after this long without a message. A healthy node sends a
/// progress message every 5 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12);

/// A subscription to the changes of a key or prefix, returned by
/// [`Client::watch`](crate::Client::watch).
///
/// It resumes automatically after node failures and broken connections. During an outage of the client's
/// zone, it continues in another, unless the client was built with `stay_in_zone`. Most programs only need [`Watch::events`].
pub struct Watch {
    inner: Arc<SharedClientState>,
    keyspace: Arc<str>,
    keys: WatchKeys,
    revision: Revision,
    stream: Option<Streaming<wire::WatchResponse>>,
    /// The parts of the open stream's revisions.
    chain: RevisionChain,
    progress: Progress,
    wants_states: bool,
    /// The session of the reads from which the consumer has filled its copy.
    session: SessionToken,
    /// The offset that spreads watches over the nodes of the zone.
    rotation: usize,
    /// The node of the last attempt, and the time at which the watch last chose its zone.
    node: Option<(Candidate, Instant)>,
    choice: NodeChoice,
    lag: Duration,
    reconnect: ReconnectBudget,
    outage_timeout: Duration,
    large_maps: bool,
}

/// The messages that a watch has received.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    None,
    OnEarlierStream,
    OnOpenStream,
}

impl Client {
    /// Creates a watch on a key or prefix. It delivers writes from all zones in the order in which
    /// the serving zone receives them.
    ///
    /// The watch starts when it is first polled. Use [`Keyspace::follow`](crate::Keyspace::follow)
    /// to receive the existing entries too.
    pub fn watch(&self, query: WatchQuery) -> Watch {
        Watch::new(Arc::clone(self.inner()), self.keyspace_name().into(), query)
    }
}

impl Watch {
    pub(crate) fn new(
        inner: Arc<SharedClientState>,
        keyspace: Arc<str>,
        query: WatchQuery,
    ) -> Self {
        let rotation = inner.next_rotation();
        Self {
            inner,
            keyspace,
            keys: query.keys,
            revision: query.from,
            stream: None,
            chain: RevisionChain::default(),
            progress: Progress::None,
            wants_states: false,
            session: SessionToken::default(),
            rotation,
            node: None,
            choice: NodeChoice::default(),
            lag: Duration::ZERO,
            reconnect: ReconnectBudget::default(),
            outage_timeout: Duration::MAX,
            large_maps: true,
        }
    }

    /// Sets whether each change carries the [state](KeyChange::state) of its key, which [`Watch::next_changes`] returns.
    ///
    /// A consumer that stores every state ends with the contents of the keyspace. Written values do not suffice for that
    /// if several zones write. The watch then also delivers [repeats](KeyChange::is_repeat).
    #[must_use]
    pub fn with_states(self, wants_states: bool) -> Self {
        Self {
            wants_states,
            ..self
        }
    }

    /// Sets whether a change to a map or a collection that is too large for one value is reported
    /// [without its contents](KeyChange::is_complete), which is the default. Otherwise the watch fails with `MAP_TOO_LARGE`.
    #[must_use]
    pub fn with_large_maps(self, large_maps: bool) -> Self {
        Self { large_maps, ..self }
    }

    /// Makes [`Watch::next_batch`] return an error once no zone has served the watch for
    /// `patience`.
    ///
    /// The caller can report the outage and then call `next_batch` again. By default, a watch waits
    /// until the outage ends.
    #[must_use]
    pub fn patience(self, patience: Duration) -> Self {
        Self {
            outage_timeout: patience,
            ..self
        }
    }

    /// Returns the revision from which to resume after all batches returned so far.
    ///
    /// If the watch was created without a revision, the result is empty until the first batch.
    pub const fn revision(&self) -> &Revision {
        &self.revision
    }

    /// Returns how far behind the watch was when it received its last message: the age, by this machine's clock, of the
    /// oldest change that the serving zone had logged and the watch had not returned before.
    ///
    /// It excludes the time that a write takes to reach that zone.
    pub const fn lag(&self) -> Duration {
        self.lag
    }

    /// Waits for the next batch of changes, also across outages.
    ///
    /// If the watch was created without a revision, the first batch may be empty and only confirms
    /// that the watch has started. This method is cancel safe, and can be called again after an
    /// error.
    pub async fn next_batch(&mut self) -> Result<WatchBatch, Error> {
        self.next_changes().await.map(WatchBatch::from)
    }

    /// Like [`Watch::next_batch`], but returns the details of each change.
    pub async fn next_changes(&mut self) -> Result<ChangeBatch, Error> {
        loop {
            match self.next_message().await {
                Ok(message) => {
                    let batch = self.accept_message(message);
                    if let Some(batch) = batch.inspect_err(|_| self.close_stream())? {
                        return Ok(batch);
                    }
                }
                Err(error)
                    if self.progress > Progress::None
                        && error.reason() == reason::KEYSPACE_NOT_FOUND =>
                {
                    self.handle_failure(keyspace_deleted()).await?;
                }
                Err(error) => self.handle_failure(error).await?,
            }
        }
    }

    /// Converts the watch into a stream of single changes. A slow consumer misses no change that
    /// the zone still retains.
    pub fn events(self) -> Changes {
        let empty = Vec::new().into_iter();
        Changes::new(stream::unfold(Some((self, empty)), |state| async move {
            let (mut watch, mut events) = state?;
            loop {
                if let Some(event) = events.next() {
                    return Some((Ok(event), Some((watch, events))));
                }
                match watch.next_batch().await {
                    Ok(batch) => events = batch.events.into_iter(),
                    // The next call resumes the watch from its revision.
                    Err(error) if error.reason() == reason::WATCH_TOO_SLOW => {}
                    Err(error) => return Some((Err(error), None)),
                }
            }
        }))
    }

    /// Closes the stream to the node. The next call to `next_batch` opens a new one.
    pub(crate) fn close_stream(&mut self) {
        self.stream = None;
        self.chain = RevisionChain::default();
        self.progress = self.progress.min(Progress::OnEarlierStream);
    }

    /// Advances the watch past `message`. Returns its batch unless it has neither events nor a new revision.
    fn accept_message(
        &mut self,
        message: wire::WatchResponse,
    ) -> Result<Option<ChangeBatch>, Error> {
        self.lag = age_of(message.pending_since_ms);
        let batch = ChangeBatch::from_wire(
            message,
            self.revision.clone(),
            &mut self.chain,
            self.wants_states,
        )?;
        if batch.revision != self.revision {
            // The revision now has the session's effect, which every reconnection would otherwise repeat.
            self.session = SessionToken::default();
        }
        if let Some(large) = batch
            .changes
            .iter()
            .find(|change| !change.is_complete && !self.large_maps)
        {
            let message = format!(
                "key {} is too large for one value",
                large.event.key.escape_ascii()
            );
            return Err(Error::new(
                ErrorKind::Refused,
                reason::MAP_TOO_LARGE,
                message,
            ));
        }

        // The first message of a stream counts as progress only if it changes the revision. Without
        // this, a watch whose streams always end after one message would keep resetting its
        // reconnect budget.
        let has_advanced = !batch.changes.is_empty() || batch.revision != self.revision;
        let before = std::mem::replace(&mut self.progress, Progress::OnOpenStream);
        if has_advanced || before == Progress::OnOpenStream {
            self.reconnect = ReconnectBudget::default();
            self.choice.record_progress();
        }
        self.revision = batch.revision.clone();
        Ok(has_advanced.then_some(batch))
    }

    async fn next_message(&mut self) -> Result<wire::WatchResponse, Error> {
        if self.should_return() {
            self.close_stream();
        }
        if self.stream.is_none() {
            self.stream = Some(self.open_stream().await?);
        }
        let Some(stream) = &mut self.stream else {
            return Err(Error::outcome_unknown("the watch stream is not open"));
        };
        match timeout(IDLE_TIMEOUT, stream.message()).await {
            Ok(Ok(Some(message))) => Ok(message),
            Ok(Ok(None)) => Err(Error::outcome_unknown("the node closed the watch stream")),
            Ok(Err(status)) => Err(Error::from_status(&status)),
            Err(_) => Err(Error::outcome_unknown(format!(
                "the watch received no message from the node for {IDLE_TIMEOUT:?}"
            ))),
        }
    }

    /// Whether the watch has been in another zone for long enough, and the client's own seems to be available.
    fn should_return(&mut self) -> bool {
        let Some((_, since)) = self
            .node
            .as_mut()
            .filter(|(node, since)| !node.is_local && since.elapsed() >= AVOIDANCE)
        else {
            return false;
        };
        *since = Instant::now();
        let (_, candidates) = self.candidates(&self.inner.routes());
        candidates
            .iter()
            .any(|node| node.is_local && !node.is_suspect)
    }

    /// Returns the nodes that may serve the watch, in the order of preference.
    fn candidates<'a>(&self, routes: &'a RoutingTable) -> (Vec<&'a RouteNode>, Vec<Candidate>) {
        let nodes = routes.candidates(
            &self.keyspace,
            None,
            &self.inner.widest_scope(),
            self.rotation,
        );
        let describe = |node: &&RouteNode| Candidate {
            name: node.name.clone(),
            zone: node.zone.clone(),
            is_local: node.zone == routes.zone_for(&self.keyspace),
            is_suspect: node.link.is_suspect(),
        };
        let candidates = nodes.iter().map(describe).collect();
        (nodes, candidates)
    }

    /// Opens a watch stream on the next node.
    async fn open_stream(&mut self) -> Result<Streaming<wire::WatchResponse>, Error> {
        let routes = self.inner.routes();
        self.inner.check_route(&routes, &self.keyspace)?;
        let (nodes, candidates) = self.candidates(&routes);
        let index = self.choice.pick(&candidates, Instant::now()).unwrap_or(0);
        self.node = candidates
            .into_iter()
            .nth(index)
            .map(|node| (node, Instant::now()));
        let Some(node) = nodes.get(index) else {
            return Err(Error::no_node_in(routes.zone_for(&self.keyspace)));
        };

        let opened = self.open_stream_on(node).await;
        // Mark the node as suspect only if it did not respond. A node that rejects a watch can
        // still serve other requests.
        opened.inspect_err(|error| {
            if error.has_no_response() {
                node.link.mark_suspect();
            }
        })
    }

    /// Opens a watch stream on a separate connection, so that a slow consumer cannot fill the
    /// HTTP/2 window that other operations use.
    async fn open_stream_on(
        &self,
        node: &RouteNode,
    ) -> Result<Streaming<wire::WatchResponse>, Error> {
        let mut client = KvClient::new(node.link.dedicated_channel()?)
            .max_decoding_message_size(MESSAGE_SIZE_BYTES_MAX);
        let request = request_with_size_limit(wire::WatchRequest {
            keyspace: self.keyspace.to_string(),
            keys: Some(self.keys.to_wire()),
            from: self.revision.as_bytes().clone(),
            states: self.wants_states,
            revision_parts: true,
            session: self.session.as_bytes().clone(),
        });
        let mut request = crate::connection::link::with_forwarding(request, self.inner.forward);
        request
            .metadata_mut()
            .insert(meridian_proto::LARGE_MAPS_KEY, 1.into());
        match timeout(OPEN_TIME_MAX, client.watch(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(status_to_error(&node.addr, &status)),
            Err(_) => Err(Error::outcome_unknown(format!(
                "watch request to {} timed out",
                node.addr
            ))),
        }
    }

    /// Closes the stream and waits before the next node is tried, or returns the error if it must
    /// not be retried.
    async fn handle_failure(&mut self, error: Error) -> Result<(), Error> {
        self.close_stream();
        if await_turn(&error, Instant::now(), RATE_LIMIT_WAIT_MAX).await {
            return Ok(());
        }

        if let Some((node, _)) = self.node.as_ref().filter(|(node, _)| node.is_local)
            && Box::pin(self.inner.has_moved(&self.keyspace, &node.zone, &error)).await
        {
            return Ok(());
        }
        let error = self.record_failure(error)?;
        if !self
            .reconnect
            .try_retry(&error, Instant::now(), self.outage_timeout)
        {
            self.reconnect = ReconnectBudget::default();
            return Err(error.without_effect());
        }
        let attempt = self.reconnect.failures();
        tracing::debug!(%error, attempt, "watch failed; resuming on the next node");
        self.inner.refresh_soon();
        sleep(backoff(attempt, rand::random())).await;
        Ok(())
    }

    /// Records the failure of the last attempt. Returns the error for the retry policy, or fails if no zone can continue
    /// the watch.
    fn record_failure(&mut self, error: Error) -> Result<Error, Error> {
        let Some((node, _)) = self
            .node
            .take()
            .filter(|_| error.reason() != reason::WATCH_TOO_SLOW)
        else {
            return Ok(error);
        };
        let (now, routes) = (Instant::now(), self.inner.routes());
        let (_, candidates) = self.candidates(&routes);

        let is_rejection = is_permanent(&error)
            && (!node.is_local || (!self.revision.is_empty() && depends_on_zone(&error)));
        // All nodes of a zone lack the quorum of a group that spans zones.
        let is_zone_affected =
            error.reason() == reason::NO_QUORUM && routes.spans_zones(&self.keyspace);
        let error = if is_rejection {
            let message = format!(
                "zone {} cannot serve the watch, and no other does yet: {}",
                node.zone,
                error.message()
            );
            self.choice.record_rejection(&node, error, now);
            Error::unreachable(message)
        } else {
            let affected = candidates.iter().filter(|other| {
                other.name == node.name || (is_zone_affected && other.zone == node.zone)
            });
            affected.for_each(|other| self.choice.record_failure(other, now));
            error
        };

        let Some(last) = self.choice.final_error(&candidates) else {
            return Ok(error);
        };
        (self.choice, self.reconnect) = Default::default();
        Err(last.without_effect())
    }
}

fn keyspace_deleted() -> Error {
    let message = "cannot continue the watch: its keyspace has been deleted; read the keys again and start a new watch";
    Error::new(ErrorKind::InvalidArgument, reason::COMPACTED, message)
}

/// Returns the time since `unix_ms`, or zero if that is 0.
fn age_of(unix_ms: u64) -> Duration {
    let at = UNIX_EPOCH
        .checked_add(Duration::from_millis(unix_ms))
        .filter(|_| unix_ms > 0);
    at.and_then(|at| SystemTime::now().duration_since(at).ok())
        .unwrap_or_default()
}
