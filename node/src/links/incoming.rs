//! The receiving side of links, which implements the `peer.v1` service.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::catalog::level::{Announcement, Level};
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_proto::peer::v1::peer_server::Peer;
use meridian_proto::peer::v1::{
    Batch, Frame, HistoryRequest, HistoryResponse, JoinRequest, JoinResponse, LookRequest,
    LookResponse, ScriptsRequest, ScriptsResponse, SubscribedRequest, SubscribedResponse,
    UsersRequest, UsersResponse, Welcome,
};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::Links;
use super::handshake::{PROTOCOL, Refusal, judge, may_speak_as, told};
use super::in_force;
use super::log_limit::LogLimit;
use super::looking::Telling;
use super::place::PeerPlace;
use crate::access::Caller as Remotely;
use crate::clock::Said;
use crate::connections::Remote;
use crate::convert::wire::WireError;
use crate::convert::{clocks, peer};
use crate::cores::Cores;
use crate::limits::LINK_MESSAGE_BYTES_MAX;
use crate::shared::Shared;

/// How long a new stream may take to send its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The `peer.v1` gRPC service, which is served on the peer address.
#[derive(Clone, Debug)]
pub(crate) struct Incoming {
    pub(crate) shared: Arc<Shared>,
    pub(crate) cores: Arc<Cores>,
    pub(crate) links: Arc<Links>,
    refusals: Arc<LogLimit>,
    telling: Telling,
}

/// The peer that opened a link, with its version announcement.
struct Caller {
    node: NodeId,
    place: PeerPlace,
    said: Announcement,
}

impl Incoming {
    pub(crate) fn new(
        shared: Arc<Shared>,
        cores: Arc<Cores>,
        links: Arc<Links>,
        telling: Telling,
    ) -> Self {
        Self {
            shared,
            cores,
            links,
            telling,
            refusals: Arc::default(),
        }
    }

    fn refuse(&self, status: Status, remote: Option<&Remote>) -> Status {
        self.shared.metrics.refused_link();
        if let Some(suppressed) = self.refusals.allow() {
            let remote = remote.map(|remote| remote.address.to_string());
            let message = status.message();
            tracing::warn!(
                remote,
                error = message,
                suppressed,
                "rejected a peer connection"
            );
        }
        status
    }

    async fn shake(
        &self,
        frames: &mut Streaming<Frame>,
        remote: Option<&Remote>,
    ) -> Result<Caller, Status> {
        let first = timeout(HANDSHAKE_TIMEOUT, frames.message())
            .await
            .map_err(|_late| {
                Status::deadline_exceeded("timed out waiting for the peer's handshake")
            })??;
        let Some(Frame {
            frame: Some(Body::Handshake(handshake)),
        }) = first
        else {
            return Err(Status::invalid_argument(Refusal::NoHandshake.to_string()));
        };
        let (node, place) = judge(&handshake, &self.shared.cluster, self.shared.node, |node| {
            let zone = self.shared.zone_named(&handshake.zone);
            let known = self.links.place_of(node);
            known.or_else(|| self.links.place_by_word(&handshake, zone))
        })
        .and_then(|(node, place)| {
            let certified = remote.and_then(|remote| remote.caller.identity());
            may_speak_as(certified, &place.name).map(|()| (node, place))
        })
        .map_err(|refusal| told(&refusal, &self.shared.catalog()))?;
        self.links.meet(node, &place);
        self.shared.clock.hear(
            node,
            Said {
                clocks: clocks::from_wire(handshake.wall_ms, handshake.clocks),
                stamp_ms: handshake.stamp_ms,
            },
        );
        let said = Announcement {
            level: Level(handshake.level),
            by_hand: handshake.rise_by_hand,
        };
        Ok(Caller { node, place, said })
    }

    /// Receives frames until the stream ends, breaks or carries a malformed frame.
    async fn receive(
        &self,
        frames: &mut Streaming<Frame>,
        from: NodeId,
        place: &PeerPlace,
    ) -> Result<(), Status> {
        let mut known = None;
        while let Some(frame) = frames.message().await? {
            let batch = match frame.frame {
                Some(Body::Batch(batch)) => batch,
                Some(Body::Handshake(_)) => {
                    return Err(Status::invalid_argument("unexpected second handshake"));
                }
                // The frame is of a kind that only newer releases know.
                None => {
                    self.shared.metrics.dropped_incoming(1);
                    continue;
                }
            };
            if self
                .links
                .conditioner
                .rule(place.zone, self.shared.zone)
                .blocked
            {
                continue;
            }
            if self.shared.catalog().has_removed(from) {
                // The peer learns the reason when it reconnects.
                return Err(Status::not_found(
                    "the connecting node was removed from the cluster",
                ));
            }
            if batch.wall_ms > 0 {
                let clocks = clocks::from_wire(batch.wall_ms, batch.clocks);
                let stamp_ms = batch.stamp_ms;
                self.shared.clock.hear(from, Said { clocks, stamp_ms });
                self.shared.hearing.hear(from);
            }
            let fitness = peer::fitness_from_wire(batch.fitness);
            if known.replace(fitness) != Some(fitness) {
                self.cores.tell_fitness(from, fitness);
            }
            self.take(batch, from)
                .await
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
        }
        Ok(())
    }

    async fn take(&self, batch: Batch, from: NodeId) -> Result<(), WireError> {
        let bytes = batch.encoded_len();
        for message in batch.published {
            if !self.shared.channels.inbox.push(message) {
                self.shared.metrics.dropped_incoming(1);
            }
        }
        let mut messages = Vec::with_capacity(batch.messages.len());
        for message in batch.messages {
            match peer::from_wire(message) {
                Ok(message) => messages.push(message),
                Err(error) if error.is_other_version() => self.shared.metrics.dropped_incoming(1),
                Err(error) => return Err(error),
            }
        }
        self.cores.deliver(from, messages, bytes).await;
        Ok(())
    }
}

#[tonic::async_trait]
impl Peer for Incoming {
    type LinkStream = ReceiverStream<Result<Welcome, Status>>;

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let remote = request.extensions().get::<Remote>().cloned();
        let caller = remote
            .as_ref()
            .map_or(Remotely::Stranger, |one| one.caller.clone());
        let joined = self.joined(&caller, request.into_inner()).await;
        let joined = joined.map_err(|status| self.refuse(status, remote.as_ref()));
        joined.map(Response::new)
    }

    async fn users(
        &self,
        request: Request<UsersRequest>,
    ) -> Result<Response<UsersResponse>, Status> {
        let revision = request.into_inner().revision;
        let revision = in_force::known_here(&self.shared, revision).await;
        Ok(Response::new(UsersResponse { revision }))
    }

    async fn look(&self, request: Request<LookRequest>) -> Result<Response<LookResponse>, Status> {
        if !request.into_inner().whole {
            return Ok(Response::new(LookResponse::default()));
        }
        let round_trips = self.links.round_trips();
        let told = (self.telling.0)().await;
        Ok(Response::new(LookResponse {
            round_trips,
            ..told
        }))
    }

    async fn subscribed(
        &self,
        request: Request<SubscribedRequest>,
    ) -> Result<Response<SubscribedResponse>, Status> {
        let subscriptions = self.shared.channels.subscriptions().list(request.get_ref());
        Ok(Response::new(SubscribedResponse { subscriptions }))
    }

    async fn scripts(
        &self,
        request: Request<ScriptsRequest>,
    ) -> Result<Response<ScriptsResponse>, Status> {
        let action = request.into_inner().action;
        let action = action.ok_or_else(|| {
            Status::invalid_argument(
                "invalid Lua script request from another node: the `action` field is missing",
            )
        })?;
        match self.shared.script_files.execute(action).await {
            Ok(text) => Ok(Response::new(ScriptsResponse { text })),
            Err(error) => {
                tracing::warn!(%error, "cannot access the stored Lua scripts to serve a request from another node");
                Err(Status::internal(error.to_string()))
            }
        }
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let keyspace = request.into_inner().keyspace;
        Ok(Response::new(
            self.shared.history.of(keyspace, self.shared.uptime_ms()),
        ))
    }

    async fn link(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let remote = request.extensions().get::<Remote>().cloned();
        let mut frames = request.into_inner();
        let Caller { node, place, said } = self
            .shake(&mut frames, remote.as_ref())
            .await
            .map_err(|status| self.refuse(status, remote.as_ref()))?;
        let (answers, stream) = mpsc::channel(1);
        let service = self.clone();
        tokio::spawn(async move {
            let Said { clocks, stamp_ms } = service.shared.clock.say();
            let welcome = Welcome {
                protocol: PROTOCOL,
                node: service.shared.node.0,
                message_bytes_max: u64::try_from(LINK_MESSAGE_BYTES_MAX).unwrap_or(u64::MAX),
                wall_ms: clocks.wall_ms,
                stamp_ms,
                clocks: Some(clocks::to_wire(clocks)),
            };
            if answers.send(Ok(welcome)).await.is_err() {
                return;
            }
            let (announced, cores) = (&service.links.announced, &service.cores);
            let link = announced.begin(node, said, cores);
            let received = service.receive(&mut frames, node, &place).await;
            announced.end(node, link, cores);
            // Only a malformed message is logged, because broken connections are routine.
            if let Err(status) = received
                && status.code() == tonic::Code::InvalidArgument
            {
                let status = service.refuse(status, remote.as_ref());
                drop(answers.send(Err(status)).await);
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
