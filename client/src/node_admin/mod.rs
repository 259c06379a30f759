//! Administrative calls, sent to one node.
//!
//! A call whose outcome is unknown is never retried.

pub(crate) mod encoded_restore;
mod erasure;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::FAULT_FOR_MS_KEY;
use meridian_proto::admin::v1 as wire;
use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::admin::v1::backups_client::BackupsClient;
use meridian_proto::admin::v1::diagnostics_client::DiagnosticsClient;
use meridian_proto::admin::v1::nodes_client::NodesClient;
use meridian_proto::admin::v1::transactions_client::TransactionsClient;
use meridian_proto::admin::v1::usage_client::UsageClient;
use meridian_proto::admin::v1::users_client::UsersClient;
use meridian_proto::kv::v1::HelloRequest;
use meridian_proto::kv::v1::kv_client::KvClient;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use self::encoded_restore::{EncodedRequestCodec, EncodedVersion};
pub use self::erasure::RunningErasure;
use crate::connection::endpoints::Endpoints;
use crate::connection::link;
use crate::connection::node_address::{NodeAddress, TransportSettings};
use crate::connection::password_auth::AuthenticatedChannel;
use crate::retries::rate_limit_wait::await_turn;
use crate::retries::retry::{ATTEMPTS_MAX, backoff};
use crate::routing::link_pool::LinkPool;
use crate::routing::routes::RouteNode;
use crate::values::error::{Effect, Error};

/// Name of the gRPC health service that reports liveness.
const LIVENESS_SERVICE: &str = "live";

/// The readiness of a node, as reported by its gRPC health service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// The node is ready to serve requests.
    Serving,
    /// The node is not ready to serve requests, for example because it is shutting down or has
    /// failed.
    NotServing,
}

/// A handle for administrative calls to one node.
///
/// Get one from [`Admin::nodes`](crate::Admin::nodes) or [`NodeAdmin::at`]. The request and response types are in the
/// `admin::v1` module of [`proto`](crate::proto).
#[derive(Clone)]
pub struct NodeAdmin {
    /// The zone of the node.
    pub zone: String,
    /// The name of the node.
    pub node: String,
    /// The address of the node, as `HOST:PORT`.
    pub addr: String,
    channel: AuthenticatedChannel,
    timeout: Duration,
    rate_limit_wait_max: Duration,
    /// Lifetime in milliseconds of the faults injected through this handle. 0 means that they do
    /// not expire.
    fault_for_ms: u64,
}

/// Returns whether a failed administrative call can be retried. This is the case if the node
/// rejected it without changing anything and suggested a retry delay, as during a leader change,
/// and `attempt` is below `ATTEMPTS_MAX`.
fn may_repeat(error: &Error, attempt: u32) -> bool {
    let is_safe_to_retry = error.effect() == Effect::None && error.is_retryable();
    is_safe_to_retry && error.retry_after().is_some() && attempt < ATTEMPTS_MAX
}

macro_rules! calls {
    ($service:ident: $($(#[$doc:meta])* $kind:ident $name:ident = $call:ident: $request:ident => $response:ident $(, checks $($settings:ident)+)?;)*) => {
        $(
            $(#[$doc])*
            pub async fn $name(&self, request: wire::$request) -> Result<wire::$response, Error> {
                $($(self.check_settings(&request.$settings).await?;)+)?
                self.with_retries(|| {
                    let mut client = $service::new(self.channel.clone())
                        .max_decoding_message_size(crate::values::constants::MESSAGE_SIZE_BYTES_MAX);
                    let request = self.request(request.clone());
                    self.$kind(Box::pin(async move { client.$call(request).await }))
                })
                .await
            }
        )*
    };
}

impl NodeAdmin {
    pub(crate) fn of(node: &RouteNode, timeout: Duration, rate_limit_wait_max: Duration) -> Self {
        Self {
            zone: node.zone.clone(),
            node: node.name.clone(),
            addr: node.addr.clone(),
            channel: node.link.channel(),
            timeout,
            rate_limit_wait_max,
            fault_for_ms: 0,
        }
    }

    /// Fails unless the node knows all of `settings`. A node of an earlier release would ignore them.
    async fn check_settings(&self, settings: &BTreeMap<String, String>) -> Result<(), Error> {
        if settings.is_empty() {
            return Ok(());
        }

        let hello = self.with_retries(|| {
            let (mut client, request) = (
                KvClient::new(self.channel.clone()),
                self.request(HelloRequest::default()),
            );
            self.read(Box::pin(async move { client.hello(request).await }))
        });
        let known = hello.await?.keyspace_settings;
        let is_known = |name: &str| {
            let listed = if name.starts_with("index.") {
                "index.NAME"
            } else {
                name
            };
            known.iter().any(|known| known == listed)
        };
        settings.keys().find(|name| !is_known(name)).map_or(Ok(()), |name| {
            Err(Error::invalid(format!(
                "node {} does not know the keyspace setting {name:?}; check the name, or upgrade the nodes first",
                self.node
            )))
        })
    }

    calls! { AdminClient:
        /// Returns the zones, nodes, keyspaces and shard leaders known to this node.
        read topology = topology: TopologyRequest => TopologyResponse;
        /// Returns the status of this node.
        read status = status: StatusRequest => StatusResponse;
        /// Returns a single-use link that opens this node's web console as the calling user.
        read console_open = console_open: ConsoleOpenRequest => ConsoleOpenResponse;
        /// Creates a keyspace.
        invoke keyspace_create = keyspace_create: KeyspaceCreateRequest => KeyspaceCreateResponse, checks settings;
        /// Returns the settings and state of one keyspace.
        read keyspace_show = keyspace_show: KeyspaceShowRequest => KeyspaceShowResponse;
        /// Lists all keyspaces.
        read keyspace_list = keyspace_list: KeyspaceListRequest => KeyspaceListResponse;
        /// Changes the replication mode or other settings of a keyspace.
        invoke keyspace_alter = keyspace_alter: KeyspaceAlterRequest => KeyspaceAlterResponse, checks settings;
        /// Lists the keys of one shard whose writes were recovered after the failover of a
        /// `snapshot` keyspace.
        ///
        /// These are writes that the former home zone had accepted, and that reached the new home
        /// zone only after its mirror was promoted.
        read returned = returned: ReturnedRequest => ReturnedResponse;
        /// Deletes a keyspace and its data.
        invoke keyspace_delete = keyspace_delete: KeyspaceDeleteRequest => KeyspaceDeleteResponse;
        /// Allows a zone to grant leases again after it has lost its disks, and with them the
        /// record of who holds each lease.
        ///
        /// By calling this, the operator confirms that no client still holds one of the lost
        /// leases.
        invoke keyspace_unlock = keyspace_unlock: KeyspaceUnlockRequest => KeyspaceUnlockResponse;
        /// Finishes a rolling upgrade by raising the cluster's feature level, the cluster-wide
        /// version number that enables the new release's stored formats and messages. This cannot
        /// be undone.
        invoke upgrade_finish = upgrade_finish: UpgradeFinishRequest => UpgradeFinishResponse;
        /// Returns the state of the mirrors of a `snapshot` keyspace, optionally after sending them
        /// a new snapshot.
        invoke mirror = mirror: MirrorRequest => MirrorResponse;
        /// Returns the replication lag from this node's zone to each other zone.
        read lag = lag: LagRequest => LagResponse;
        /// Returns a hash of the data in this node's zone, for comparison with other zones.
        read digest = digest: DigestRequest => DigestResponse;
        /// Simulates a network partition by blocking an inter-zone link at this node.
        invoke fault_block = fault_block: FaultBlockRequest => FaultBlockResponse;
        /// Removes the simulated network faults that were injected at this node.
        invoke fault_heal = fault_heal: FaultHealRequest => FaultHealResponse;
        /// Injects latency on a link at this node.
        invoke fault_delay = fault_delay: FaultDelayRequest => FaultDelayResponse;
        /// Injects message loss on a link at this node.
        invoke fault_loss = fault_loss: FaultLossRequest => FaultLossResponse;
        /// Limits the bandwidth that this node has between two zones.
        invoke fault_bandwidth = fault_bandwidth: FaultBandwidthRequest => FaultBandwidthResponse;
        /// Lists the faults that are injected at this node.
        read fault_list = fault_list: FaultListRequest => FaultListResponse;
    }

    calls! { NodesClient:
        /// Registers a new node, which can then be started with `kv-node --join`.
        invoke node_add = add: NodeAddRequest => NodeResponse;
        /// Changes the address of a node.
        invoke node_move = r#move: NodeMoveRequest => NodeResponse;
        /// Starts or cancels the draining of a node, which moves its replicas to other nodes.
        invoke node_drain = drain: NodeDrainRequest => NodeResponse;
        /// Starts or ends a maintenance hold, during which a node that is down is not replaced.
        invoke node_hold = hold: NodeHoldRequest => NodeResponse;
        /// Sets the downtime after which a node is marked as dead and its replicas are replaced.
        invoke node_dead_after = set_dead_after: DeadAfterRequest => DeadAfterResponse;
        /// Returns the state of this node's scrub, and optionally starts a pass first.
        invoke node_scrub = scrub: ScrubRequest => ScrubStatus;
        /// Makes this node discard its store and refill it from the other nodes, if that is safe.
        invoke node_rebuild = rebuild: NodeRebuildRequest => NodeRebuildResponse;
        /// Removes a drained node from the cluster.
        invoke node_remove = remove: NodeRemoveRequest => NodeResponse;
        /// Adds a zone that has no nodes yet.
        invoke zone_add = add_zone: ZoneAddRequest => ZoneAddResponse;
        /// Adds a witness zone, whose nodes serve no keys but vote in the Raft groups of the
        /// cluster's metadata and of `sync` keyspaces with two sites.
        invoke witness_add = add_witness: ZoneAddRequest => ZoneAddResponse;
        /// Removes a zone that has no nodes and no keyspaces.
        invoke zone_remove = remove_zone: ZoneRemoveRequest => ZoneRemoveResponse;
        /// Retires a zone that is permanently lost, so that the cluster continues without it.
        invoke zone_retire = retire_zone: ZoneRetireRequest => ZoneRetireResponse;
        /// Plans or carries out a recovery from the permanent loss of a quorum.
        invoke cluster_recover = recover: RecoverRequest => RecoverResponse;
        /// Assigns zones to a region, or removes them from their regions.
        invoke zone_region = set_region: ZoneRegionRequest => ZoneSettingResponse;
        /// Sets or removes the cap on bulk traffic between two zones.
        invoke zone_bandwidth = set_bandwidth_cap: ZoneBandwidthRequest => ZoneSettingResponse;
        /// Makes this node hand the leadership of all its Raft groups to other nodes, and lead no
        /// shard until it is restarted.
        invoke node_rest = rest: NodeRestRequest => NodeRestResponse;
    }

    calls! { BackupsClient:
        /// Returns the data that has changed in one shard since an earlier backup, read from an
        /// open [`View`](crate::View).
        read backup_changed = changed: ChangedRequest => ChangedResponse;
        /// Records the start of a backup, so that each shard tracks deleted keys for the next
        /// incremental backup. Call it before opening the snapshot ([`View`](crate::View)) that the
        /// backup reads.
        invoke backup_begin = backup_begin: BackupBeginRequest => BackupBeginResponse;
        /// Records that a backup is complete.
        invoke backup_done = backup_done: BackupDoneRequest => BackupDoneResponse;
        /// Starts a restore by creating a keyspace that clients cannot access yet.
        invoke restore_begin = restore_begin: RestoreBeginRequest => RestoreBeginResponse, checks settings backed_up_settings;
        /// Writes a batch of backed-up key versions to a keyspace that is being restored. Returns
        /// the sequence number up to which earlier calls have been stored. The call is idempotent.
        invoke restore_write = restore_write: RestoreWriteRequest => RestoreWriteResponse;
        /// Sends a batch of a shard's sorted plain values to a keyspace that is being restored. Returns
        /// the sequence numbers up to which earlier calls have been stored and are readable. The call is
        /// idempotent.
        invoke restore_load = restore_load: RestoreLoadRequest => RestoreLoadResponse;
        /// Finishes a restore by giving the keyspace its final name, or aborts the restore.
        invoke restore_end = restore_end: RestoreEndRequest => RestoreEndResponse;
    }

    calls! { DiagnosticsClient:
        /// Returns the configuration, metrics and recent events of this node.
        read diagnose = diagnose: DiagnoseRequest => DiagnoseResponse;
    }

    calls! { TransactionsClient:
        /// Lists the transactions of an `async` keyspace that the loss of a zone has left incomplete.
        read torn_transactions = torn: TornRequest => TornResponse;
    }

    calls! { UsageClient:
        /// Returns the size of each keyspace.
        read keyspace_sizes = sizes: SizesRequest => SizesResponse;
        /// Returns the busiest keyspaces, shards, keys and clients of the cluster.
        read top = top: TopRequest => TopResponse;
        /// Returns the latest slow requests of the cluster.
        read slow_log = slow_log: SlowLogRequest => SlowLogResponse;
        /// Sets or removes the size quota of a keyspace.
        invoke keyspace_max_size = set_max_size: MaxSizeRequest => LimitResponse;
        /// Pins the layout of a keyspace's leaders, or lets the load decide.
        invoke keyspace_leaders = set_leaders: LeadersRequest => LimitResponse;
        /// Sets for how long a keyspace keeps its changes for watches.
        invoke keyspace_history = set_history: HistoryRequest => LimitResponse;
        /// Sets whether a keyspace's data must stay in its zones.
        invoke keyspace_strict_zones = set_strict_zones: StrictZonesRequest => LimitResponse;
        /// Lists a page of the leases that are held in this node's zone.
        read leases = leases: LeasesRequest => LeasesResponse;
        /// Sets or removes the request rate limit of a user.
        invoke user_rate_limit = set_rate_limit: RateLimitRequest => LimitResponse;
        /// Lists the request rate limits.
        read user_rate_limits = rate_limits: RateLimitsRequest => RateLimitsResponse;
    }

    calls! { UsersClient:
        /// Returns the identity and permissions of the caller.
        read whoami = whoami: WhoamiRequest => WhoamiResponse;
        /// Checks whether a user has a permission.
        read user_check = check: CheckRequest => CheckResponse;
        /// Lists users and roles.
        read user_list = list: UserListRequest => UserListResponse;
        /// Creates a role.
        invoke role_create = role_create: RoleCreateRequest => AccessResponse;
        /// Deletes a role.
        invoke role_delete = role_delete: RoleDeleteRequest => AccessResponse;
        /// Grants permissions to a role.
        invoke role_grant = role_grant: RoleGrantRequest => AccessResponse;
        /// Revokes permissions from a role.
        invoke role_revoke = role_revoke: RoleRevokeRequest => AccessResponse;
        /// Creates a user.
        invoke user_create = user_create: UserCreateRequest => AccessResponse;
        /// Assigns roles to a user or removes them.
        invoke user_roles = user_roles: UserRolesRequest => AccessResponse;
        /// Sets or removes a user's password.
        invoke user_password = user_password: UserPasswordRequest => AccessResponse;
        /// Revokes all certificates issued to a user so far.
        invoke user_revoke = user_revoke: UserRevokeRequest => AccessResponse;
        /// Deletes a user.
        invoke user_delete = user_delete: UserDeleteRequest => AccessResponse;
        /// Exports users and roles, including password hashes, for import into another cluster.
        read user_export = export: UserExportRequest => UserExportResponse;
        /// Imports one user that was exported from another cluster.
        invoke user_import = import: UserImportRequest => AccessResponse;
    }

    /// Like [`Self::restore_write`], with `versions` appended to those of `request`.
    pub async fn restore_write_encoded(
        &self,
        request: &wire::RestoreWriteRequest,
        versions: &[EncodedVersion],
    ) -> Result<wire::RestoreWriteResponse, Error> {
        let request = encoded_restore::write_request(request, versions);
        self.invoke_encoded("/admin.v1.Backups/RestoreWrite", request)
            .await
    }

    /// Like [`Self::restore_load`], with `versions` appended to those of `request`.
    pub async fn restore_load_encoded(
        &self,
        request: &wire::RestoreLoadRequest,
        versions: &[EncodedVersion],
    ) -> Result<wire::RestoreLoadResponse, Error> {
        let request = encoded_restore::load_request(request, versions);
        self.invoke_encoded("/admin.v1.Backups/RestoreLoad", request)
            .await
    }

    /// Creates a handle for the node at `addr`, without TLS and without fetching the topology.
    /// `zone` and `node` are left empty.
    pub fn at(addr: &str, timeout: Duration) -> Result<Self, Error> {
        Ok(Self {
            zone: String::new(),
            node: String::new(),
            addr: addr.to_owned(),
            channel: TransportSettings::default().channel(&NodeAddress::unnamed(addr))?,
            timeout: crate::retries::retry::bounded_timeout(timeout),
            rate_limit_wait_max: timeout,
            fault_for_ms: 0,
        })
    }

    pub(crate) fn from_address(
        address: &NodeAddress,
        links: &LinkPool,
        timeout: Duration,
    ) -> Result<Self, Error> {
        Ok(Self {
            zone: String::new(),
            node: String::new(),
            addr: address.addr.clone(),
            channel: links.get_or_create(address)?.channel(),
            timeout,
            rate_limit_wait_max: timeout,
            fault_for_ms: 0,
        })
    }

    /// Makes the faults injected through this handle expire after `ms` milliseconds. With 0, they
    /// do not expire.
    #[must_use]
    pub fn with_faults_for(mut self, ms: u64) -> Self {
        self.fault_for_ms = ms;
        self
    }

    /// Queries the node's gRPC health service for readiness.
    pub async fn health(&self) -> Result<Health, Error> {
        self.check_health("").await
    }

    /// Returns whether the node process at `addr` is alive, even if it cannot serve requests.
    ///
    /// Use this as the liveness probe of a supervisor that restarts nodes.
    pub async fn is_alive(addr: &str, timeout: Duration) -> Result<bool, Error> {
        Self::at(addr, timeout)?.check_liveness().await
    }

    async fn check_liveness(&self) -> Result<bool, Error> {
        Ok(self.check_health(LIVENESS_SERVICE).await? == Health::Serving)
    }

    async fn check_health(&self, service: &str) -> Result<Health, Error> {
        let mut client = HealthClient::new(self.channel.clone());
        let request = self.request(HealthCheckRequest {
            service: service.to_owned(),
        });
        let response = self.read(client.check(request)).await?;
        match response.status() {
            ServingStatus::Serving => Ok(Health::Serving),
            ServingStatus::NotServing | ServingStatus::Unknown | ServingStatus::ServiceUnknown => {
                Ok(Health::NotServing)
            }
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        if self.fault_for_ms > 0 {
            let value = self.fault_for_ms.into();
            request.metadata_mut().insert(FAULT_FOR_MS_KEY, value);
        }
        request
    }

    /// Runs `call`, and repeats it after a rate limit or a rejection that `may_repeat` accepts.
    async fn with_retries<T, F>(&self, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let started = Instant::now();
        let until = started + self.timeout;
        for attempt in 1.. {
            match call().await {
                Err(error) if await_turn(&error, started, self.rate_limit_wait_max).await => {}
                Err(error) if may_repeat(&error, attempt) && Instant::now() < until => {
                    tokio::time::sleep(backoff(attempt, rand::random())).await;
                }
                done => return done,
            }
        }
        unreachable!("the attempts are bounded")
    }

    /// Calls the gRPC method at `path` with a request that is already encoded.
    async fn invoke_encoded<R>(&self, path: &'static str, request: Bytes) -> Result<R, Error>
    where
        R: prost::Message + Default + 'static,
    {
        let call = || async {
            let mut grpc = tonic::client::Grpc::new(self.channel.clone());
            let ready = grpc.ready().await;
            ready.map_err(|error| {
                Status::unknown(format!("the connection is not ready: {error}"))
            })?;

            let (request, path) = (
                self.request(request.clone()),
                PathAndQuery::from_static(path),
            );
            grpc.unary(request, path, EncodedRequestCodec::default())
                .await
        };
        self.with_retries(|| self.invoke(Box::pin(call()))).await
    }

    /// Runs a read-only call. Any error reports that nothing was changed (`Effect::None`), even
    /// after a timeout.
    async fn read<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        self.invoke(call).await.map_err(Error::without_effect)
    }

    async fn invoke<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(link::status_to_error(&self.addr, &status)),
            Err(_elapsed) => Err(Error::outcome_unknown(format!(
                "request to {} timed out",
                self.addr
            ))),
        }
    }
}

/// Returns whether the node process at the first endpoint is alive.
pub(crate) async fn is_first_endpoint_alive(
    endpoints: &Endpoints,
    links: &LinkPool,
    timeout: Duration,
) -> Result<bool, Error> {
    let first = endpoints.addresses().first();
    let address = first.ok_or_else(|| {
        Error::invalid("no endpoint given: specify the HOST:PORT of at least one node")
    })?;
    NodeAdmin::from_address(address, links, timeout)?
        .check_liveness()
        .await
}
