//! An in-memory mock of a single-node zone, which implements enough of the API to run `kv` against
//! it.
//!
//! The mock executes the operations of a request in reverse order, because the protocol does not
//! guarantee their order.

mod backups;
mod transactions;
mod watch;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::pin::Pin;
use std::process::{Output, Stdio};
use std::sync::{Arc, Mutex};

use futures::Stream;
use meridian_client::proto::admin::v1 as admin;
use meridian_client::proto::admin::v1::admin_server::{Admin, AdminServer};
use meridian_client::proto::admin::v1::backups_server::BackupsServer;
use meridian_client::proto::admin::v1::users_server::{Users, UsersServer};
use meridian_client::proto::kv::v1 as kv;
use meridian_client::proto::kv::v1::kv_server::{Kv, KvServer};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};
use tonic_types::{ErrorDetails, StatusExt as _};

/// The data and the injected faults of the mock node.
#[derive(Default)]
pub(crate) struct MockNodeState {
    pub(crate) keys: BTreeMap<Vec<u8>, Vec<kv::Sibling>>,
    /// A key for which every put fails with `NO_QUORUM`.
    pub(crate) failing_key: Vec<u8>,
    /// Simulated writes of other clients, as keys and values. The next one is applied before each
    /// transaction.
    pub(crate) concurrent_writes: Vec<(&'static str, &'static str)>,
    /// Whether transactions fail with an unknown outcome.
    pub(crate) outcome_unknown: bool,
    pub(crate) views_open: usize,
    counter: u64,
    /// The currently held lease, if any.
    pub(crate) lease: Option<kv::LeaseRef>,
    /// The keyspace that was last created.
    keyspace: admin::Keyspace,
    /// The events that watches return, as keys and values.
    pub(crate) changes: Vec<(&'static str, &'static str)>,
    /// Whether the node ignores key operations instead of responding.
    pub(crate) unresponsive: bool,
    pub(crate) backups: BackupState,
}

pub(crate) use backups::BackupState;

#[derive(Clone)]
pub(crate) struct MockNode {
    pub(crate) addr: String,
    /// Additional environment variables for `kv`.
    pub(crate) env_vars: Vec<(&'static str, String)>,
    pub(crate) state: Arc<Mutex<MockNodeState>>,
}

impl MockNode {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = Self {
            addr: listener.local_addr().unwrap().to_string(),
            env_vars: Vec::new(),
            state: Arc::default(),
        };
        let server = tonic::transport::Server::builder()
            .add_service(KvServer::new(node.clone()))
            .add_service(AdminServer::new(node.clone()))
            .add_service(UsersServer::new(node.clone()))
            .add_service(BackupsServer::new(node.clone()))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(server);
        node
    }

    /// Runs `kv` with `arguments` in the working directory `dir`.
    pub(crate) async fn kv(&self, dir: &Path, arguments: &[&str]) -> Output {
        self.kv_with_stdin(dir, arguments, "").await
    }

    /// Runs `kv` with `arguments` in the working directory `dir`, and with `input` on standard
    /// input.
    pub(crate) async fn kv_with_stdin(
        &self,
        dir: &Path,
        arguments: &[&str],
        input: &str,
    ) -> Output {
        let mut child = self.command(dir, arguments).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        // A command that does not read its input may already have exited, so errors are ignored.
        drop(stdin.write_all(input.as_bytes()).await);
        drop(stdin);
        child.wait_with_output().await.unwrap()
    }

    /// Builds the command that runs `kv` against this node.
    pub(crate) fn command(&self, dir: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
        command
            .args(["--endpoints", &self.addr, "--timeout", "20s"])
            .args(arguments)
            .env("XDG_CONFIG_HOME", dir)
            .env("XDG_STATE_HOME", dir.join("state"))
            .env_remove("KV_ENDPOINTS")
            .env_remove("KV_ZONE")
            .env_remove("KV_KEYSPACE")
            .env_remove("KV_TIMEOUT")
            .env_remove("AWS_ACCESS_KEY_ID")
            .env_remove("AWS_SECRET_ACCESS_KEY")
            .env_remove("AWS_WEB_IDENTITY_TOKEN_FILE")
            .env_remove("AWS_ROLE_ARN")
            .env_remove("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            .env_remove("AWS_CONTAINER_CREDENTIALS_FULL_URI")
            .envs(self.env_vars.clone())
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn execute(&self, operation: kv::Operation) -> kv::Outcome {
        use kv::operation::Operation;
        let mut state = self.state.lock().unwrap();
        let outcome = match operation.operation.unwrap() {
            Operation::Get(get) => kv::outcome::Outcome::Get(state.get(&get)),
            Operation::Put(put) => state.put(put),
            Operation::Delete(delete)
                if !state.value_matches(&delete.key, delete.intent(), &delete.expected) =>
            {
                transactions::error_outcome("VERSION_MISMATCH", kv::Effect::None, 10)
            }
            Operation::Delete(delete) => {
                state.keys.remove(delete.key.as_ref());
                state.backups.changes.push(delete.key.to_vec());
                kv::outcome::Outcome::Write(kv::WriteResponse::default())
            }
            Operation::Add(add) => state.add(&add),
            Operation::ChangeFields(change) => state.put_map(change),
            // The reply of a release without reservations.
            Operation::ReservingGet(_) => {
                transactions::error_outcome("INVALID_ARGUMENT", kv::Effect::None, 3)
            }
            Operation::Expire(_)
            | Operation::ChangeMembers(_)
            | Operation::BoundedWrite(_)
            | Operation::Query(_)
            | Operation::DescendingScan(_) => {
                transactions::error_outcome("UNSUPPORTED", kv::Effect::None, 12)
            }
            Operation::Scan(scan) => kv::outcome::Outcome::Scan(state.scan(&scan)),
            Operation::Transact(transact) => state.transact(&transact),
            Operation::Validate(validate) => state.validate(&validate),
        };
        kv::Outcome {
            id: operation.id,
            outcome: Some(outcome),
        }
    }

    async fn serve_stream(
        self,
        mut requests: Streaming<kv::OperateRequest>,
        responses: mpsc::Sender<Result<kv::OperateResponse, Status>>,
    ) {
        while let Ok(Some(request)) = requests.message().await {
            if self.state.lock().unwrap().unresponsive {
                continue;
            }
            let operations = request.operations.into_iter().rev();
            let response = kv::OperateResponse {
                outcomes: operations
                    .map(|operation| self.execute(operation))
                    .collect(),
                stamp_ms: now_ms(),
                served_by: Some(kv::ServedBy {
                    zone: "a".to_owned(),
                    node: "n1".to_owned(),
                }),
            };
            if responses.send(Ok(response)).await.is_err() {
                return;
            }
        }
    }
}

impl MockNodeState {
    fn get(&self, get: &kv::Get) -> kv::GetResponse {
        let siblings = self.keys.get(get.key.as_ref()).cloned().unwrap_or_default();
        kv::GetResponse {
            found: !siblings.is_empty(),
            context: context_of(&siblings),
            stamp: transactions::stamp_of(&siblings),
            siblings,
            ..kv::GetResponse::default()
        }
    }

    /// Stores a new map as its JSON text.
    fn put_map(&mut self, change: kv::ChangeFields) -> kv::outcome::Outcome {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let member = |field: &kv::FieldChange| {
            let Some(kv::field_change::Change::Put(value)) = &field.change else {
                unreachable!("the tests only put fields")
            };
            (text(&field.name), text(value))
        };
        let map: serde_json::Value = change.fields.iter().map(member).collect();
        let mut outcome = self.put(kv::Put {
            key: change.key,
            value: map.to_string().into(),
            intent: change.intent,
            ..kv::Put::default()
        });
        if let kv::outcome::Outcome::Write(write) = &mut outcome {
            write.number = change.fields.len().try_into().ok();
        }
        outcome
    }

    /// Executes a put. In this mock, the put's causal context is just a count of how many of the
    /// oldest siblings to replace. A put without a context replaces all siblings.
    fn put(&mut self, put: kv::Put) -> kv::outcome::Outcome {
        if put.key == self.failing_key || put.key == "malformed" {
            return kv::outcome::Outcome::Error(put_error(&put.key));
        }
        if !self.value_matches(&put.key, put.intent(), &put.expected) {
            return transactions::error_outcome("VERSION_MISMATCH", kv::Effect::None, 10);
        }
        self.counter += 1;
        self.backups.changes.push(put.key.to_vec());
        let siblings = self.keys.entry(put.key.to_vec()).or_default();
        let covered = match put.intent() {
            kv::Intent::Context => put.context.first().map_or(0, |count| usize::from(*count)),
            kv::Intent::Blind
            | kv::Intent::Overwrite
            | kv::Intent::IfAbsent
            | kv::Intent::IfContext
            | kv::Intent::IfValue => siblings.len(),
        };
        siblings.drain(..covered.min(siblings.len()));
        let dot = kv::Dot {
            text: format!("a.1:{}", self.counter),
            ..kv::Dot::default()
        };
        siblings.push(kv::Sibling {
            expires_at_ms: match put.ttl_ms {
                0 => 0,
                ttl_ms => now_ms() + ttl_ms,
            },
            expires_in_ms: put.ttl_ms,
            value: put.value,
            dot: Some(dot.clone()),
            zone: "a".to_owned(),
            ..kv::Sibling::default()
        });
        let receipt = kv::Receipt {
            dot: Some(dot),
            zones: vec!["a".to_owned()],
            op_id: put.op_id,
            ..kv::Receipt::default()
        };
        kv::outcome::Outcome::Write(kv::WriteResponse {
            receipt: Some(receipt),
            ..kv::WriteResponse::default()
        })
    }

    /// Returns a page of up to two keys. The page token is the first key of the next page.
    fn scan(&self, scan: &kv::Scan) -> kv::ScanResponse {
        let from = if scan.page_token.is_empty() {
            &scan.from
        } else {
            &scan.page_token
        };
        let first = from.to_vec();
        let mut found = self
            .keys
            .range(first.clone()..)
            .filter(|(key, _)| key.starts_with(&scan.prefix))
            .filter(|(_, siblings)| siblings.len() > 1 || !scan.conflicts_only);
        let page: Vec<_> = found.by_ref().take(2).collect();
        let entries = page.into_iter().map(|(key, siblings)| kv::Entry {
            key: key.clone().into(),
            context: context_of(siblings),
            siblings: siblings.clone(),
            ..Default::default()
        });
        let entries = entries.collect();
        let next = found.next().map_or_else(Vec::new, |(key, _)| key.clone());
        kv::ScanResponse {
            entries,
            range_stamps: vec![self.range_stamp(&first, &next)],
            next_page_token: next.into(),
            ..kv::ScanResponse::default()
        }
    }
}

fn context_of(siblings: &[kv::Sibling]) -> tonic::codegen::Bytes {
    vec![u8::try_from(siblings.len()).unwrap()].into()
}

fn put_error(key: &[u8]) -> kv::Error {
    let (reason, code) = if key == b"malformed" {
        ("VALUE_TOO_LARGE", 3)
    } else {
        ("NO_QUORUM", 14)
    };
    kv::Error {
        reason: reason.to_owned(),
        effect: kv::Effect::None.into(),
        code,
        ..kv::Error::default()
    }
}

pub(crate) fn error_status(code: tonic::Code, reason: &str) -> Status {
    let effect = HashMap::from([("effect".to_owned(), "none".to_owned())]);
    let details = ErrorDetails::with_error_info(reason, "meridian", effect);
    Status::with_error_details(code, "refused", details)
}

type UnaryResult<T> = Result<Response<T>, Status>;
type UnaryFuture<'a, T> = Pin<Box<dyn Future<Output = UnaryResult<T>> + Send + 'a>>;

/// Generates RPC methods that fail as unimplemented.
///
/// The methods are written in the form that `async_trait` expands to, because it does not transform
/// methods generated by a macro.
macro_rules! not_served {
    ($($name:ident: $request:ty => $response:ty;)*) => {
        $(fn $name<'life0, 'async_trait>(
            &'life0 self,
            _: Request<$request>,
        ) -> UnaryFuture<'async_trait, $response>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async { Err(Status::unimplemented("not served")) })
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
    ) -> UnaryResult<Self::OperateStream> {
        let (responses, receiver) = mpsc::channel(64);
        tokio::spawn(self.clone().serve_stream(request.into_inner(), responses));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn view_open(
        &self,
        _: Request<kv::ViewOpenRequest>,
    ) -> UnaryResult<kv::ViewOpenResponse> {
        self.state.lock().unwrap().views_open += 1;
        Ok(Response::new(kv::ViewOpenResponse {
            view: b"view".to_vec().into(),
            ..kv::ViewOpenResponse::default()
        }))
    }

    async fn view_close(
        &self,
        _: Request<kv::ViewCloseRequest>,
    ) -> UnaryResult<kv::ViewCloseResponse> {
        self.state.lock().unwrap().views_open -= 1;
        Ok(Response::new(kv::ViewCloseResponse {}))
    }

    async fn hello(&self, _: Request<kv::HelloRequest>) -> UnaryResult<kv::HelloResponse> {
        self.state.lock().unwrap().check_running()?;
        Ok(Response::new(kv::HelloResponse {
            stamp_ms: now_ms(),
            keyspace_settings: ["max-size", "history", "leaders", "strict-zones"]
                .map(str::to_owned)
                .into(),
            ..kv::HelloResponse::default()
        }))
    }

    async fn lease_acquire(
        &self,
        request: Request<kv::LeaseAcquireRequest>,
    ) -> UnaryResult<kv::LeaseResponse> {
        let params = request.into_inner();
        let mut state = self.state.lock().unwrap();
        if state.lease.is_some() {
            return Err(error_status(tonic::Code::Aborted, "LEASE_HELD"));
        }
        state.counter += 1;
        let lease = kv::LeaseRef {
            name: params.name,
            token: state.counter,
        };
        state.lease = Some(lease.clone());
        Ok(Response::new(kv::LeaseResponse {
            lease: Some(lease),
            ttl_ms: params.ttl_ms,
            ..kv::LeaseResponse::default()
        }))
    }

    async fn lease_renew(
        &self,
        request: Request<kv::LeaseRenewRequest>,
    ) -> UnaryResult<kv::LeaseResponse> {
        let lease = request.into_inner().lease;
        let state = self.state.lock().unwrap();
        if state.lease != lease {
            return Err(error_status(tonic::Code::Aborted, "LEASE_LOST"));
        }
        Ok(Response::new(kv::LeaseResponse {
            lease,
            ttl_ms: 10_000,
            ..kv::LeaseResponse::default()
        }))
    }

    async fn lease_end(
        &self,
        request: Request<kv::LeaseEndRequest>,
    ) -> UnaryResult<kv::LeaseEndResponse> {
        let lease = request.into_inner().lease;
        let mut state = self.state.lock().unwrap();
        if state.lease != lease {
            return Err(error_status(tonic::Code::Aborted, "LEASE_LOST"));
        }
        state.lease = None;
        Ok(Response::new(kv::LeaseEndResponse::default()))
    }

    async fn lease_get(
        &self,
        _: Request<kv::LeaseGetRequest>,
    ) -> UnaryResult<kv::LeaseGetResponse> {
        let state = self.state.lock().unwrap();
        Ok(Response::new(kv::LeaseGetResponse {
            lease: state.lease.clone(),
            ttl_ms: 10_000,
            ..kv::LeaseGetResponse::default()
        }))
    }

    async fn watch(&self, request: Request<kv::WatchRequest>) -> UnaryResult<Self::WatchStream> {
        let state = self.state.lock().unwrap();
        let changes = state.changes_after(&request.into_inner().from);
        Ok(Response::new(changes))
    }

    not_served! {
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
    }
}

#[tonic::async_trait]
impl Users for MockNode {
    async fn list(
        &self,
        _: Request<admin::UserListRequest>,
    ) -> UnaryResult<admin::UserListResponse> {
        Ok(Response::new(admin::UserListResponse::default()))
    }

    not_served! {
        whoami: admin::WhoamiRequest => admin::WhoamiResponse;
        check: admin::CheckRequest => admin::CheckResponse;
        role_create: admin::RoleCreateRequest => admin::AccessResponse;
        role_delete: admin::RoleDeleteRequest => admin::AccessResponse;
        role_grant: admin::RoleGrantRequest => admin::AccessResponse;
        role_revoke: admin::RoleRevokeRequest => admin::AccessResponse;
        user_create: admin::UserCreateRequest => admin::AccessResponse;
        user_roles: admin::UserRolesRequest => admin::AccessResponse;
        user_password: admin::UserPasswordRequest => admin::AccessResponse;
        user_revoke: admin::UserRevokeRequest => admin::AccessResponse;
        user_delete: admin::UserDeleteRequest => admin::AccessResponse;
        export: admin::UserExportRequest => admin::UserExportResponse;
        import: admin::UserImportRequest => admin::AccessResponse;
    }
}

#[tonic::async_trait]
impl Admin for MockNode {
    async fn topology(
        &self,
        _: Request<admin::TopologyRequest>,
    ) -> UnaryResult<admin::TopologyResponse> {
        let state = self.state.lock().unwrap();
        state.check_running()?;
        Ok(Response::new(admin::TopologyResponse {
            cluster: "mock".to_owned(),
            cluster_id: state.backups.cluster.to_string().repeat(32),
            zones: vec![admin::Zone {
                name: state.zone(),
                ..admin::Zone::default()
            }],
            nodes: vec![admin::Node {
                name: "n1".to_owned(),
                zone: state.zone(),
                addr: self.addr.clone(),
                ..admin::Node::default()
            }],
            keyspaces: state.keyspaces(),
            zone: state.zone(),
            node: "n1".to_owned(),
            ..admin::TopologyResponse::default()
        }))
    }

    async fn keyspace_create(
        &self,
        request: Request<admin::KeyspaceCreateRequest>,
    ) -> UnaryResult<admin::KeyspaceCreateResponse> {
        let params = request.into_inner();
        let mut state = self.state.lock().unwrap();
        state.keyspace = admin::Keyspace {
            name: params.name,
            mode: "async".to_owned(),
            policy: params.policy,
            ..admin::Keyspace::default()
        };
        let keyspace = Some(state.keyspace.clone());
        Ok(Response::new(admin::KeyspaceCreateResponse { keyspace }))
    }

    async fn keyspace_show(
        &self,
        _: Request<admin::KeyspaceShowRequest>,
    ) -> UnaryResult<admin::KeyspaceShowResponse> {
        let keyspace = Some(self.state.lock().unwrap().keyspace.clone());
        Ok(Response::new(admin::KeyspaceShowResponse { keyspace }))
    }

    async fn keyspace_list(
        &self,
        _: Request<admin::KeyspaceListRequest>,
    ) -> UnaryResult<admin::KeyspaceListResponse> {
        let state = self.state.lock().unwrap();
        Ok(Response::new(admin::KeyspaceListResponse {
            keyspaces: vec![state.keyspace.clone()],
            unfinished: state.backups.unfinished(),
        }))
    }

    async fn keyspace_delete(
        &self,
        _: Request<admin::KeyspaceDeleteRequest>,
    ) -> UnaryResult<admin::KeyspaceDeleteResponse> {
        let mut state = self.state.lock().unwrap();
        state.keyspace = admin::Keyspace::default();
        state.keys.clear();
        Ok(Response::new(admin::KeyspaceDeleteResponse {}))
    }

    async fn status(&self, _: Request<admin::StatusRequest>) -> UnaryResult<admin::StatusResponse> {
        Ok(Response::new(admin::StatusResponse {
            has_users: Some(false),
            ..admin::StatusResponse::default()
        }))
    }

    not_served! {
        mirror: admin::MirrorRequest => admin::MirrorResponse;
        keyspace_alter: admin::KeyspaceAlterRequest => admin::KeyspaceAlterResponse;
        upgrade_finish: admin::UpgradeFinishRequest => admin::UpgradeFinishResponse;
        console_open: admin::ConsoleOpenRequest => admin::ConsoleOpenResponse;
        keyspace_unlock: admin::KeyspaceUnlockRequest => admin::KeyspaceUnlockResponse;
        returned: admin::ReturnedRequest => admin::ReturnedResponse;
        lag: admin::LagRequest => admin::LagResponse;
        digest: admin::DigestRequest => admin::DigestResponse;
        fault_block: admin::FaultBlockRequest => admin::FaultBlockResponse;
        fault_heal: admin::FaultHealRequest => admin::FaultHealResponse;
        fault_delay: admin::FaultDelayRequest => admin::FaultDelayResponse;
        fault_loss: admin::FaultLossRequest => admin::FaultLossResponse;
        fault_bandwidth: admin::FaultBandwidthRequest => admin::FaultBandwidthResponse;
        fault_list: admin::FaultListRequest => admin::FaultListResponse;
    }
}

pub(crate) fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(now.unwrap().as_millis()).unwrap()
}
