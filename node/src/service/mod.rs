//! The gRPC services that clients and operators call.
//!
//! The services store no data and make no replication decisions. They validate and authorize a
//! call, submit its operations to the cores, and encode the results with `convert`.
//!
//! * `client_api`: the `Kv` service, which the Redis front end also calls in process.
//! * `watch`: the `Watch` RPC of the `Kv` service.
//! * `readers`: the `Readers` service, for parallel reads and cache invalidation.
//! * `admin_api`: the `Admin`, `Nodes`, `Users`, `Usage` and `Backups` services.
//! * `measurements`: the `Lag` and `Digest` RPCs of the `Admin` service.
//! * `proxy`: passes a call to the node that it names, for clients behind a load balancer.
//! * `keyspace_lookup`: finds the keyspace that a request names.
//! * `deadline` and `size_limit`: the time and size limits that the services share.
//! * `metered`, `request_body` and `response_body`: the accounting of each call's rate, client and memory.

pub(crate) mod admin_api;
mod client_api;
mod deadline;
pub(crate) mod diagnostics;
mod keyspace_lookup;
mod measurements;
mod metered;
mod proxy;
mod readers;
mod request_body;
mod response_body;
mod size_limit;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use tonic::Request;

use crate::access::console_sessions::ConsoleSessions;
use crate::access::{PasswordService, Permissions, Principal, UserDirectory};
use crate::api_error::ApiError;
use crate::connections::tls::NodeTls;
use crate::core_client::CoreClient;
use crate::memory::{BufferAccount, ClientBuffers, MemoryBudget};
use crate::redis_state::RedisState;
use crate::reports::catch_up_progress::CatchUpReports;

pub(crate) use client_api::dispatch::{ShardOp, WireResponse, fresh_op_id};
pub(crate) use metered::Metered;
pub(crate) use proxy::CallProxy;
pub(crate) use readers::ReadersService;
pub(crate) use watch::{ChangeSeen, KeyWaiters, RemoteShardPollers};

/// Returns the current permissions of the principal that sent `request`.
fn permissions_of<T>(request: &Request<T>) -> Arc<Permissions> {
    let principal = request.extensions().get::<Principal>();
    principal.map_or_else(Arc::default, Principal::permissions)
}

/// Returns the account to which the buffers of a call are charged.
fn account_of<T>(request: &Request<T>) -> Result<Arc<BufferAccount>, ApiError> {
    let account = request.extensions().get().cloned();
    account.ok_or_else(ApiError::login_failed)
}

/// The rights and the time limit with which a call is executed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallContext<'a> {
    /// The permissions of the client that made the call.
    pub(crate) permissions: &'a Permissions,
    /// How long the call may take.
    pub(crate) timeout: Duration,
}

impl<'a> CallContext<'a> {
    pub(crate) const fn new(permissions: &'a Permissions, timeout: Duration) -> Self {
        Self {
            permissions,
            timeout,
        }
    }
}

/// Implements the `Kv` service of `kv.v1`.
#[derive(Clone, Debug)]
pub(crate) struct KvService {
    pub(crate) calls: Arc<CoreClient>,
    /// The memory budget that the buffers of all clients share.
    pub(crate) client_buffers: Arc<ClientBuffers>,
    /// The storage engine, from which watches read changed keys directly.
    pub(crate) engine: StorageHandle,
    pub(crate) remote_shards: Arc<RemoteShardPollers>,
    /// Whether requests are still served during a shutdown. A Redis client cannot retry at another node,
    /// so its command is finished, and then its connection is closed.
    pub(crate) serves_while_draining: bool,
}

/// Implements the services of `admin.v1`.
#[derive(Clone, Debug)]
pub(crate) struct AdminService {
    pub(crate) calls: Arc<CoreClient>,
    /// The node's certificate.
    pub(crate) tls: Arc<NodeTls>,
    /// The node's memory limit.
    pub(crate) memory: MemoryBudget,
    /// The subscriptions, scripts and rejected commands of Redis clients.
    pub(crate) redis: Arc<RedisState>,
    /// The progress of the catch-ups from the groups that this node leads.
    pub(crate) catch_ups: CatchUpReports,
    /// Whether operators may inject network faults between zones.
    pub(crate) faults_enabled: bool,
    /// The zones listed in the cluster configuration file. Fault injection uses these, because
    /// faults can be set before the node has received the cluster metadata.
    pub(crate) seed_zones: Arc<[meridian_core::config::ZoneSeed]>,
    pub(crate) engine: StorageHandle,
    pub(crate) user_directory: UserDirectory,
    pub(crate) passwords: Arc<PasswordService>,
    /// The login sessions of this node's web console, or `None` if the node has no console.
    pub(crate) console_sessions: Option<Arc<ConsoleSessions>>,
}

/// A handle to the storage engine, used to measure the store's size and to read changes.
#[derive(Clone)]
pub(crate) struct StorageHandle(pub(crate) Arc<dyn meridian_storage::Engine>);

impl std::fmt::Debug for StorageHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Engine")
    }
}
