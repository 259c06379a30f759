//! The receiving side of links, which implements the `peer.v1` service.

mod join;
mod rebuild;

use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::catalog::feature_level::{FeatureLevel, VersionAnnouncement};
use meridian_core::ids::NodeId;
use meridian_proto::admin::v1::{SlowLogResponse, TopResponse};
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_proto::peer::v1::peer_server::Peer;
use meridian_proto::peer::v1::{
    Batch, Delivered, EraseRoundRequest, EraseRoundResponse, Frame, HistoryRequest,
    HistoryResponse, JoinRequest, JoinResponse, LookRequest, LookResponse, PageHashesRequest,
    PageHashesResponse, RebuildRequest, RedisTransactionRequest, RedisTransactionResponse,
    ReplicaSizesRequest, ReplicaSizesResponse, ReplicasRequest, ReplicasResponse, ScriptsRequest,
    ScriptsResponse, SlowLogRequest, SpaceRequest, SpaceResponse, StoredValueRequest,
    StoredValueResponse, SubscribedRequest, SubscribedResponse, TopRequest, UsersRequest,
    UsersResponse, Welcome,
};
use meridian_storage::Engine;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::wrappers::WatchStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use crate::access::{Caller, RemoteInfo};
use crate::cluster::clock::PeerClockReport;
use crate::connections::framed::UnclaimedConnections;
use crate::convert::wire_helpers::WireError;
use crate::convert::{clocks, peer};
use crate::core_client::CoreClient;
use crate::erasure::Eraser;
use crate::limits::LINK_MESSAGE_BYTES_MAX;
use crate::links::chunks::ChunkDecoder;
use crate::links::framed_reader::FramedReader;
use crate::links::handshake::{
    LinkRejection, PROTOCOL, check_certificate, grant_setting_from_wire, rejection_status,
    validate_handshake,
};
use crate::links::peer_address::PeerAddress;
use crate::links::{RedisHandler, StatusProvider, acl_propagation};
use crate::redis_state::RedisState;
use crate::reports::sizes;
use crate::scrub::PageReader;
use crate::support::log_limiter::LogLimiter;
use crate::usage::top;

/// How long a new stream may take to send its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between two delivery reports on a data link.
const REPORT_INTERVAL: Duration = Duration::from_millis(20);

/// The `peer.v1` gRPC service, which other nodes call on this node's peer port.
#[derive(Clone, Debug)]
pub struct PeerService {
    calls: Arc<CoreClient>,
    redis_state: Arc<RedisState>,
    /// The framed connections that no link has claimed yet.
    pub framed: Arc<UnclaimedConnections>,
    rejection_log: Arc<LogLimiter>,
    status_provider: StatusProvider,
    redis: RedisHandler,
    page_reader: PageReader,
    eraser: Arc<Eraser>,
}

/// The peer that opened a link, with the version information from its handshake.
struct ConnectedPeer {
    node: NodeId,
    address: PeerAddress,
    announcement: VersionAnnouncement,
    clocks: PeerClockReport,
}

impl PeerService {
    /// Creates the service. The two callbacks answer the RPCs that higher layers implement.
    pub fn new(
        calls: Arc<CoreClient>,
        redis_state: Arc<RedisState>,
        (status_provider, redis): (StatusProvider, RedisHandler),
        engine: Arc<dyn Engine>,
        eraser: Arc<Eraser>,
    ) -> Self {
        Self {
            calls,
            redis_state,
            status_provider,
            redis,
            page_reader: PageReader(engine),
            eraser,
            framed: Arc::default(),
            rejection_log: Arc::default(),
        }
    }

    fn record_rejection(&self, status: Status, remote: Option<&RemoteInfo>) -> Status {
        self.calls.metrics.record_rejected_link();
        if let Some(suppressed) = self.rejection_log.allow() {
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

    async fn accept_handshake(
        &self,
        frames: &mut Streaming<Frame>,
        remote: Option<&RemoteInfo>,
    ) -> Result<ConnectedPeer, Status> {
        let first = timeout(HANDSHAKE_TIMEOUT, frames.message())
            .await
            .map_err(|_elapsed| {
                Status::deadline_exceeded("timed out waiting for the peer's handshake")
            })??;
        let Some(Frame {
            frame: Some(Body::Handshake(handshake)),
        }) = first
        else {
            return Err(Status::invalid_argument(
                LinkRejection::NoHandshake.to_string(),
            ));
        };
        let (node, address) = validate_handshake(
            &handshake,
            &self.calls.cluster.name,
            self.calls.cluster.local.id,
            |node| {
                let zone = self.calls.cluster.zone_by_name(&handshake.zone);
                let known = self.calls.links.address_of(node);
                known.or_else(|| self.calls.links.address_from_handshake(&handshake, zone))
            },
        )
        .and_then(|(node, address)| {
            let identity = remote.and_then(|remote| remote.caller.identity());
            check_certificate(identity, &address.name).map(|()| (node, address))
        })
        .map_err(|rejection| rejection_status(&rejection, &self.calls.cluster.catalog()))?;
        let clocks = PeerClockReport {
            cluster: clocks::from_wire(handshake.wall_ms, handshake.clocks),
            stamp_ms: handshake.stamp_ms,
        };
        let announcement = VersionAnnouncement {
            level: FeatureLevel(handshake.level),
            manual_upgrade: handshake.rise_by_hand,
            grants: grant_setting_from_wire(handshake.grants()),
        };
        if announcement.level < FeatureLevel::FLOOR {
            self.calls
                .cores
                .report_announcement(node, Some(announcement));
            self.calls.status.floor.record_old_node(&address.name);
            let rejection = LinkRejection::TooOld {
                node: address.name,
                level: handshake.level,
            };
            return Err(Status::failed_precondition(rejection.to_string()));
        }

        Ok(ConnectedPeer {
            node,
            address,
            announcement,
            clocks,
        })
    }

    /// Receives frames until the stream ends, breaks or carries a malformed frame.
    async fn receive(
        &self,
        frames: &mut Streaming<Frame>,
        from: NodeId,
        address: &PeerAddress,
        caller: &Caller,
    ) -> Result<(), Status> {
        let mut last_condition = None;
        let ticket = loop {
            let Some(frame) = frames.message().await? else {
                return Ok(());
            };
            match frame.frame {
                Some(Body::Batch(batch)) => {
                    self.receive_batch(batch, from, address, &mut last_condition)
                        .await?;
                }
                Some(Body::FramedTicket(ticket)) => break ticket,
                Some(Body::Handshake(_)) => {
                    return Err(Status::invalid_argument("unexpected second handshake"));
                }
                Some(Body::Chunk(_)) => {
                    return Err(Status::invalid_argument(
                        "unexpected chunk outside of a data link",
                    ));
                }
                // The frame is of a kind that only newer releases know.
                None => self.calls.metrics.record_dropped_in(1),
            }
        };
        let mut reader =
            FramedReader::new(self.framed.claim(&ticket, caller).ok_or_else(|| {
                Status::invalid_argument("this peer has no framed connection with that ticket")
            })?);
        loop {
            let batch = tokio::select! {
                biased;
                batch = reader.next() => batch?,
                frame = frames.message() => match frame? {
                    Some(_) => return Err(Status::invalid_argument("unexpected frame after a ticket")),
                    None => None,
                },
            };
            let Some(batch) = batch else {
                return Ok(());
            };
            self.receive_batch(batch, from, address, &mut last_condition)
                .await?;
        }
    }

    /// Handles one batch of a main link. `last_condition` is the sender's condition in the previous one.
    async fn receive_batch(
        &self,
        batch: Batch,
        from: NodeId,
        address: &PeerAddress,
        last_condition: &mut Option<NodeCondition>,
    ) -> Result<(), Status> {
        if !self.accepts_messages(from, address)? {
            return Ok(());
        }
        self.calls.links.record_peer_load(from, &batch);
        if batch.wall_ms > 0 {
            let report = PeerClockReport {
                cluster: clocks::from_wire(batch.wall_ms, batch.clocks),
                stamp_ms: batch.stamp_ms,
            };
            self.calls.cluster.clock.receive_report(from, report);
            self.calls.cluster.reachability.record_message(from);
        }
        if let Some(sync_us) = batch.disk_sync_us {
            let is_in_own_zone = address.zone == self.calls.cluster.local.zone;
            self.calls
                .status
                .disk_latency
                .record_peer(from, sync_us, is_in_own_zone);
        }
        let condition = peer::condition_from_wire(batch.fitness);
        if last_condition.replace(condition) != Some(condition) {
            self.calls.cores.report_condition(from, condition);
        }
        let delivered = self.deliver_batch(batch, from).await;
        delivered.map_err(|error| Status::invalid_argument(error.to_string()))
    }

    /// Receives the chunks of a data link until the stream ends, breaks or carries a malformed frame.
    async fn receive_chunks(
        &self,
        mut frames: Streaming<Frame>,
        peer: &ConnectedPeer,
        reports: &watch::Sender<Result<Delivered, Status>>,
    ) -> Result<(), Status> {
        fn malformed(error: impl std::fmt::Display) -> Status {
            Status::invalid_argument(error.to_string())
        }
        let mut decoder = ChunkDecoder::new()?;
        while let Some(frame) = frames.message().await? {
            let Some(Body::Chunk(chunk)) = frame.frame else {
                return Err(malformed("a data link carries only chunks"));
            };
            if let Some((batch, through)) = decoder.push(chunk).map_err(malformed)? {
                if self.accepts_messages(peer.node, &peer.address)? {
                    let batch = Batch::decode(batch).map_err(malformed)?;
                    self.deliver_batch(batch, peer.node)
                        .await
                        .map_err(malformed)?;
                }
                reports.send_modify(|report| *report = Ok(Delivered { through }));
            }
        }
        Ok(())
    }

    /// Returns false while an injected fault blocks a peer, and an error once it has been removed.
    fn accepts_messages(&self, from: NodeId, address: &PeerAddress) -> Result<bool, Status> {
        let is_blocked = self
            .calls
            .links
            .faults()
            .rule(address.zone, self.calls.cluster.local.zone)
            .blocked;
        if !is_blocked && self.calls.cluster.catalog().has_removed(from) {
            // The peer learns the reason when it reconnects.
            return Err(Status::not_found(
                "the connecting node was removed from the cluster",
            ));
        }
        Ok(!is_blocked)
    }

    async fn deliver_batch(&self, batch: Batch, from: NodeId) -> Result<(), WireError> {
        let bytes = batch.encoded_len();
        for message in batch.published {
            if !self.redis_state.pubsub.inbox.push(message) {
                self.calls.metrics.record_dropped_in(1);
            }
        }
        let mut messages = Vec::with_capacity(batch.messages.len());
        for message in batch.messages {
            match peer::from_wire(message) {
                Ok(message) => messages.push(message),
                Err(error) if error.is_version_mismatch() => {
                    self.calls.metrics.record_dropped_in(1);
                }
                Err(error) => return Err(error),
            }
        }
        self.calls.cores.deliver(from, messages, bytes).await;
        Ok(())
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type LinkStream = ReceiverStream<Result<Welcome, Status>>;

    type DataLinkStream = BoxStream<Delivered>;

    async fn data_link(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::DataLinkStream>, Status> {
        let remote = request.extensions().get::<RemoteInfo>().cloned();
        let mut frames = request.into_inner();
        let peer = self.accept_handshake(&mut frames, remote.as_ref()).await;
        let peer = peer.map_err(|status| self.record_rejection(status, remote.as_ref()))?;
        let (reports, changes) = watch::channel(Ok(Delivered::default()));
        let service = self.clone();
        tokio::spawn(async move {
            // Only a malformed message is logged, because broken connections are routine.
            if let Err(status) = service.receive_chunks(frames, &peer, &reports).await
                && status.code() == tonic::Code::InvalidArgument
            {
                reports.send_modify(|report| {
                    *report = Err(service.record_rejection(status, remote.as_ref()));
                });
            }
        });
        Ok(Response::new(Box::pin(
            WatchStream::from_changes(changes).throttle(REPORT_INTERVAL),
        )))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let remote = request.extensions().get::<RemoteInfo>().cloned();
        let caller = remote
            .as_ref()
            .map_or(Caller::NoCertificate, |info| info.caller.clone());
        let result = self.handle_join(&caller, request.into_inner()).await;
        let result = result.map_err(|status| self.record_rejection(status, remote.as_ref()));
        result.map(Response::new)
    }

    async fn rebuild(
        &self,
        request: Request<RebuildRequest>,
    ) -> Result<Response<JoinResponse>, Status> {
        let remote = request.extensions().get::<RemoteInfo>();
        let caller = remote.map_or(Caller::NoCertificate, |info| info.caller.clone());
        let members = self.handle_rebuild(&caller, request.into_inner()).await;
        members.map(Response::new)
    }

    async fn replicas(
        &self,
        _: Request<ReplicasRequest>,
    ) -> Result<Response<ReplicasResponse>, Status> {
        let report = crate::rebuild::own_report(&self.calls).await;
        let report = report.ok_or_else(|| Status::unavailable("a core thread did not respond"));
        report.map(Response::new)
    }

    async fn page_hashes(
        &self,
        request: Request<PageHashesRequest>,
    ) -> Result<Response<PageHashesResponse>, Status> {
        self.page_reader
            .serve(request.get_ref())
            .await
            .map(Response::new)
    }

    async fn space(
        &self,
        request: Request<SpaceRequest>,
    ) -> Result<Response<SpaceResponse>, Status> {
        let report = crate::reports::space::measure(
            &self.calls.status,
            &self.calls.metrics,
            &self.page_reader.0,
            request.into_inner(),
        );
        report.await.map(Response::new)
    }

    async fn replica_sizes(
        &self,
        request: Request<ReplicaSizesRequest>,
    ) -> Result<Response<ReplicaSizesResponse>, Status> {
        let replicas = sizes::of_node(&self.calls, request.get_ref().with_backlog).await;
        let replicas =
            replicas.ok_or_else(|| Status::unavailable("a core thread does not respond"))?;
        Ok(Response::new(ReplicaSizesResponse { replicas }))
    }

    async fn top(&self, request: Request<TopRequest>) -> Result<Response<TopResponse>, Status> {
        let (cluster, request) = (&self.calls.cluster, request.into_inner());
        let (catalog, zone) = (cluster.catalog(), request.zone);
        let mut report = top::of_node(cluster, &self.calls.usage, request);
        for row in &mut report.keys {
            crate::usage::redact_for_zone(&catalog, zone, &row.keyspace, &mut row.key);
        }
        Ok(Response::new(report))
    }

    async fn slow_log(
        &self,
        request: Request<SlowLogRequest>,
    ) -> Result<Response<SlowLogResponse>, Status> {
        let (catalog, zone) = (self.calls.cluster.catalog(), request.get_ref().zone);
        let mut requests = self.calls.usage.slow_log.select(request.into_inner());
        for entry in &mut requests {
            crate::usage::redact_for_zone(&catalog, zone, &entry.keyspace, &mut entry.key);
        }
        Ok(Response::new(SlowLogResponse {
            requests,
            missing_nodes: Vec::new(),
        }))
    }

    async fn erase_round(
        &self,
        request: Request<EraseRoundRequest>,
    ) -> Result<Response<EraseRoundResponse>, Status> {
        Ok(Response::new(
            self.eraser.poll_round(request.into_inner()).await,
        ))
    }

    async fn stored_value(
        &self,
        request: Request<StoredValueRequest>,
    ) -> Result<Response<StoredValueResponse>, Status> {
        let response = crate::rebuild::serve_value(&self.page_reader.0, request.get_ref()).await;
        response.map(Response::new)
    }

    async fn users(
        &self,
        request: Request<UsersRequest>,
    ) -> Result<Response<UsersResponse>, Status> {
        let revision = request.into_inner().revision;
        let revision = acl_propagation::await_users_revision(&self.calls.cluster, revision).await;
        Ok(Response::new(UsersResponse { revision }))
    }

    async fn look(&self, request: Request<LookRequest>) -> Result<Response<LookResponse>, Status> {
        if !request.into_inner().whole {
            return Ok(Response::new(LookResponse::default()));
        }
        let round_trips = self.calls.links.round_trips();
        let status = (self.status_provider.0)().await;
        Ok(Response::new(LookResponse {
            round_trips,
            ..status
        }))
    }

    async fn subscribed(
        &self,
        request: Request<SubscribedRequest>,
    ) -> Result<Response<SubscribedResponse>, Status> {
        let subscriptions = self
            .redis_state
            .pubsub
            .subscriptions()
            .list(request.get_ref());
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
        match self.redis_state.script_files.execute(action).await {
            Ok(text) => Ok(Response::new(ScriptsResponse { text })),
            Err(error) => {
                tracing::warn!(%error, "cannot access the stored Lua scripts to serve a request from another node");
                Err(Status::internal(error.to_string()))
            }
        }
    }

    async fn redis_transaction(
        &self,
        request: Request<RedisTransactionRequest>,
    ) -> Result<Response<RedisTransactionResponse>, Status> {
        let response = (self.redis.0)(request.into_inner()).await;
        let interrupted = || Status::internal("the Redis transaction was interrupted");
        response.map(Response::new).ok_or_else(interrupted)
    }

    async fn history(
        &self,
        request: Request<HistoryRequest>,
    ) -> Result<Response<HistoryResponse>, Status> {
        let (request, calls) = (request.into_inner(), &self.calls);
        let mut history = calls
            .history
            .to_response(request.keyspace, calls.cluster.clock.uptime_ms());
        history
            .samples
            .retain(|sample| sample.step >= request.from_step);
        Ok(Response::new(history))
    }

    async fn link(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let remote = request.extensions().get::<RemoteInfo>().cloned();
        let mut frames = request.into_inner();
        let ConnectedPeer {
            node,
            address,
            announcement,
            clocks,
        } = self
            .accept_handshake(&mut frames, remote.as_ref())
            .await
            .map_err(|status| self.record_rejection(status, remote.as_ref()))?;
        self.calls.links.on_peer_connected(node, &address);
        self.calls.cluster.clock.receive_report(node, clocks);
        let (responses, stream) = mpsc::channel(1);
        let service = self.clone();
        tokio::spawn(async move {
            let PeerClockReport {
                cluster: clocks,
                stamp_ms,
            } = service.calls.cluster.clock.report();
            let welcome = Welcome {
                protocol: PROTOCOL,
                node: service.calls.cluster.local.id.0,
                message_bytes_max: LINK_MESSAGE_BYTES_MAX.saturating_as::<u64>(),
                wall_ms: clocks.wall_ms,
                stamp_ms,
                clocks: Some(clocks::to_wire(clocks)),
            };
            if responses.send(Ok(welcome)).await.is_err() {
                return;
            }
            let versions = &service.calls.links.peer_versions;
            let report = |announced| service.calls.cores.report_announcement(node, announced);
            let link = versions.on_link_opened(node, announcement, report);
            let caller = remote
                .as_ref()
                .map_or(&Caller::NoCertificate, |info| &info.caller);
            let received = service.receive(&mut frames, node, &address, caller).await;
            versions.on_link_closed(node, link, report);
            // Only a malformed message is logged, because broken connections are routine.
            if let Err(status) = received
                && status.code() == tonic::Code::InvalidArgument
            {
                let status = service.record_rejection(status, remote.as_ref());
                drop(responses.send(Err(status)).await);
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}
