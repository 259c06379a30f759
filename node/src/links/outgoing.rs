//! The sending side of a link. It connects, performs the handshake and sends frames until the
//! connection breaks, and then reconnects.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use meridian_core::api::message::PeerMessage;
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

use super::conditioner::{Conditioner, Rule};
use super::connect::{CONNECT_TIMEOUT, connect};
use super::fit;
use super::handshake::PROTOCOL;
use super::line::Line;
use super::log_limit::LogLimit;
use super::place::PeerPlace;
use super::queue::Queue;
use crate::channels::Mailbox;
use crate::clock::Said;
use crate::convert::{clocks, peer};
use crate::limits::{LINK_MESSAGE_BYTES_MAX, LINK_MESSAGE_BYTES_UNSAID};
use crate::shared::Shared;

const BACKOFF_MS_MIN: u64 = 50;
const BACKOFF_MS_MAX: u64 = 2_000;

/// Interval at which a blocked link checks whether the block was lifted, before it connects.
const BLOCKED_POLL: Duration = Duration::from_millis(100);

/// Interval at which this node sends its clock readings to each peer, regardless of other traffic.
const CLOCKS_EVERY: Duration = Duration::from_secs(1);

/// Number of frames that are buffered in the transport ahead of the socket. Further messages wait
/// in the send queue.
const FRAMES_AHEAD: usize = 4;

/// The outgoing link to one peer.
#[derive(Debug)]
pub(super) struct Outgoing {
    node: NodeId,
    place: Mutex<PeerPlace>,
    queue: Queue,
    /// Pub/sub messages. They are queued separately, so that a flood of them cannot displace the
    /// cores' messages.
    pub(super) published: Mailbox,
    connected: AtomicBool,
    ended: AtomicBool,
    /// Notified when the peer opens a link to this node, to cut the reconnect backoff short.
    heard: Notify,
    /// The peer's status code and message, if it rejected the last connection attempt.
    refusal: Mutex<Option<(Code, String)>>,
    shared: Arc<Shared>,
    conditioner: Arc<Conditioner>,
    troubles: LogLimit,
}

impl Outgoing {
    pub(super) fn new(
        node: NodeId,
        place: PeerPlace,
        shared: &Arc<Shared>,
        conditioner: &Arc<Conditioner>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            place: Mutex::new(place),
            queue: Queue::default(),
            published: Mailbox::default(),
            connected: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            heard: Notify::new(),
            refusal: Mutex::default(),
            shared: Arc::clone(shared),
            conditioner: Arc::clone(conditioner),
            troubles: LogLimit::default(),
        })
    }

    pub(super) fn send(&self, messages: Vec<PeerMessage>) {
        let dropped = self.queue.push(messages);
        if dropped > 0 {
            self.shared.metrics.dropped_outgoing(dropped);
        }
    }

    pub(super) fn place(&self) -> PeerPlace {
        self.place
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn moved(&self, place: PeerPlace) {
        *self.place.lock().unwrap_or_else(PoisonError::into_inner) = place;
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    pub(super) fn queued_messages(&self) -> usize {
        self.queue.len()
    }

    fn note_refusal(&self, status: &Status) {
        let is_refusal = matches!(status.code(), Code::FailedPrecondition | Code::NotFound);
        let refusal = is_refusal.then(|| (status.code(), status.message().to_owned()));
        *self.refusal.lock().unwrap_or_else(PoisonError::into_inner) = refusal;
    }

    /// Returns the peer's reason for rejecting the link, for as long as the link is disconnected.
    pub(super) fn refusal(&self) -> Option<(Code, String)> {
        let refusal = self.refusal.lock().unwrap_or_else(PoisonError::into_inner);
        refusal.clone().filter(|_| !self.is_connected())
    }

    /// Ends the reconnect backoff. This is called when the peer has opened a link to this node,
    /// which shows that it is back and is waiting for responses.
    pub(super) fn is_there(&self) {
        if !self.is_connected() {
            self.heard.notify_one();
        }
    }

    /// Stops the link because the peer is no longer a member of the cluster.
    pub(super) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
    }

    /// Keeps the link connected for as long as the peer is a member of the cluster.
    pub(super) async fn run(self: Arc<Self>) {
        let mut rng = seeded();
        let mut backoff_ms = BACKOFF_MS_MIN;
        let mut attempt = 0_u64;
        while !self.ended.load(Ordering::Relaxed) {
            let place = self.place().at_attempt(attempt);
            attempt += 1;
            let began = Instant::now();
            let Err(status) = self.once(&place, &mut rng).await;
            self.connected.store(false, Ordering::Relaxed);
            self.note_refusal(&status);
            if let Some(suppressed) = self.troubles.allow() {
                let (node, addr) = (&place.name, &place.peer_addr);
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
            self.drop_waiting();
            if began.elapsed() > CONNECT_TIMEOUT {
                // An attempt that lasted this long is assumed to have connected, so reset the
                // backoff and the address rotation.
                (backoff_ms, attempt) = (BACKOFF_MS_MIN, 0);
            }
            let jittered = rng.random_range(backoff_ms / 2..=backoff_ms);
            let waited = timeout(Duration::from_millis(jittered), self.heard.notified());
            backoff_ms = match waited.await {
                Ok(()) => BACKOFF_MS_MIN,
                Err(_) => (backoff_ms * 2).min(BACKOFF_MS_MAX),
            };
        }
    }

    async fn once(
        &self,
        place: &PeerPlace,
        rng: &mut SmallRng,
    ) -> Result<std::convert::Infallible, Status> {
        while self.rule(place).blocked {
            // Emulate a real network partition: make no connection that would reveal that the peer
            // is up.
            self.drop_waiting();
            tokio::time::sleep(BLOCKED_POLL).await;
        }
        let channel = connect(place, &self.shared.tls).await?;
        let mut client = PeerClient::new(channel).max_encoding_message_size(LINK_MESSAGE_BYTES_MAX);
        let (frames, outgoing) = mpsc::channel(FRAMES_AHEAD);
        send(&frames, Body::Handshake(self.handshake())).await?;
        let link = timeout(CONNECT_TIMEOUT, client.link(ReceiverStream::new(outgoing))).await;
        let mut answers = link.map_err(late)??.into_inner();
        let welcome = timeout(CONNECT_TIMEOUT, answers.message())
            .await
            .map_err(late)??;
        let (welcome, limit) = self.check(welcome)?;
        let said = Said {
            clocks: clocks::from_wire(welcome.wall_ms, welcome.clocks),
            stamp_ms: welcome.stamp_ms,
        };
        self.shared.clock.hear(self.node, said);
        self.connected.store(true, Ordering::Relaxed);
        tracing::info!(
            node = place.name,
            addr = place.peer_addr,
            "connected to peer"
        );
        let frames = Frames {
            sender: frames,
            limit,
        };
        self.pump(place, &frames, &mut answers, rng).await
    }

    fn drop_waiting(&self) {
        let dropped = self.queue.clear() + self.published.clear();
        self.shared.metrics.dropped_outgoing(dropped);
    }

    async fn ready(&self) {
        tokio::select! {
            biased;
            () = self.queue.ready() => {}
            () = self.published.ready() => {}
        }
    }

    /// Takes the next batch from the queues and applies the injected faults. Returns the batch with
    /// its size, or `None` if no message remains.
    fn take_batch(&self, rule: Rule, rng: &mut SmallRng) -> Option<(Batch, usize)> {
        let (messages, bytes) = self.queue.take_frame();
        let (published, more_bytes) = self.published.take();
        let messages = condition(messages, rule, rng).into_iter();
        let batch = Batch {
            published: condition(published, rule, rng),
            ..self.batch(messages.map(peer::to_wire).collect())
        };
        let is_empty = batch.messages.is_empty() && batch.published.is_empty();
        (!is_empty).then_some((batch, bytes + more_bytes))
    }

    fn handshake(&self) -> Handshake {
        let Said { clocks, stamp_ms } = self.shared.clock.say();
        Handshake {
            protocol: PROTOCOL,
            cluster: self.shared.cluster.clone(),
            node: self.shared.node.0,
            zone: self.shared.zone_name.clone(),
            to: self.node.0,
            level: self.shared.announcement.level.0,
            rise_by_hand: self.shared.announcement.by_hand,
            wall_ms: clocks.wall_ms,
            stamp_ms,
            name: self.shared.node_name.clone(),
            peer_addr: self.shared.peer_addr(),
            clocks: Some(clocks::to_wire(clocks)),
        }
    }

    /// Builds a batch that contains `messages` and this node's condition.
    fn batch(&self, messages: Vec<wire::PeerMessage>) -> Batch {
        Batch {
            messages,
            fitness: i32::from(peer::fitness_to_wire(self.shared.fitness())),
            ..Batch::default()
        }
    }

    /// Builds a batch without messages that carries this node's clock readings.
    fn clocks(&self) -> Batch {
        let Said { clocks, stamp_ms } = self.shared.clock.say();
        Batch {
            wall_ms: clocks.wall_ms,
            stamp_ms,
            clocks: Some(clocks::to_wire(clocks)),
            ..self.batch(Vec::new())
        }
    }

    /// Checks that the handshake response comes from the expected node and protocol version.
    /// Returns it with the size of the largest message that the peer accepts.
    fn check(&self, welcome: Option<Welcome>) -> Result<(Welcome, usize), Status> {
        match welcome {
            Some(welcome) if welcome.node == self.node.0 && welcome.protocol == PROTOCOL => {
                let limit = taken_by(&welcome);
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

    fn rule(&self, place: &PeerPlace) -> Rule {
        self.conditioner.rule(self.shared.zone, place.zone)
    }

    async fn send_batch(&self, frames: &Frames, batch: Batch) -> Result<(), Status> {
        let (batches, left_out) = fit::batches(batch, frames.limit);
        if left_out > 0 {
            self.shared.metrics.dropped_outgoing(left_out);
            if let Some(suppressed) = self.troubles.allow() {
                let (node, limit) = (self.place().name, frames.limit);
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
    async fn pump(
        &self,
        place: &PeerPlace,
        frames: &Frames,
        answers: &mut Streaming<Welcome>,
        rng: &mut SmallRng,
    ) -> Result<std::convert::Infallible, Status> {
        let mut line: Line<Batch> = Line::new();
        let mut clocks_due = interval(CLOCKS_EVERY);
        clocks_due.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            tokio::select! {
                biased;
                _ = clocks_due.tick() => {
                    let is_elsewhere = !self.place().is_at(&place.peer_addr);
                    if is_elsewhere || self.ended.load(Ordering::Relaxed) {
                        return Err(Status::unavailable("the peer was removed or has a new address"));
                    }
                    let rule = self.rule(place);
                    if rule.blocked {
                        continue;
                    }
                    if rule.delay.is_zero() && line.is_empty() {
                        self.send_batch(frames, self.clocks()).await?;
                    } else {
                        line.enter(Instant::now(), rule.delay, self.clocks(), 0);
                    }
                }
                () = line.due() => {
                    while let Some(batch) = line.leave(Instant::now()) {
                        if !self.rule(place).blocked {
                            self.send_batch(frames, batch).await?;
                        }
                    }
                }
                () = self.ready(), if line.has_room() => {
                    let rule = self.rule(place);
                    let Some((batch, bytes)) = self.take_batch(rule, rng) else {
                        continue;
                    };
                    if rule.delay.is_zero() && line.is_empty() {
                        self.send_batch(frames, batch).await?;
                    } else {
                        line.enter(Instant::now(), rule.delay, batch, bytes);
                    }
                }
                end = answers.message() => {
                    end?;
                    return Err(Status::unavailable("the peer closed the connection"));
                }
            }
        }
    }
}

/// The sending end of an established link.
struct Frames {
    sender: mpsc::Sender<Frame>,
    /// The size of the largest message that the peer accepts.
    limit: usize,
}

fn taken_by(welcome: &Welcome) -> usize {
    match usize::try_from(welcome.message_bytes_max) {
        Ok(0) => LINK_MESSAGE_BYTES_UNSAID,
        Ok(said) => said.min(LINK_MESSAGE_BYTES_MAX),
        Err(_) => LINK_MESSAGE_BYTES_MAX,
    }
}

/// Removes the messages that an injected block or loss drops.
fn condition<T>(mut messages: Vec<T>, rule: Rule, rng: &mut SmallRng) -> Vec<T> {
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

fn late(_elapsed: tokio::time::error::Elapsed) -> Status {
    Status::deadline_exceeded("timed out waiting for the handshake response")
}

/// Creates the RNG for jitter and message loss, which need no cryptographic strength. If the system
/// provides no entropy, the sequence is the same at each start.
fn seeded() -> SmallRng {
    SmallRng::seed_from_u64(getrandom::u64().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_core::api::message::RaftSnapshot;
    use meridian_core::ids::GroupId;

    fn messages(count: u64) -> Vec<PeerMessage> {
        let lost = |snapshot| PeerMessage::RaftSnapshot {
            group: GroupId::CONTROL,
            body: RaftSnapshot::Lost { snapshot },
        };
        (0..count).map(lost).collect()
    }

    fn kept(rule: Rule) -> usize {
        condition(messages(1000), rule, &mut SmallRng::seed_from_u64(1)).len()
    }

    #[test]
    fn a_block_swallows_everything_and_a_loss_its_share() {
        assert_eq!(kept(Rule::default()), 1000);
        assert_eq!(
            kept(Rule {
                blocked: true,
                ..Rule::default()
            }),
            0
        );
        assert_eq!(
            kept(Rule {
                loss: 1.0,
                ..Rule::default()
            }),
            0
        );
        let half = kept(Rule {
            loss: 0.5,
            ..Rule::default()
        });
        assert!((400..600).contains(&half), "{half}");
    }
}
