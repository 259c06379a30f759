//! The sending side of a link. It connects, performs the handshake and sends frames until the
//! connection breaks, and then reconnects.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use meridian_causal::ZoneId;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::traffic_class::TrafficClass;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{self as wire, Batch, Frame, Handshake, Welcome};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prost::Message as _;
use rand::Rng as _;
use rand::rngs::SmallRng;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::connect::{CONNECT_TIMEOUT, FRAME_BUFFER_LEN, connect, handshake_timeout, send};
use super::data_link::DataLink;
use super::data_links::PeerDataLinks;
use super::delay_queue::DelayQueue;
use super::fault_injection::{FaultRule, apply_faults, new_rng};
use super::framed_sender::FramedSender;
use super::framed_writer::FramedWriter;
use super::handshake::{PROTOCOL, grant_setting_to_wire};
use super::path_check::{self, PathCheck};
use super::peer_address::PeerAddress;
use super::reconnect_policy::ReconnectPolicy;
use super::send_queue::SendQueue;
use super::{LinkContext, framing};
use crate::cluster::clock::PeerClockReport;
use crate::convert::{clocks, peer};
use crate::limits::{FRAME_BYTES_MAX, LINK_MESSAGE_BYTES_DEFAULT, LINK_MESSAGE_BYTES_MAX};
use crate::redis_state::pubsub::PubSubMailbox;
use crate::support::log_limiter::LogLimiter;

/// Interval at which a link that is blocked by fault injection checks whether the block was lifted,
/// before it connects.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which this node sends its clock readings to each peer, regardless of other traffic.
const CLOCK_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which a peer is sent the delay of its bulk messages while they queue. It is well below
/// the timeouts that the delay extends.
const DELAY_REPORT_MS: u64 = 100;

/// The outgoing link to one peer.
#[derive(Debug)]
pub(super) struct OutgoingLink {
    node: NodeId,
    address: Mutex<PeerAddress>,
    queue: SendQueue,
    /// The data links, if the peer is in another zone.
    pub(super) data: Option<PeerDataLinks>,
    /// Pub/sub messages that are waiting to be sent. They are queued separately, so that a flood of
    /// them cannot displace Raft and replication messages.
    pub(super) published: PubSubMailbox,
    framed: FramedSender,
    pub(super) path: PathCheck,
    connected: AtomicBool,
    closed: AtomicBool,
    /// Notified when the peer opens a link to this node, to cut the reconnect backoff short.
    peer_seen: Notify,
    /// The peer's status code and message, if it rejected the last connection attempt.
    rejection: Mutex<Option<(Code, String)>>,
    context: LinkContext,
    log_limiter: LogLimiter,
}

impl OutgoingLink {
    pub(super) fn new(node: NodeId, address: PeerAddress, context: &LinkContext) -> Arc<Self> {
        Arc::new(Self {
            node,
            data: (address.zone != context.cluster.local.zone)
                .then(|| PeerDataLinks::new(address.zone, context)),
            address: Mutex::new(address),
            queue: SendQueue::new(context.queue_bytes),
            published: PubSubMailbox::default(),
            framed: FramedSender::default(),
            path: PathCheck::default(),
            connected: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            peer_seen: Notify::new(),
            rejection: Mutex::default(),
            context: context.clone(),
            log_limiter: LogLimiter::default(),
        })
    }

    pub(super) fn send(&self, messages: Vec<PeerMessage>) {
        let messages = match &self.data {
            Some(data) => data.divert(messages),
            None => messages,
        };
        if messages.is_empty() {
            return;
        }
        let to_batch = |messages| self.batch(messages);
        let Err(messages) = self.framed.try_send(&self.queue, messages, to_batch) else {
            return;
        };
        let dropped = self.queue.push(messages);
        if dropped > 0 {
            self.context.metrics.record_dropped_out(dropped);
        }
    }

    pub(super) fn address(&self) -> PeerAddress {
        self.address.lock().clone()
    }

    pub(super) fn set_address(&self, address: PeerAddress) {
        *self.address.lock() = address;
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    pub(super) fn queued_messages(&self) -> usize {
        self.queue.len()
            + self
                .data_links()
                .map(|link| link.queued_messages())
                .sum::<usize>()
    }

    pub(super) fn data_links(&self) -> impl Iterator<Item = &Arc<DataLink>> {
        self.data.iter().flat_map(PeerDataLinks::both)
    }

    fn bulk_delay_ms(&self) -> u64 {
        self.data.as_ref().map_or(0, |data| {
            data.bulk
                .tracker()
                .oldest_age_ms(self.context.cluster.clock.mono_ns())
        })
    }

    fn record_rejection(&self, status: &Status) {
        let is_rejection = matches!(status.code(), Code::FailedPrecondition | Code::NotFound);
        let rejection = is_rejection.then(|| (status.code(), status.message().to_owned()));
        *self.rejection.lock() = rejection;
    }

    /// Returns the peer's reason for rejecting the link, for as long as the link is disconnected.
    pub(super) fn rejection(&self) -> Option<(Code, String)> {
        let rejection = self.rejection.lock();
        rejection.clone().filter(|_| !self.is_connected())
    }

    /// Ends the reconnect backoff. This is called when the peer has opened a link to this node,
    /// which shows that it is back and is waiting for responses.
    pub(super) fn skip_backoff(&self) {
        if !self.is_connected() {
            self.peer_seen.notify_one();
        }
    }

    /// Stops the link because the peer is no longer a member of the cluster.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    /// Keeps the link connected for as long as the peer is a member of the cluster.
    pub(super) async fn run(self: Arc<Self>) {
        let mut rng = new_rng();
        let mut policy = ReconnectPolicy::new();
        while !self.closed.load(Ordering::Relaxed) {
            let address = policy.select_address(self.address());
            while self.fault_rule(&address).blocked {
                // Emulate a real network partition: make no connection that would reveal that the peer
                // is up.
                self.drop_queued();
                tokio::time::sleep(BLOCKED_POLL_INTERVAL).await;
            }

            let started = Instant::now();
            let Err(status) = self.connect_and_send(&address, &mut rng).await;
            *self.framed.lock().await = None;
            let was_connected = self.connected.swap(false, Ordering::Relaxed);
            self.record_rejection(&status);
            if !was_connected && started.elapsed() >= CONNECT_TIMEOUT {
                self.path
                    .diagnose(address.name.clone(), address.peer_addr.clone());
            } else {
                self.path.clear();
            }
            if let Some(suppressed) = self.log_limiter.allow() {
                let (node, addr) = (&address.name, &address.peer_addr);
                let (code, message) = (status.code(), status.message());
                tracing::warn!(
                    node,
                    addr,
                    ?code,
                    error = message,
                    suppressed,
                    "no connection to peer"
                );
            }
            // The messages that were queued meanwhile are too old for their protocols to still be
            // waiting for them.
            self.drop_queued();
            let backoff_ms = policy.end_attempt(started.elapsed(), was_connected);
            let jittered = rng.random_range(backoff_ms / 2..=backoff_ms);
            let waited = timeout(Duration::from_millis(jittered), self.peer_seen.notified());
            if waited.await.is_ok() {
                policy.reset_backoff();
            }
        }
    }

    async fn connect_and_send(
        &self,
        address: &PeerAddress,
        rng: &mut SmallRng,
    ) -> Result<std::convert::Infallible, Status> {
        let channel = connect(address, &self.context.tls).await?;
        let mut client = PeerClient::new(channel).max_encoding_message_size(LINK_MESSAGE_BYTES_MAX);
        let (frames, outgoing) = mpsc::channel(FRAME_BUFFER_LEN);
        let padded = Handshake {
            padding: path_check::padding(),
            ..self.handshake()
        };
        send(&frames, Body::Handshake(padded)).await?;
        let link = timeout(CONNECT_TIMEOUT, client.link(ReceiverStream::new(outgoing))).await;
        let mut responses = link.map_err(handshake_timeout)??.into_inner();
        let welcome = timeout(CONNECT_TIMEOUT, responses.message())
            .await
            .map_err(handshake_timeout)??;
        let (welcome, limit) = self.check_welcome(welcome)?;
        let report = PeerClockReport {
            cluster: clocks::from_wire(welcome.wall_ms, welcome.clocks),
            stamp_ms: welcome.stamp_ms,
        };
        self.context.cluster.clock.receive_report(self.node, report);
        self.connected.store(true, Ordering::Relaxed);
        tracing::info!(
            node = address.name,
            addr = address.peer_addr,
            "connected to peer"
        );
        let frames = FrameSender {
            sender: frames,
            limit,
            zone: address.zone,
            sent_bytes: self.data.is_some().then(|| {
                self.context
                    .metrics
                    .links
                    .sent_bytes(&address.zone_name, TrafficClass::Urgent)
            }),
        };
        // Dropping the set aborts the data links together with this connection.
        let _data_links: JoinSet<()> = self
            .data_links()
            .map(|link| Arc::clone(link).run(address.clone(), self.handshake()))
            .collect();
        self.send_loop(address, &frames, &mut responses, rng).await
    }

    fn drop_queued(&self) {
        let dropped = self.queue.clear()
            + self.published.clear()
            + self.data_links().map(|link| link.clear()).sum::<usize>();
        self.context.metrics.record_dropped_out(dropped);
    }

    async fn wait_for_messages(&self) {
        tokio::select! {
            biased;
            () = self.queue.ready() => {}
            () = self.published.ready() => {}
        }
    }

    /// Takes the next batch from the queues and applies the injected faults. Returns the batch with
    /// its size, or `None` if no message remains.
    fn take_batch(&self, rule: FaultRule, rng: &mut SmallRng) -> Option<(Batch, usize)> {
        let (messages, bytes) = self.queue.take_frame(FRAME_BYTES_MAX);
        let (published, published_bytes) = self.published.take_batch();
        let messages = apply_faults(messages, rule, rng).into_iter();
        let batch = Batch {
            published: apply_faults(published, rule, rng),
            ..self.batch(messages.map(peer::to_wire).collect())
        };
        let is_empty = batch.messages.is_empty() && batch.published.is_empty();
        (!is_empty).then_some((batch, bytes + published_bytes))
    }

    fn handshake(&self) -> Handshake {
        let PeerClockReport {
            cluster: clocks,
            stamp_ms,
        } = self.context.cluster.clock.report();
        Handshake {
            protocol: PROTOCOL,
            cluster: self.context.cluster.name.clone(),
            node: self.context.cluster.local.id.0,
            zone: self.context.cluster.local.zone_name.clone(),
            to: self.node.0,
            level: self.context.cluster.local.announcement.level.0,
            rise_by_hand: self.context.cluster.local.announcement.manual_upgrade,
            grants: grant_setting_to_wire(self.context.cluster.local.announcement.grants).into(),
            wall_ms: clocks.wall_ms,
            stamp_ms,
            name: self.context.cluster.local.name.clone(),
            peer_addr: self.context.cluster.peer_addr(),
            clocks: Some(clocks::to_wire(clocks)),
            padding: Bytes::new(),
        }
    }

    /// Returns the padding that tests the path, if a data link has stalled.
    fn padding_if_stalled(&self) -> Bytes {
        let now_ns = self.context.cluster.clock.mono_ns();
        let stalls = self
            .data_links()
            .map(|link| link.tracker().stalled_ms(now_ns));
        if self.path.is_padding_due(now_ns, stalls.max().unwrap_or(0)) {
            path_check::padding()
        } else {
            Bytes::new()
        }
    }

    /// Builds a batch that contains `messages` and this node's health, such as whether it is low on
    /// disk space.
    fn batch(&self, messages: Vec<wire::PeerMessage>) -> Batch {
        Batch {
            messages,
            fitness: i32::from(peer::condition_to_wire(self.context.status.condition())),
            bulk_delay_ms: self.bulk_delay_ms(),
            ..Batch::default()
        }
    }

    /// Builds a batch without messages that carries this node's clock readings and fsync time.
    fn clock_batch(&self) -> Batch {
        let PeerClockReport {
            cluster: clocks,
            stamp_ms,
        } = self.context.cluster.clock.report();

        Batch {
            disk_sync_us: self.context.status.disk_latency.sync_us(),
            wall_ms: clocks.wall_ms,
            stamp_ms,
            clocks: Some(clocks::to_wire(clocks)),
            capped_zones: if self.data.is_none() {
                self.context.pacer.capped_zones()
            } else {
                Vec::new()
            },
            padding: self.padding_if_stalled(),
            ..self.batch(Vec::new())
        }
    }

    /// Checks that the handshake response comes from the expected node and protocol version.
    /// Returns it with the size of the largest message that the peer accepts.
    fn check_welcome(&self, welcome: Option<Welcome>) -> Result<(Welcome, usize), Status> {
        match welcome {
            Some(welcome) if welcome.node == self.node.0 && welcome.protocol == PROTOCOL => {
                let limit = peer_size_limit(&welcome);
                Ok((welcome, limit))
            }
            Some(welcome) => {
                let (node, protocol) = (welcome.node, welcome.protocol);
                Err(Status::failed_precondition(format!(
                    "unexpected peer at this address: node {node} with protocol version {protocol}"
                )))
            }
            None => Err(Status::unavailable(
                "the peer closed the connection during the handshake",
            )),
        }
    }

    fn fault_rule(&self, address: &PeerAddress) -> FaultRule {
        self.context
            .faults
            .rule(self.context.cluster.local.zone, address.zone)
    }

    async fn send_batch(
        &self,
        frames: &FrameSender,
        mut framed: Option<&mut FramedWriter>,
        batch: Batch,
    ) -> Result<(), Status> {
        let (batches, dropped) = framing::split_batch(batch, frames.limit);
        if dropped > 0 {
            self.context.metrics.record_dropped_out(dropped);
            framing::log_oversized(&self.log_limiter, &self.address().name, frames.limit);
        }
        for batch in batches {
            if let Some(sent_bytes) = &frames.sent_bytes {
                let bytes = batch.encoded_len();
                sent_bytes.inc_by(bytes as u64);
                if let Some(bits_per_s) = self
                    .context
                    .faults
                    .rule(self.context.cluster.local.zone, frames.zone)
                    .bits_per_s
                {
                    self.context
                        .pacer
                        .await_fault(frames.zone, bytes, bits_per_s)
                        .await;
                }
            }
            match &mut framed {
                Some(writer) => writer.write_now(&batch),
                None => send(&frames.sender, Body::Batch(batch)).await?,
            }
        }
        Ok(())
    }

    /// Sends the queued messages, subject to the injected faults, until the connection breaks.
    async fn send_loop(
        &self,
        address: &PeerAddress,
        frames: &FrameSender,
        responses: &mut Streaming<Welcome>,
        rng: &mut SmallRng,
    ) -> Result<std::convert::Infallible, Status> {
        let mut delayed: DelayQueue<Batch> = DelayQueue::new();
        let mut clocks_due = interval(CLOCK_REPORT_INTERVAL);
        clocks_due.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut delay_due = interval(Duration::from_millis(DELAY_REPORT_MS));
        delay_due.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut connecting = pin!(FramedSender::connect(&self.context, address).fuse());
        loop {
            let mut has_messages = false;
            let mut next = tokio::select! {
                biased;
                _ = clocks_due.tick() => {
                    let has_moved = !self.address().has_addr(&address.peer_addr);
                    if has_moved || self.closed.load(Ordering::Relaxed) {
                        return Err(Status::unavailable("the peer was removed or has a new address"));
                    }
                    Some((self.clock_batch(), 0))
                }
                (ticket, writer) = &mut connecting => {
                    send(&frames.sender, Body::FramedTicket(Bytes::copy_from_slice(&ticket))).await?;
                    *self.framed.lock().await = Some(writer);
                    tracing::info!(node = address.name, "switched the link to a framed connection");
                    None
                }
                () = self.wait_for_messages(), if delayed.has_capacity() => {
                    has_messages = true;
                    None
                }
                () = self.framed.wait_for_remainder() => None,
                () = delayed.wait_until_due() => None,
                _ = delay_due.tick(), if self.data.is_some() => {
                    (self.bulk_delay_ms() >= DELAY_REPORT_MS).then(|| (self.batch(Vec::new()), 0))
                }
                end = responses.message() => {
                    end?;
                    return Err(Status::unavailable("the peer closed the connection"));
                }
            };
            let mut framed = self.framed.lock().await;
            let (rule, now) = (self.fault_rule(address), Instant::now());
            if has_messages {
                next = self.take_batch(rule, rng);
            }
            if let Some((batch, bytes)) = next.filter(|_| !rule.blocked) {
                delayed.push(now, rule.delay, batch, bytes);
            }
            while let Some(batch) = delayed.pop_due(now) {
                if !rule.blocked {
                    self.send_batch(frames, framed.as_mut(), batch).await?;
                }
            }
            if let Some(writer) = framed.as_mut() {
                let flushed = writer.flush().await;
                flushed.map_err(|error| Status::unavailable(error.to_string()))?;
            }
        }
    }
}

/// The sending end of an established link.
struct FrameSender {
    sender: mpsc::Sender<Frame>,
    /// The size of the largest message that the peer accepts.
    limit: usize,
    zone: ZoneId,
    /// The metric of the bytes sent, if the peer is in another zone.
    sent_bytes: Option<Counter>,
}

fn peer_size_limit(welcome: &Welcome) -> usize {
    match usize::try_from(welcome.message_bytes_max) {
        Ok(0) => LINK_MESSAGE_BYTES_DEFAULT,
        Ok(announced) => announced.min(LINK_MESSAGE_BYTES_MAX),
        Err(_) => LINK_MESSAGE_BYTES_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::api::peer_message::RaftSnapshotMessage;
    use meridian_core::ids::GroupId;
    use rand::SeedableRng as _;

    fn messages(count: u64) -> Vec<PeerMessage> {
        let lost = |snapshot| PeerMessage::RaftSnapshot {
            group: GroupId::CONTROL,
            body: RaftSnapshotMessage::Lost { snapshot },
        };
        (0..count).map(lost).collect()
    }

    fn count_surviving(rule: FaultRule) -> usize {
        apply_faults(messages(1000), rule, &mut SmallRng::seed_from_u64(1)).len()
    }

    #[test]
    fn block_drops_all_messages_and_loss_drops_a_fraction() {
        assert_eq!(count_surviving(FaultRule::default()), 1000);
        assert_eq!(
            count_surviving(FaultRule {
                blocked: true,
                ..FaultRule::default()
            }),
            0
        );
        assert_eq!(
            count_surviving(FaultRule {
                loss: 1.0,
                ..FaultRule::default()
            }),
            0
        );
        let half = count_surviving(FaultRule {
            loss: 0.5,
            ..FaultRule::default()
        });
        assert!((400..600).contains(&half), "{half}");
    }
}
