//! The sending side of a data link: a connection of its own for the large or the bulk messages to a
//! node in another zone.
//!
//! A data link runs only while the peer's main link is connected. That link detects a dead peer, so a
//! data link can tolerate any delay that queueing causes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_causal::ZoneId;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::traffic_class::TrafficClass;
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{Batch, Delivered, Frame, Handshake};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::chunks::ChunkEncoder;
use super::connect::{
    CONNECT_TIMEOUT, FRAME_BUFFER_LEN, connect_data_link, handshake_timeout, send,
};
use super::delay_queue::DelayQueue;
use super::delivery_tracker::DeliveryTracker;
use super::fault_injection::{FaultRule, apply_faults, new_rng};
use super::peer_address::PeerAddress;
use super::send_queue::SendQueue;
use super::{LinkContext, framing};
use crate::convert::peer;
use crate::limits::{DATA_FRAME_BYTES_MAX, LINK_MESSAGE_BYTES_MAX};
use crate::support::log_limiter::LogLimiter;

/// Interval between connection attempts, and between checks of the feature level.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The queue and the connection for one traffic class to one peer.
#[derive(Debug)]
pub(super) struct DataLink {
    class: TrafficClass,
    zone: ZoneId,
    queue: SendQueue,
    /// Locked around every change to `queue`, so that both count the same messages.
    tracker: Mutex<DeliveryTracker>,
    context: LinkContext,
    log_limiter: LogLimiter,
}

impl DataLink {
    pub(super) fn new(class: TrafficClass, zone: ZoneId, context: &LinkContext) -> Arc<Self> {
        Arc::new(Self {
            class,
            zone,
            queue: SendQueue::new(context.queue_bytes),
            tracker: Mutex::default(),
            context: context.clone(),
            log_limiter: LogLimiter::default(),
        })
    }

    pub(super) fn tracker(&self) -> MutexGuard<'_, DeliveryTracker> {
        self.tracker.lock()
    }

    /// Queues messages, and returns the number that were dropped because the queue was full.
    pub(super) fn push(&self, now_ns: u64, messages: Vec<PeerMessage>) -> usize {
        if messages.is_empty() {
            return 0;
        }
        let (mut tracker, count) = (self.tracker(), messages.len());
        let dropped = self.queue.push(messages);
        tracker.record_queued(now_ns, count - dropped);
        dropped
    }

    /// Drops all queued messages, and returns their number.
    pub(super) fn clear(&self) -> usize {
        let mut tracker = self.tracker();
        let dropped = self.queue.clear();
        tracker.record_taken(dropped);
        tracker.reset_connection();
        dropped
    }

    pub(super) fn queued_messages(&self) -> usize {
        self.queue.len()
    }

    /// Returns how long the oldest undelivered message has waited in queues.
    pub(super) fn queue_delay_ms(&self, now_ns: u64) -> u64 {
        self.tracker()
            .queue_delay_ms(now_ns, self.injected_delay_ms())
    }

    fn fault_rule(&self) -> FaultRule {
        self.context
            .faults
            .rule(self.context.cluster.local.zone, self.zone)
    }

    fn injected_delay_ms(&self) -> u64 {
        u64::try_from(self.fault_rule().delay.as_millis()).unwrap_or(0)
    }

    /// Keeps the link connected until the task is aborted.
    pub(super) async fn run(self: Arc<Self>, address: PeerAddress, handshake: Handshake) {
        loop {
            self.tracker().reset_connection();
            let Err(status) = self.connect_and_send(&address, handshake.clone()).await;
            self.context.metrics.record_dropped_out(self.clear());
            // If the peer is down, the main link reports that and aborts this task meanwhile.
            sleep(RETRY_INTERVAL).await;
            if let Some(suppressed) = self.log_limiter.allow() {
                let (node, class, error) = (&address.name, self.class.name(), status.message());
                tracing::warn!(node, class, error, suppressed, "no data connection to peer");
            }
        }
    }

    async fn connect_and_send(
        &self,
        address: &PeerAddress,
        handshake: Handshake,
    ) -> Result<Infallible, Status> {
        let mut client = PeerClient::new(connect_data_link(address, &self.context.tls).await?);
        let (frames, outgoing) = mpsc::channel(FRAME_BUFFER_LEN);
        send(&frames, Body::Handshake(handshake)).await?;
        let link = timeout(
            CONNECT_TIMEOUT,
            client.data_link(ReceiverStream::new(outgoing)),
        )
        .await;
        let reports = link.map_err(handshake_timeout)??.into_inner();
        tokio::select! {
            end = self.receive_reports(reports, address) => end,
            end = self.send_loop(&frames, address) => end,
        }
    }

    async fn receive_reports(
        &self,
        mut reports: Streaming<Delivered>,
        address: &PeerAddress,
    ) -> Result<Infallible, Status> {
        while let Some(Delivered { through }) = reports.message().await? {
            let (now_ns, mut tracker) = (self.context.cluster.clock.mono_ns(), self.tracker());
            let was_saturated = tracker.is_saturated(now_ns);
            tracker.record_delivered(now_ns, through, self.injected_delay_ms());
            let is_saturated = tracker.is_saturated(now_ns);
            drop(tracker);
            if is_saturated && !was_saturated {
                let (node, zone, class) = (&address.name, &address.zone_name, self.class.name());
                tracing::warn!(
                    node,
                    zone,
                    class,
                    "the link to a peer is saturated, so messages of this class are queueing"
                );
            }
        }
        Err(Status::unavailable("the peer closed the connection"))
    }

    async fn send_loop(
        &self,
        frames: &mpsc::Sender<Frame>,
        address: &PeerAddress,
    ) -> Result<Infallible, Status> {
        // Clients wait for large messages, and compressing them would add to their latency.
        let mut encoder = ChunkEncoder::new(self.class == TrafficClass::Bulk)?;
        let (mut delayed, mut rng) = (DelayQueue::new(), new_rng());
        loop {
            while let Some((messages, through)) = delayed.pop_due(Instant::now()) {
                let messages: Vec<PeerMessage> =
                    apply_faults(messages, self.fault_rule(), &mut rng);
                for batch in self.encode(messages, address) {
                    self.send_chunks(frames, address, &mut encoder, batch, through)
                        .await?;
                }
            }
            tokio::select! {
                biased;
                () = self.queue.ready(), if delayed.has_capacity() => {
                    let (mut tracker, rule) = (self.tracker(), self.fault_rule());
                    let (mut messages, bytes) = self.queue.take_frame(DATA_FRAME_BYTES_MAX);
                    let through = tracker.record_taken(messages.len());
                    messages.retain(|_| !rule.blocked);
                    delayed.push(Instant::now(), rule.delay, (messages, through), bytes);
                }
                () = delayed.wait_until_due() => {}
            }
        }
    }

    /// Encodes messages as at least one batch. An empty batch makes the peer report dropped messages
    /// as delivered, so that they do not count as queued.
    fn encode(&self, messages: Vec<PeerMessage>, address: &PeerAddress) -> Vec<Bytes> {
        let batch = Batch {
            messages: messages.into_iter().map(peer::to_wire).collect(),
            ..Batch::default()
        };
        let (mut batches, dropped) = framing::split_batch(batch, LINK_MESSAGE_BYTES_MAX);
        if dropped > 0 {
            batches.push(Batch::default());
            self.context.metrics.record_dropped_out(dropped);
            framing::log_oversized(&self.log_limiter, &address.name, LINK_MESSAGE_BYTES_MAX);
        }
        batches
            .iter()
            .map(|batch| batch.encode_to_vec().into())
            .collect()
    }

    async fn send_chunks(
        &self,
        frames: &mpsc::Sender<Frame>,
        address: &PeerAddress,
        encoder: &mut ChunkEncoder,
        mut batch: Bytes,
        through: u64,
    ) -> Result<(), Status> {
        let LinkContext {
            cluster,
            metrics,
            pacer,
            ..
        } = &self.context;
        let sent_bytes = metrics.links.sent_bytes(&address.zone_name, self.class);
        loop {
            let chunk = encoder.next_chunk(&mut batch, through)?;
            let bytes = chunk.data.len();
            let cap = cluster
                .catalog()
                .wan
                .bandwidth_cap(cluster.local.zone, self.zone);
            if let Some(bits_per_s) = cap.filter(|_| self.class == TrafficClass::Bulk) {
                pacer.await_cap(self.zone, bytes, bits_per_s).await;
            }
            if let Some(bits_per_s) = self.fault_rule().bits_per_s {
                pacer.await_fault(self.zone, bytes, bits_per_s).await;
            }
            sent_bytes.inc_by(bytes as u64);
            send(frames, Body::Chunk(chunk)).await?;
            if batch.is_empty() {
                return Ok(());
            }
        }
    }
}
