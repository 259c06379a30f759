//! A mock node that responds to operations as a test has scripted, and records the operations that
//! it receives.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::admin::v1::admin_server::{Admin, AdminServer};
use meridian_client::proto::kv::v1 as kv;
use meridian_client::proto::kv::v1::kv_server::{Kv, KvServer};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The scripted reaction of a mock node to one operation.
#[derive(Clone, Debug)]
pub(crate) enum ScriptedReaction {
    /// Responds with success.
    Serve,
    /// Responds with success, and reports that the named node served the operation.
    ServedBy(&'static str),
    /// Responds with this error.
    Fail(kv::Error),
    /// Never responds.
    Ignore,
    /// Closes the stream without responding.
    Disconnect,
}

/// Builds an error as a node would return it.
pub(crate) fn error(reason: &str, effect: kv::Effect, retryable: bool) -> kv::Error {
    kv::Error {
        reason: reason.to_owned(),
        message: format!("scripted {reason}"),
        effect: effect.into(),
        retryable,
        code: 14,
        ..kv::Error::default()
    }
}

/// Returns `count` retryable rejections that have no effect. Each requests a short delay before the
/// retry.
pub(crate) fn transient_rejections(reason: &str, count: usize) -> Vec<ScriptedReaction> {
    let rejection = kv::Error {
        retry_after_ms: 1,
        ..error(reason, kv::Effect::None, true)
    };
    vec![ScriptedReaction::Fail(rejection); count]
}

/// Converts `error` to the gRPC status with which a unary call reports it.
fn to_status(error: kv::Error) -> Status {
    if error.retry_after_ms == 0 {
        return Status::unavailable(error.message);
    }
    let mut details = ErrorDetails::new();
    let effect = ("effect".to_owned(), "none".to_owned());
    details.set_error_info(error.reason, "meridian", HashMap::from([effect]));
    let retry_delay = Duration::from_millis(error.retry_after_ms.into());
    details.set_retry_info(Some(retry_delay));
    Status::with_error_details(Code::Unavailable, error.message, details)
}

struct StreamClosed;

/// The scripted behavior of a mock node, and the record of the requests that it received.
#[derive(Default)]
pub(crate) struct NodeScript {
    /// The reactions to the next operations. When the queue is empty, every operation is served.
    pub(crate) reactions: VecDeque<ScriptedReaction>,
    /// The operations received so far.
    pub(crate) received: Vec<kv::Operation>,
    /// Number of received messages that contained operations.
    pub(crate) messages: usize,
    /// The responses to send to a watch, keyed by the revision after which it starts. The stream
    /// ends after the last response.
    pub(crate) watches: BTreeMap<Bytes, Vec<Result<kv::WatchResponse, Status>>>,
    /// The delay before the node responds to a topology request.
    pub(crate) topology_delay: Duration,
    /// The delay before the node responds to operations.
    pub(crate) response_delay: Option<Duration>,
    /// If set, operations are served from this store instead of with canned responses.
    pub(crate) store: Option<Arc<Mutex<dyn StoreBackend>>>,
}

/// The stateful store behind a mock node.
pub(crate) trait StoreBackend: Send {
    fn serve(&mut self, operation: &kv::Operation) -> kv::outcome::Outcome;
    fn open_view(&mut self) -> Bytes;
    fn close_view(&mut self, token: &Bytes);
}

impl NodeScript {
    fn serve_from_store(&self, operation: &kv::Operation) -> Option<kv::outcome::Outcome> {
        let store = Arc::clone(self.store.as_ref()?);
        let outcome = store.lock().unwrap().serve(operation);
        Some(outcome)
    }
}

#[derive(Clone)]
pub(crate) struct MockNode {
    pub(crate) zone: &'static str,
    pub(crate) name: &'static str,
    pub(crate) addr: SocketAddr,
    /// The bound socket of a node that is down. It rejects connections, and keeps other processes
    /// from taking the port.
    socket: Arc<Mutex<Option<TcpSocket>>>,
    pub(crate) script: Arc<Mutex<NodeScript>>,
    pub(crate) topology: Arc<Mutex<admin::TopologyResponse>>,
    pub(crate) health: HealthReporter,
}

impl MockNode {
    pub(crate) fn enqueue(&self, reactions: impl IntoIterator<Item = ScriptedReaction>) {
        self.script.lock().unwrap().reactions.extend(reactions);
    }

    pub(crate) fn received(&self) -> Vec<kv::Operation> {
        self.script.lock().unwrap().received.clone()
    }

    /// Starts accepting connections at the address of a node that is down.
    pub(crate) fn listen(&self) -> TcpListener {
        let socket = self.socket.lock().unwrap().take().unwrap();
        socket.listen(128).unwrap()
    }

    /// Starts serving the `Kv`, `Admin` and health gRPC services on `listener` in a background task.
    pub(crate) fn serve(&self, listener: TcpListener) {
        let health = HealthService::from_health_reporter(self.health.clone());
        let serving = tonic::transport::Server::builder()
            .add_service(HealthServer::new(health))
            .add_service(KvServer::new(self.clone()))
            .add_service(AdminServer::new(self.clone()))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(serving);
    }

    fn served_by(&self) -> kv::ServedBy {
        kv::ServedBy {
            zone: self.zone.to_owned(),
            node: self.name.to_owned(),
        }
    }

    /// Records `operation` and applies the next scripted reaction to it. Returns the outcome to
    /// send, if any.
    fn react(&self, operation: kv::Operation) -> Result<Option<kv::Outcome>, StreamClosed> {
        let mut script = self.script.lock().unwrap();
        let reaction = script
            .reactions
            .pop_front()
            .unwrap_or(ScriptedReaction::Serve);
        let id = operation.id;
        let outcome = match reaction {
            ScriptedReaction::Serve if script.store.is_some() => {
                script.serve_from_store(&operation)
            }
            ScriptedReaction::Serve => Some(serve(&operation, None)),
            ScriptedReaction::ServedBy(node) => Some(serve(&operation, Some(node))),
            ScriptedReaction::Fail(error) => Some(kv::outcome::Outcome::Error(error)),
            ScriptedReaction::Ignore => None,
            ScriptedReaction::Disconnect => {
                script.received.push(operation);
                return Err(StreamClosed);
            }
        };
        script.received.push(operation);
        Ok(outcome.map(|outcome| kv::Outcome {
            id,
            outcome: Some(outcome),
        }))
    }

    async fn serve_stream(
        self,
        mut requests: Streaming<kv::OperateRequest>,
        sender: mpsc::Sender<Result<kv::OperateResponse, Status>>,
    ) {
        while let Ok(Some(request)) = requests.message().await {
            if !request.operations.is_empty() {
                self.script.lock().unwrap().messages += 1;
            }
            let mut outcomes = Vec::new();
            for operation in request.operations {
                match self.react(operation) {
                    Ok(outcome) => outcomes.extend(outcome),
                    Err(StreamClosed) => return,
                }
            }
            let delay = self.script.lock().unwrap().response_delay;
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            let response = kv::OperateResponse {
                outcomes,
                stamp_ms: 1_000_000,
                served_by: Some(self.served_by()),
            };
            if sender.send(Ok(response)).await.is_err() {
                return;
            }
        }
    }
}

fn serve(operation: &kv::Operation, node: Option<&str>) -> kv::outcome::Outcome {
    use kv::operation::Operation;
    let served_by = node.map(|node| kv::ServedBy {
        zone: "a".to_owned(),
        node: node.to_owned(),
    });
    match operation.operation.as_ref().unwrap() {
        Operation::Get(kv::Get { key, .. })
        | Operation::ReservingGet(kv::ReservingGet { key, .. }) => {
            kv::outcome::Outcome::Get(kv::GetResponse {
                found: true,
                siblings: vec![kv::Sibling {
                    value: key.clone(),
                    ..kv::Sibling::default()
                }],
                served_by,
                ..kv::GetResponse::default()
            })
        }
        Operation::Put(_)
        | Operation::Delete(_)
        | Operation::Add(_)
        | Operation::Expire(_)
        | Operation::ChangeFields(_)
        | Operation::BoundedWrite(_)
        | Operation::ChangeMembers(_) => kv::outcome::Outcome::Write(kv::WriteResponse {
            served_by,
            ..kv::WriteResponse::default()
        }),
        Operation::Scan(scan) | Operation::DescendingScan(scan) => {
            kv::outcome::Outcome::Scan(page_after(&scan.page_token))
        }
        Operation::Query(query) => kv::outcome::Outcome::Scan(page_after(&query.page_token)),
        Operation::Transact(_) => kv::outcome::Outcome::Transact(kv::TransactResponse {
            succeeded: true,
            served_by,
            ..kv::TransactResponse::default()
        }),
        Operation::Validate(_) => {
            kv::outcome::Outcome::Validate(kv::ValidateResponse { holds: true })
        }
    }
}

/// Returns the page of the mock node's fixed scan result that follows the page token `token`. The
/// result has three pages of one key each.
fn page_after(token: &[u8]) -> kv::ScanResponse {
    let (key, next): (&'static str, &'static str) = match token {
        b"" => ("k1", "1"),
        b"1" => ("k2", "2"),
        _ => ("k3", ""),
    };
    kv::ScanResponse {
        entries: vec![kv::Entry {
            key: key.into(),
            ..kv::Entry::default()
        }],
        next_page_token: next.into(),
        ..kv::ScanResponse::default()
    }
}

fn not_scripted() -> Status {
    Status::unimplemented("not scripted")
}

type UnaryRpcResult<T> = Result<Response<T>, Status>;

type UnaryFuture<'a, T> = Pin<Box<dyn Future<Output = UnaryRpcResult<T>> + Send + 'a>>;

/// Implements RPC methods that fail with `UNIMPLEMENTED`.
///
/// `async_trait` does not rewrite methods that a macro generates, so they are written in the form
/// that it would expand them to.
macro_rules! not_scripted {
    ($($name:ident: $request:ty => $response:ty;)*) => {
        $(fn $name<'life0, 'async_trait>(
            &'life0 self,
            _: Request<$request>,
        ) -> UnaryFuture<'async_trait, $response>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async { Err(not_scripted()) })
        })*
    };
}

#[tonic::async_trait]
impl Kv for MockNode {
    type OperateStream = Pin<Box<dyn Stream<Item = Result<kv::OperateResponse, Status>> + Send>>;
    type WatchStream = Pin<Box<dyn Stream<Item = Result<kv::WatchResponse, Status>> + Send>>;

    async fn operate(
        &self,
        request: Request<Streaming<kv::OperateRequest>>,
    ) -> UnaryRpcResult<Self::OperateStream> {
        let (sender, receiver) = mpsc::channel(64);
        tokio::spawn(self.clone().serve_stream(request.into_inner(), sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn watch(&self, request: Request<kv::WatchRequest>) -> UnaryRpcResult<Self::WatchStream> {
        let from = request.into_inner().from;
        let responses = self.script.lock().unwrap().watches.get(&from).cloned();
        let responses = responses.unwrap_or_default();
        if let Some(Err(rejection)) = responses.first() {
            return Err(rejection.clone());
        }
        let responses = futures::stream::iter(responses);
        Ok(Response::new(Box::pin(responses)))
    }

    async fn view_open(
        &self,
        _: Request<kv::ViewOpenRequest>,
    ) -> UnaryRpcResult<kv::ViewOpenResponse> {
        let mut script = self.script.lock().unwrap();
        if let Some(ScriptedReaction::Fail(error)) = script.reactions.pop_front() {
            return Err(to_status(error));
        }
        let store = script.store.as_mut().ok_or_else(not_scripted)?;
        Ok(Response::new(kv::ViewOpenResponse {
            view: store.lock().unwrap().open_view(),
            open_ms_max: 30_000,
            ..kv::ViewOpenResponse::default()
        }))
    }

    async fn view_close(
        &self,
        request: Request<kv::ViewCloseRequest>,
    ) -> UnaryRpcResult<kv::ViewCloseResponse> {
        let script = self.script.lock().unwrap();
        let store = script.store.as_ref().ok_or_else(not_scripted)?;
        store.lock().unwrap().close_view(&request.get_ref().view);
        Ok(Response::new(kv::ViewCloseResponse {}))
    }

    async fn hello(&self, _: Request<kv::HelloRequest>) -> UnaryRpcResult<kv::HelloResponse> {
        Ok(Response::new(kv::HelloResponse::default()))
    }

    async fn lease_acquire(
        &self,
        request: Request<kv::LeaseAcquireRequest>,
    ) -> UnaryRpcResult<kv::LeaseResponse> {
        let reaction = self.script.lock().unwrap().reactions.pop_front();
        if let Some(ScriptedReaction::Ignore) = reaction {
            std::future::pending::<()>().await;
        }
        let delay = self.script.lock().unwrap().response_delay;
        tokio::time::sleep(delay.unwrap_or_default()).await;

        let request = request.into_inner();
        Ok(Response::new(kv::LeaseResponse {
            lease: Some(kv::LeaseRef {
                name: request.name,
                token: 1,
            }),
            ttl_ms: request.ttl_ms,
            ..kv::LeaseResponse::default()
        }))
    }

    not_scripted! {
        get: kv::GetRequest => kv::GetResponse;
        put: kv::PutRequest => kv::WriteResponse;
        delete: kv::DeleteRequest => kv::WriteResponse;
        add: kv::AddRequest => kv::WriteResponse;
        expire: kv::ExpireRequest => kv::WriteResponse;
        change_fields: kv::ChangeFieldsRequest => kv::WriteResponse;
        change_members: kv::ChangeMembersRequest => kv::WriteResponse;
        batch_get: kv::BatchGetRequest => kv::BatchGetResponse;
        batch_write: kv::BatchWriteRequest => kv::BatchWriteResponse;
        scan: kv::ScanRequest => kv::ScanResponse;
        query: kv::QueryRequest => kv::ScanResponse;
        transact: kv::TransactRequest => kv::TransactResponse;
        lease_renew: kv::LeaseRenewRequest => kv::LeaseResponse;
        lease_end: kv::LeaseEndRequest => kv::LeaseEndResponse;
        lease_get: kv::LeaseGetRequest => kv::LeaseGetResponse;
    }
}

#[tonic::async_trait]
impl Admin for MockNode {
    async fn topology(
        &self,
        _: Request<admin::TopologyRequest>,
    ) -> UnaryRpcResult<admin::TopologyResponse> {
        let delay = self.script.lock().unwrap().topology_delay;
        tokio::time::sleep(delay).await;
        let mut topology = self.topology.lock().unwrap().clone();
        self.zone.clone_into(&mut topology.zone);
        self.name.clone_into(&mut topology.node);
        Ok(Response::new(topology))
    }

    async fn lag(&self, _: Request<admin::LagRequest>) -> UnaryRpcResult<admin::LagResponse> {
        Ok(Response::new(admin::LagResponse {
            rows: vec![admin::LagRow {
                from: self.zone.to_owned(),
                ..admin::LagRow::default()
            }],
        }))
    }

    not_scripted! {
        status: admin::StatusRequest => admin::StatusResponse;
        keyspace_create: admin::KeyspaceCreateRequest => admin::KeyspaceCreateResponse;
        keyspace_show: admin::KeyspaceShowRequest => admin::KeyspaceShowResponse;
        keyspace_list: admin::KeyspaceListRequest => admin::KeyspaceListResponse;
        mirror: admin::MirrorRequest => admin::MirrorResponse;
        upgrade_finish: admin::UpgradeFinishRequest => admin::UpgradeFinishResponse;
        console_open: admin::ConsoleOpenRequest => admin::ConsoleOpenResponse;
        keyspace_alter: admin::KeyspaceAlterRequest => admin::KeyspaceAlterResponse;
        returned: admin::ReturnedRequest => admin::ReturnedResponse;
        keyspace_delete: admin::KeyspaceDeleteRequest => admin::KeyspaceDeleteResponse;
        keyspace_unlock: admin::KeyspaceUnlockRequest => admin::KeyspaceUnlockResponse;
        digest: admin::DigestRequest => admin::DigestResponse;
        fault_block: admin::FaultBlockRequest => admin::FaultBlockResponse;
        fault_heal: admin::FaultHealRequest => admin::FaultHealResponse;
        fault_delay: admin::FaultDelayRequest => admin::FaultDelayResponse;
        fault_loss: admin::FaultLossRequest => admin::FaultLossResponse;
        fault_bandwidth: admin::FaultBandwidthRequest => admin::FaultBandwidthResponse;
        fault_list: admin::FaultListRequest => admin::FaultListResponse;
    }
}

/// Starts a mock cluster: nodes `a1` and `a2` in zone `a`, and node `b1` in zone `b`. It has one
/// keyspace with one shard, which `a1` leads.
///
/// The nodes named in `down` are listed in the topology, but nothing listens at their addresses.
pub(crate) async fn cluster(down: &[&str]) -> [MockNode; 3] {
    let topology = Arc::new(Mutex::new(admin::TopologyResponse::default()));
    let mut nodes = Vec::new();
    for (id, (zone, name)) in [("a", "a1"), ("a", "a2"), ("b", "b1")]
        .into_iter()
        .enumerate()
    {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let node = MockNode {
            zone,
            name,
            addr: socket.local_addr().unwrap(),
            socket: Arc::new(Mutex::new(Some(socket))),
            script: Arc::default(),
            health: HealthReporter::new(),
            topology: Arc::clone(&topology),
        };
        topology.lock().unwrap().nodes.push(admin::Node {
            id: u64::try_from(id).unwrap(),
            name: name.to_owned(),
            zone: zone.to_owned(),
            addr: node.addr.to_string(),
            ..admin::Node::default()
        });
        if !down.contains(&name) {
            node.serve(node.listen());
        }
        nodes.push(node);
    }
    fill_topology(&mut topology.lock().unwrap());
    nodes.try_into().ok().unwrap()
}

fn fill_topology(topology: &mut admin::TopologyResponse) {
    topology.zones = ["a", "b"]
        .map(|name| admin::Zone {
            name: name.to_owned(),
            ..admin::Zone::default()
        })
        .into();
    topology.keyspaces = vec![admin::Keyspace {
        name: "default".to_owned(),
        shards: 1,
        ..admin::Keyspace::default()
    }];
    topology.leaders = vec![admin::LeaderHint {
        keyspace: "default".to_owned(),
        zone: "a".to_owned(),
        node: "a1".to_owned(),
        ..admin::LeaderHint::default()
    }];
}
