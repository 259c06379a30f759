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
pub mod diagnostics;
mod evictable;
mod keyspace_lookup;
mod measurements;
mod metered;
mod proxy;
mod rate_limited;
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
use crate::erasure::Eraser;
use crate::memory::{BufferAccount, ClientBuffers, MemoryBudget};
use crate::redis_state::RedisState;
use crate::reports::catch_up_progress::CatchUpReports;

pub(crate) use client_api::dispatch::fresh_op_id;
pub use client_api::dispatch::{ShardOp, WireResponse};
pub use client_api::round_gets::{BareContent, BareValue};
pub use metered::Metered;
pub use proxy::CallProxy;
pub use rate_limited::rate_limited;
pub use readers::ReadersService;
pub use watch::{ChangeSeen, KeyWaiters, RemoteShardPollers};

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
pub struct CallContext<'a> {
    /// The permissions of the client that made the call.
    pub(crate) permissions: &'a Permissions,
    /// How long the call may take.
    pub(crate) timeout: Duration,
}

impl<'a> CallContext<'a> {
    /// Creates the context of one call.
    pub const fn new(permissions: &'a Permissions, timeout: Duration) -> Self {
        Self {
            permissions,
            timeout,
        }
    }
}

/// Implements the `Kv` service of `kv.v1`.
#[derive(Clone, Debug)]
pub struct KvService {
    /// Submits requests to the cores.
    pub calls: Arc<CoreClient>,
    /// The memory budget that the buffers of all clients share.
    pub client_buffers: Arc<ClientBuffers>,
    /// The storage engine, from which watches read changed keys directly.
    pub engine: StorageHandle,
    /// Polls, for watches, the shards of which this node has no replica.
    pub remote_shards: Arc<RemoteShardPollers>,
    /// Whether requests are still served during a shutdown. A Redis client cannot retry at another node,
    /// so its command is finished, and then its connection is closed.
    pub serves_while_draining: bool,
}

/// Implements the services of `admin.v1`.
#[derive(Clone, Debug)]
pub struct AdminService {
    /// Submits requests to the cores.
    pub calls: Arc<CoreClient>,
    /// The node's certificate.
    pub tls: Arc<NodeTls>,
    /// The node's memory limit.
    pub memory: MemoryBudget,
    /// The subscriptions, scripts and rejected commands of Redis clients.
    pub redis: Arc<RedisState>,
    /// The progress of the catch-ups from the groups that this node leads.
    pub catch_ups: CatchUpReports,
    /// Whether operators may inject network faults between zones.
    pub faults_enabled: bool,
    /// The zones listed in the cluster configuration file. Fault injection uses these, because
    /// faults can be set before the node has received the cluster metadata.
    pub seed_zones: Arc<[meridian_core::config::ZoneSeed]>,
    /// The storage engine, whose size the status reports.
    pub engine: StorageHandle,
    /// Runs erasures.
    pub eraser: Arc<Eraser>,
    /// The users and roles.
    pub user_directory: UserDirectory,
    /// Hashes and verifies passwords.
    pub passwords: Arc<PasswordService>,
    /// The login sessions of this node's web console, or `None` if the node has no console.
    pub console_sessions: Option<Arc<ConsoleSessions>>,
}

/// A handle to the storage engine, used to measure the store's size and to read changes.
#[derive(Clone)]
pub struct StorageHandle(pub Arc<dyn meridian_storage::Engine>);

impl std::fmt::Debug for StorageHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Engine")
    }
}
