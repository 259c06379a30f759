//! The sending side of a link. It connects, performs the handshake and sends frames until the
//! connection breaks, and then reconnects.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use meridian_core::api::peer_message::PeerMessage;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{self as wire, Batch, Frame, Handshake, Welcome};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::connect::{CONNECT_TIMEOUT, connect};
use super::delay_queue::DelayQueue;
use super::fault_injection::{FaultInjector, FaultRule};
use super::framing;
use super::handshake::PROTOCOL;
use super::log_limiter::LogLimiter;
use super::peer_address::PeerAddress;
use super::send_queue::SendQueue;
use crate::clock::PeerClockReport;
use crate::convert::{clocks, peer};
use crate::limits::{LINK_MESSAGE_BYTES_DEFAULT, LINK_MESSAGE_BYTES_MAX};
use crate::node_state::NodeState;
use crate::pubsub::PubSubMailbox;

const BACKOFF_MS_MIN: u64 = 50;
const BACKOFF_MS_MAX: u64 = 2_000;

/// Interval at which a link that is blocked by fault injection checks whether the block was lifted,
/// before it connects.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which this node sends its clock readings to each peer, regardless of other traffic.
const CLOCK_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Number of frames that are buffered in the transport ahead of the socket. Further messages wait
/// in the send queue.
const FRAME_BUFFER_LEN: usize = 4;

/// The outgoing link to one peer.
#[derive(Debug)]
pub(super) struct OutgoingLink {
    node: NodeId,
    address: Mutex<PeerAddress>,
    queue: SendQueue,
    /// Pub/sub messages that are waiting to be sent. They are queued separately, so that a flood of
    /// them cannot displace Raft and replication messages.
    pub(super) published: PubSubMailbox,
    connected: AtomicBool,
    closed: AtomicBool,
    /// Notified when the peer opens a link to this node, to cut the reconnect backoff short.
    peer_seen: Notify,
    /// The peer's status code and message, if it rejected the last connection attempt.
    rejection: Mutex<Option<(Code, String)>>,
    shared: Arc<NodeState>,
    faults: Arc<FaultInjector>,
    log_limiter: LogLimiter,
}

impl OutgoingLink {
    pub(super) fn new(
        node: NodeId,
        address: PeerAddress,
        shared: &Arc<NodeState>,
        faults: &Arc<FaultInjector>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            address: Mutex::new(address),
            queue: SendQueue::default(),
            published: PubSubMailbox::default(),
            connected: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            peer_seen: Notify::new(),
            rejection: Mutex::default(),
            shared: Arc::clone(shared),
            faults: Arc::clone(faults),
            log_limiter: LogLimiter::default(),
        })
    }

    pub(super) fn send(&self, messages: Vec<PeerMessage>) {
        let dropped = self.queue.push(messages);
        if dropped > 0 {
            self.shared.metrics.record_dropped_out(dropped);
        }
    }

    pub(super) fn address(&self) -> PeerAddress {
        self.address
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn set_address(&self, address: PeerAddress) {
        *self.address.lock().unwrap_or_else(PoisonError::into_inner) = address;
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    pub(super) fn queued_messages(&self) -> usize {
        self.queue.len()
    }

    fn record_rejection(&self, status: &Status) {
        let is_rejection = matches!(status.code(), Code::FailedPrecondition | Code::NotFound);
        let rejection = is_rejection.then(|| (status.code(), status.message().to_owned()));
        *self
            .rejection
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = rejection;
    }

    /// Returns the peer's reason for rejecting the link, for as long as the link is disconnected.
    pub(super) fn rejection(&self) -> Option<(Code, String)> {
        let rejection = self
            .rejection
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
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
        let mut backoff_ms = BACKOFF_MS_MIN;
        let mut attempt = 0_u64;
        while !self.closed.load(Ordering::Relaxed) {
            let address = self.address().for_attempt(attempt);
            attempt += 1;
            let started = Instant::now();
            let Err(status) = self.connect_and_send(&address, &mut rng).await;
            self.connected.store(false, Ordering::Relaxed);
            self.record_rejection(&status);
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
            if started.elapsed() > CONNECT_TIMEOUT {
                // An attempt that lasted this long is assumed to have connected, so reset the
                // backoff and the address rotation.
                (backoff_ms, attempt) = (BACKOFF_MS_MIN, 0);
            }
            let jittered = rng.random_range(backoff_ms / 2..=backoff_ms);
            let waited = timeout(Duration::from_millis(jittered), self.peer_seen.notified());
            backoff_ms = match waited.await {
                Ok(()) => BACKOFF_MS_MIN,
                Err(_) => (backoff_ms * 2).min(BACKOFF_MS_MAX),
            };
        }
    }

    async fn connect_and_send(
        &self,
        address: &PeerAddress,
        rng: &mut SmallRng,
    ) -> Result<std::convert::Infallible, Status> {
        while self.fault_rule(address).blocked {
            // Emulate a real network partition: make no connection that would reveal that the peer
            // is up.
            self.drop_queued();
            tokio::time::sleep(BLOCKED_POLL_INTERVAL).await;
        }
        let channel = connect(address, &self.shared.tls).await?;
        let mut client = PeerClient::new(channel).max_encoding_message_size(LINK_MESSAGE_BYTES_MAX);
        let (frames, outgoing) = mpsc::channel(FRAME_BUFFER_LEN);
        send(&frames, Body::Handshake(self.handshake())).await?;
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
        self.shared.clock.receive_report(self.node, report);
        self.connected.store(true, Ordering::Relaxed);
        tracing::info!(
            node = address.name,
            addr = address.peer_addr,
            "connected to peer"
        );
        let frames = FrameSender {
            sender: frames,
            limit,
        };
        self.send_loop(address, &frames, &mut responses, rng).await
    }

    fn drop_queued(&self) {
        let dropped = self.queue.clear() + self.published.clear();
        self.shared.metrics.record_dropped_out(dropped);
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
        let (messages, bytes) = self.queue.take_frame();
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
        } = self.shared.clock.report();
        Handshake {
            protocol: PROTOCOL,
            cluster: self.shared.cluster.clone(),
            node: self.shared.node.0,
            zone: self.shared.zone_name.clone(),
            to: self.node.0,
            level: self.shared.announcement.level.0,
            rise_by_hand: self.shared.announcement.manual_upgrade,
            wall_ms: clocks.wall_ms,
            stamp_ms,
            name: self.shared.node_name.clone(),
            peer_addr: self.shared.peer_addr(),
            clocks: Some(clocks::to_wire(clocks)),
        }
    }

    /// Builds a batch that contains `messages` and this node's health, such as whether it is low on
    /// disk space.
    fn batch(&self, messages: Vec<wire::PeerMessage>) -> Batch {
        Batch {
            messages,
            fitness: i32::from(peer::condition_to_wire(self.shared.condition())),
            ..Batch::default()
        }
    }

    /// Builds a batch without messages that carries this node's clock readings.
    fn clock_batch(&self) -> Batch {
        let PeerClockReport {
            cluster: clocks,
            stamp_ms,
        } = self.shared.clock.report();
        Batch {
            wall_ms: clocks.wall_ms,
            stamp_ms,
            clocks: Some(clocks::to_wire(clocks)),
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
        self.faults.rule(self.shared.zone, address.zone)
    }

    async fn send_batch(&self, frames: &FrameSender, batch: Batch) -> Result<(), Status> {
        let (batches, dropped) = framing::split_batch(batch, frames.limit);
        if dropped > 0 {
            self.shared.metrics.record_dropped_out(dropped);
            if let Some(suppressed) = self.log_limiter.allow() {
                let (node, limit) = (self.address().name, frames.limit);
                tracing::warn!(
                    node,
                    limit,
                    suppressed,
                    "dropped a message that exceeds the peer's size limit"
                );
            }
        }
        for batch in batches {
            send(&frames.sender, Body::Batch(batch)).await?;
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
        loop {
            tokio::select! {
                biased;
                _ = clocks_due.tick() => {
                    let has_moved = !self.address().has_addr(&address.peer_addr);
                    if has_moved || self.closed.load(Ordering::Relaxed) {
                        return Err(Status::unavailable("the peer was removed or has a new address"));
                    }
                    let rule = self.fault_rule(address);
                    if rule.blocked {
                        continue;
                    }
                    if rule.delay.is_zero() && delayed.is_empty() {
                        self.send_batch(frames, self.clock_batch()).await?;
                    } else {
                        delayed.push(Instant::now(), rule.delay, self.clock_batch(), 0);
                    }
                }
                () = delayed.wait_until_due() => {
                    while let Some(batch) = delayed.pop_due(Instant::now()) {
                        if !self.fault_rule(address).blocked {
                            self.send_batch(frames, batch).await?;
                        }
                    }
                }
                () = self.wait_for_messages(), if delayed.has_capacity() => {
                    let rule = self.fault_rule(address);
                    let Some((batch, bytes)) = self.take_batch(rule, rng) else {
                        continue;
                    };
                    if rule.delay.is_zero() && delayed.is_empty() {
                        self.send_batch(frames, batch).await?;
                    } else {
                        delayed.push(Instant::now(), rule.delay, batch, bytes);
                    }
                }
                end = responses.message() => {
                    end?;
                    return Err(Status::unavailable("the peer closed the connection"));
                }
            }
        }
    }
}

/// The sending end of an established link.
struct FrameSender {
    sender: mpsc::Sender<Frame>,
    /// The size of the largest message that the peer accepts.
    limit: usize,
}

fn peer_size_limit(welcome: &Welcome) -> usize {
    match usize::try_from(welcome.message_bytes_max) {
        Ok(0) => LINK_MESSAGE_BYTES_DEFAULT,
        Ok(announced) => announced.min(LINK_MESSAGE_BYTES_MAX),
        Err(_) => LINK_MESSAGE_BYTES_MAX,
    }
}

/// Removes the messages that an injected block or loss drops.
fn apply_faults<T>(mut messages: Vec<T>, rule: FaultRule, rng: &mut SmallRng) -> Vec<T> {
    messages
        .retain(|_| !rule.blocked && (rule.loss <= 0.0 || !rng.random_bool(rule.loss.min(1.0))));
    messages
}

async fn send(frames: &mpsc::Sender<Frame>, body: Body) -> Result<(), Status> {
    let frame = Frame { frame: Some(body) };
    frames
        .send(frame)
        .await
        .map_err(|_closed| Status::unavailable("the peer connection is closed"))
}

fn handshake_timeout(_elapsed: tokio::time::error::Elapsed) -> Status {
    Status::deadline_exceeded("timed out waiting for the handshake response")
}

/// Creates the RNG for jitter and message loss, which need no cryptographic strength. If the system
/// provides no entropy, the sequence is the same at each start.
fn new_rng() -> SmallRng {
    SmallRng::seed_from_u64(getrandom::u64().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::api::peer_message::RaftSnapshotMessage;
    use meridian_core::ids::GroupId;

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
