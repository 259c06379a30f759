//! A watch in progress: the changes of a key or of a prefix, in one zone, as long as they are asked for.
//!
//! **What this is.** It goes on by itself from its last revision: at another node of the zone when one is lost or a link breaks, and after
//! an outage of the whole zone, however long. What waiting cannot cure is returned, `COMPACTED` among it; and so is `WATCH_TOO_SLOW`,
//! because who reads too slowly should know. After either, the revision says where to go on.
//!
//! **What this is not.** It does not leave its zone: a revision means nothing elsewhere.
//!
//! **Invariant.** Between two batches nothing is left out and nothing is repeated, whatever happens to nodes.
//!
//! **What to read.** `docs/internals/watch.md`; `outage` (how long it tries on), `follow` (read all, then watch).

mod event;
mod follow;
mod outage;
mod query;
mod shown;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream;
use meridian_proto::kv::v1 as wire;
use tokio::time::{sleep, timeout};
use tonic::Streaming;
use wire::kv_client::KvClient;

use crate::MESSAGE_SIZE_BYTES_MAX;
use crate::client::{Client, Inner};
use crate::error::Error;
use crate::ids::Revision;
use crate::link::{explain, taking_large_answers};
use crate::reason;
use crate::retry::backoff;
use crate::routes::{Reach, RouteNode};
use crate::streams::Changes;
use outage::Outage;

pub use event::{Followed, WatchBatch, WatchEvent};
pub(crate) use follow::follow;
pub use query::{WatchKeys, WatchQuery};

/// A node that does not even say where it stands within this time is left.
const OPEN_TIME_MAX: Duration = Duration::from_secs(4);

/// A node that says nothing for this long is left: it says where it stands every 5 s.
const SILENCE_MAX: Duration = Duration::from_secs(12);

/// Shows changes as they come, from [`Client::watch`](crate::Client::watch). It outlasts nodes, links and outages of its zone.
///
/// [`Watch::events`] is all that most programs need.
pub struct Watch {
    inner: Arc<Inner>,
    keyspace: Arc<str>,
    keys: WatchKeys,
    revision: Revision,
    open: Option<Streaming<wire::WatchResponse>>,
    /// The open stream has said something.
    heard: bool,
    /// Varies the node that is asked.
    turn: usize,
    outage: Outage,
    patience: Duration,
}

impl Client {
    /// Shows the changes of a key or of a prefix, of whatever zone, as the home zone comes to hold them.
    /// [`Keyspace::follow`](crate::Keyspace::follow) also shows what is there already.
    pub fn watch(&self, query: WatchQuery) -> Watch {
        Watch::new(Arc::clone(self.inner()), self.keyspace_name().into(), query)
    }
}

impl Watch {
    pub(crate) fn new(inner: Arc<Inner>, keyspace: Arc<str>, query: WatchQuery) -> Self {
        let turn = inner.next_turn();
        Self {
            inner,
            keyspace,
            keys: query.keys,
            revision: query.from,
            open: None,
            heard: false,
            turn,
            outage: Outage::default(),
            patience: Duration::MAX,
        }
    }

    /// The same watch, which gives an error back once its zone has not served it for so long: to tell somebody, and then to ask for the
    /// next batch again. Without it a watch waits as long as an outage lasts.
    #[must_use]
    pub fn patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Where to go on after all that was returned so far; empty until the first batch of a watch that began at the
    /// present.
    pub const fn revision(&self) -> &Revision {
        &self.revision
    }

    /// The next changes; waits for them, through outages too. The first batch of a watch that begins at the present may be
    /// empty: it says that the watch has begun. May be called again after an error, and dropped while it waits.
    pub async fn next_batch(&mut self) -> Result<WatchBatch, Error> {
        loop {
            match self.message().await {
                Ok(message) => {
                    if let Some(batch) = self.take(message.into()) {
                        return Ok(batch);
                    }
                }
                Err(error) => self.give_way(error).await?,
            }
        }
    }

    /// All changes, one by one. Whoever reads them slowly misses none that the zone still has.
    pub fn events(self) -> Changes {
        let nothing = Vec::new().into_iter();
        Changes::new(stream::unfold(Some((self, nothing)), |state| async move {
            let (mut watch, mut events) = state?;
            loop {
                if let Some(event) = events.next() {
                    return Some((Ok(event), Some((watch, events))));
                }
                match watch.next_batch().await {
                    Ok(batch) => events = batch.events.into_iter(),
                    // It goes on from its revision.
                    Err(error) if error.reason() == reason::WATCH_TOO_SLOW => {}
                    Err(error) => return Some((Err(error), None)),
                }
            }
        }))
    }

    /// Leaves the node until the next batch is asked for.
    pub(crate) fn rest(&mut self) {
        self.open = None;
        self.heard = false;
    }

    /// Notes where the watch stands; `None` if there is nothing new.
    fn take(&mut self, batch: WatchBatch) -> Option<WatchBatch> {
        let has_moved = batch.revision != self.revision;
        // Where nodes end each time after their first message, the watch does not get on.
        let goes_on = std::mem::replace(&mut self.heard, true);
        if has_moved || goes_on {
            self.outage = Outage::default();
        }
        self.revision = batch.revision.clone();
        (has_moved || !batch.events.is_empty()).then_some(batch)
    }

    async fn message(&mut self) -> Result<wire::WatchResponse, Error> {
        if self.open.is_none() {
            self.open = Some(self.begin().await?);
        }
        let Some(stream) = &mut self.open else {
            return Err(Error::unanswered("the watch stream is not open"));
        };
        match timeout(SILENCE_MAX, stream.message()).await {
            Ok(Ok(Some(message))) => Ok(message),
            Ok(Ok(None)) => Err(Error::unanswered("the node closed the watch stream")),
            Ok(Err(status)) => Err(Error::from_status(&status)),
            Err(_) => Err(Error::unanswered(format!(
                "the watch received no message from the node for {SILENCE_MAX:?}"
            ))),
        }
    }

    /// Asks the next node of the home zone.
    async fn begin(&self) -> Result<Streaming<wire::WatchResponse>, Error> {
        let routes = self.inner.routes();
        let order = routes.order(&self.keyspace, None, &Reach::Home, self.turn);
        let fit = order.iter().find(|node| !node.link.is_shunned());
        let Some(node) = fit.or(order.first()) else {
            return Err(Error::no_node_in(&routes.home));
        };
        let opened = self.open(node).await;
        // Who refuses a watch serves everything else.
        opened.inspect_err(|error| {
            if error.is_unanswered() {
                node.link.shun();
            }
        })
    }

    /// A connection of its own: a watcher that reads slowly must not fill the window of the one that operations share.
    async fn open(&self, node: &RouteNode) -> Result<Streaming<wire::WatchResponse>, Error> {
        let mut client = KvClient::new(node.link.another_channel()?)
            .max_decoding_message_size(MESSAGE_SIZE_BYTES_MAX);
        let request = taking_large_answers(wire::WatchRequest {
            keyspace: self.keyspace.to_string(),
            keys: Some(self.keys.to_wire()),
            from: self.revision.as_bytes().clone(),
        });
        match timeout(OPEN_TIME_MAX, client.watch(request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(explain(&node.addr, &status)),
            Err(_) => Err(Error::unanswered(format!(
                "watch request to {} timed out",
                node.addr
            ))),
        }
    }

    /// Leaves the node, and waits before the next is asked; or gives the error back.
    async fn give_way(&mut self, error: Error) -> Result<(), Error> {
        self.rest();
        self.turn = self.turn.wrapping_add(1);
        if !self.outage.outlasts(&error, Instant::now(), self.patience) {
            self.outage = Outage::default();
            return Err(error.without_effect());
        }
        let attempt = self.outage.failures();
        tracing::debug!(%error, attempt, "watch failed; resuming on the next node");
        self.inner.refresh_soon();
        sleep(backoff(attempt, rand::random())).await;
        Ok(())
    }
}
