//! Sends the streams of one shard to one zone, with flow control and retransmission.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_client::EncodedVersion;

use super::load_target::{LoadTarget, StreamId, StreamMessage};
use super::resend_timer::{ResendTimer, poll_interval};
use super::send_buffer::VersionSendBuffer;
use crate::backup::zone_nodes::ZoneNodes;
use crate::exit::Failure;
use crate::human_format;

/// Maximum number of unacknowledged bytes of each stream. This size is enough to keep a shard's Raft
/// group busy over an intercontinental link.
const WINDOW_BYTES: usize = 4 << 20;

/// The load fails if a zone makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// A zone that reports fewer versions than it has acknowledged for this long has lost them. A new
/// leader does so only until it has applied its log.
const LOSS_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a shard was not sent completely.
pub(super) enum SendError {
    /// The zone has lost versions that are no longer buffered, so the shard must be read again.
    VersionsLost {
        zone: String,
    },
    Failed(Failure),
}

impl From<Failure> for SendError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Sends the versions of one shard to one zone.
pub(super) struct ZoneSender<'a> {
    route: Route<'a>,
    streams: BTreeMap<StreamId, StreamSender<'a>>,
}

#[derive(Clone, Copy)]
struct Route<'a> {
    target: &'a LoadTarget,
    nodes: &'a ZoneNodes,
    shard: u32,
}

impl<'a> ZoneSender<'a> {
    pub(super) const fn new(target: &'a LoadTarget, nodes: &'a ZoneNodes, shard: u32) -> Self {
        Self {
            route: Route {
                target,
                nodes,
                shard,
            },
            streams: BTreeMap::new(),
        }
    }

    fn stream(&mut self, id: &StreamId) -> &mut StreamSender<'a> {
        let stream = self.streams.entry(id.clone());
        stream.or_insert_with(|| StreamSender::new(self.route, id.clone()))
    }

    pub(super) fn push(&mut self, stream: &StreamId, version: EncodedVersion) {
        self.stream(stream).buffer.push(version);
    }

    /// Returns whether any stream has enough unsent versions to fill a batch.
    pub(super) fn has_full_batch(&self) -> bool {
        self.streams
            .values()
            .any(|stream| stream.buffer.has_full_batch())
    }

    /// Sends a batch of each stream that can fill one, and waits for acknowledgments if a stream
    /// holds more than `WINDOW_BYTES`.
    pub(super) async fn send(&mut self) -> Result<(), SendError> {
        for stream in self.streams.values_mut() {
            if stream.buffer.has_full_batch() {
                stream.send_batch(false).await?;
            }
            if stream.buffer.bytes() > WINDOW_BYTES {
                stream.drain(DrainGoal::HalfWindow).await?;
            }
        }
        Ok(())
    }

    /// Waits until all versions are readable in the zone, and the shard has stored its op id floor.
    pub(super) async fn finish(mut self) -> Result<(), SendError> {
        // A shard without merged versions also needs the op id floor.
        self.stream(&StreamId::Merged(String::new()));

        for stream in self.streams.values_mut() {
            stream.drain(DrainGoal::Complete).await?;
        }
        Ok(())
    }

    /// Checks that the zone still has the shard, which has been finished earlier.
    pub(super) async fn confirm(self) -> Result<(), Failure> {
        let (
            Route {
                target,
                nodes,
                shard,
            },
            started,
        ) = (self.route, Instant::now());
        while !Box::pin(target.has_op_floor(nodes, shard)).await? {
            if started.elapsed() > LOSS_TIMEOUT {
                let (operation, zone) = (target.operation, nodes.zone());
                return Err(Failure::other(format!(
                    "the {operation} was abandoned: zone {zone} lost shard {shard} after it was loaded; {operation} again once `kv \
                     health` passes"
                )));
            }
            tokio::time::sleep(poll_interval(started.elapsed())).await;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DrainGoal {
    /// At most half of the window is unacknowledged.
    HalfWindow,
    /// All versions are readable, and the op id floor is stored if the stream carries it.
    Complete,
}

/// The unacknowledged versions of one stream, and the state that the zone last reported for it.
struct StreamSender<'a> {
    route: Route<'a>,
    id: StreamId,
    buffer: VersionSendBuffer,
    resend: ResendTimer,
    loaded: u64,
    lacks_op_floor: bool,
    /// The time since which the zone has reported fewer versions than it had acknowledged.
    behind_since: Option<Instant>,
}

/// The outcome of one request.
struct Exchange {
    /// Whether the zone has received or loaded more versions, or has ended a pause.
    has_progress: bool,
    is_poll: bool,
}

impl<'a> StreamSender<'a> {
    fn new(route: Route<'a>, id: StreamId) -> Self {
        Self {
            route,
            buffer: VersionSendBuffer::default(),
            resend: match id {
                StreamId::Sorted => ResendTimer::for_sorted_stream(),
                StreamId::Merged(_) => ResendTimer::new(),
            },
            id,
            loaded: 0,
            lacks_op_floor: true,
            behind_since: None,
        }
    }

    const fn has_reached(&self, goal: DrainGoal) -> bool {
        match goal {
            DrainGoal::HalfWindow => self.buffer.bytes() <= WINDOW_BYTES / 2,
            DrainGoal::Complete => {
                let is_loaded =
                    self.buffer.bytes() == 0 && self.loaded >= self.buffer.acknowledged();
                is_loaded && !self.lacks_op_floor
            }
        }
    }

    /// Sends, resends and polls until `goal` is reached.
    async fn drain(&mut self, goal: DrainGoal) -> Result<(), SendError> {
        let started = Instant::now();
        let (mut progress_at, mut sent_at) = (started, started);
        while !self.has_reached(goal) {
            let is_flush = goal == DrainGoal::Complete && self.buffer.bytes() == 0;
            let exchange = self.send_batch(is_flush).await?;

            if exchange.has_progress {
                (progress_at, sent_at) = (Instant::now(), Instant::now());
            } else if self.resend.try_resend(sent_at.elapsed()) {
                self.buffer.rewind();
                sent_at = Instant::now();
            }
            if progress_at.elapsed() > STALL_TIMEOUT {
                return Err(self.stalled_error().into());
            }

            if exchange.is_poll && !self.has_reached(goal) {
                tokio::time::sleep(poll_interval(started.elapsed())).await;
            }
        }
        Ok(())
    }

    /// Sends the next batch, which is empty if all versions have been sent.
    async fn send_batch(&mut self, is_flush: bool) -> Result<Exchange, SendError> {
        let Route {
            target,
            nodes,
            shard,
        } = self.route;
        let (first, versions) = self.buffer.next_batch();
        let is_poll = versions.is_empty();
        let message = StreamMessage {
            shard,
            stream: &self.id,
            first,
            versions,
            is_flush,
        };
        let progress = Box::pin(target.send(nodes, &message))
            .await
            .map_err(Failure::from)?;

        self.check_no_loss(progress.received)?;
        let has_received_more = self.buffer.acknowledge(progress.received);
        let has_loaded_more = progress.loaded > self.loaded;
        (self.loaded, self.lacks_op_floor) = (progress.loaded, progress.lacks_op_floor);
        Ok(Exchange {
            has_progress: has_received_more || has_loaded_more || progress.was_paused,
            is_poll,
        })
    }

    fn check_no_loss(&mut self, received: u64) -> Result<(), SendError> {
        if received >= self.buffer.acknowledged() {
            self.behind_since = None;
        } else if self.behind_since.get_or_insert_with(Instant::now).elapsed() > LOSS_TIMEOUT {
            let zone = self.route.nodes.zone().to_owned();
            return Err(SendError::VersionsLost { zone });
        }
        Ok(())
    }

    fn stalled_error(&self) -> Failure {
        let Route {
            target,
            nodes,
            shard,
        } = self.route;
        let (operation, zone) = (target.operation, nodes.zone());
        Failure::other(format!(
            "the {operation} stalled: sending data to zone {zone} (shard {shard}) has made no progress for {}; check `kv status`, \
             or use --zones to {operation} to the reachable zones only",
            human_format::age(STALL_TIMEOUT)
        ))
    }
}
