//! The Redis front end: serves the Redis protocol on top of the same `KvService` that serves gRPC.
//!
//! ```text
//! protocol       parses commands and encodes replies
//! connection     per-connection state, command dispatch, pipelining and the reply queue
//! commands       the command table, and the effect of each data command on its keys
//! overlay        the keys as a transaction sees them, including its buffered changes
//! transactions   reads keys, runs commands, and commits if the keys have not changed
//! backend        sends operations to the service and retries them
//! scripts        runs the Lua scripts that clients send
//! pubsub         publishing and subscribing
//! introspection  INFO, CONFIG, COMMAND, TIME, SLOWLOG and CLIENT LIST
//! ```
//!
//! Storage, authorization, limits, metrics and forwarding to a leader are all the responsibility of
//! the service. A database number in `SELECT` is only an alias for a keyspace.
//!
//! Invariants:
//! * Replies are sent in command order, each as soon as it and all earlier replies are ready.
//! * Commands on the same keys take effect in command order.
//! * An unsupported feature is rejected with an error that names it.

mod backend;
mod commands;
mod connection;
mod introspection;
mod limits;
mod overlay;
mod protocol;
mod pubsub;
mod random_seed;
mod scripts;
mod transactions;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_node_server::access::{PasswordService, UserDirectory};
use meridian_node_server::connections::{LimitedListener, wait_for_shutdown};
use meridian_node_server::redis_state::RedisState;
use meridian_node_server::service::{KeyWaiters, KvService};
use meridian_node_server::support::log_limiter::LogLimiter;
use meridian_node_server::support::task::AbortOnDrop;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::limits::{REDIS_ANSWER_DEFAULT, REDIS_ANSWER_ROUND_TRIPS};
use backend::scan_cursors::ScanCursors;
use introspection::client_list::ClientList;
use introspection::key_count_cache::KeyCountCache;
use introspection::unique_timestamps::UniqueTimestamps;
use meridian_core::catalog::Mode;
use scripts::ScriptEngine;
use transactions::batch::BatchQueue;
use transactions::hot_keys::HotKeys;

/// The state that all Redis connections of this node share.
pub struct RedisFrontend {
    service: KvService,
    redis: Arc<RedisState>,
    users: UserDirectory,
    passwords: Arc<PasswordService>,
    /// The keyspace names, indexed by the database number that `SELECT` takes.
    databases: Vec<String>,
    cursors: ScanCursors,
    scripts: ScriptEngine,
    times: UniqueTimestamps,
    hot_keys: HotKeys,
    pop_queues: connection::blocked_pop::PopQueues,
    key_waiters: Arc<KeyWaiters>,
    batch_queue: Arc<BatchQueue>,
    next_client_id: AtomicU64,
    open_connections: AtomicUsize,
    commands_processed: AtomicUsize,
    /// The number of connections that are blocked in `WAIT` or in a pop.
    blocked_clients: AtomicUsize,
    clients: ClientList,
    /// The cached key counts, indexed by database number.
    key_counts: Vec<Arc<KeyCountCache>>,
    started: Instant,
    /// The maximum time that a command may take, including retries, if that is configured.
    fixed_timeout: Option<Duration>,
    http_log_limit: LogLimiter,
}

impl RedisFrontend {
    /// Creates a front end without connections. `entropy` seeds the cursors of `SCAN`.
    pub fn new(
        service: KvService,
        redis: Arc<RedisState>,
        users: UserDirectory,
        passwords: Arc<PasswordService>,
        databases: Vec<String>,
        fixed_timeout: Option<Duration>,
        entropy: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            service,
            redis,
            users,
            passwords,
            key_counts: databases.iter().map(|_| Arc::default()).collect(),
            databases,
            commands_processed: AtomicUsize::new(0),
            blocked_clients: AtomicUsize::new(0),
            clients: ClientList::default(),
            started: Instant::now(),
            cursors: ScanCursors::new(entropy),
            scripts: ScriptEngine::default(),
            times: UniqueTimestamps::default(),
            hot_keys: HotKeys::default(),
            pop_queues: connection::blocked_pop::PopQueues::default(),
            key_waiters: Arc::default(),
            batch_queue: Arc::default(),
            next_client_id: AtomicU64::new(1),
            open_connections: AtomicUsize::new(0),
            fixed_timeout,
            http_log_limit: LogLimiter::default(),
        })
    }

    /// Returns the maximum time that a command may take, including retries.
    fn command_timeout(&self) -> Duration {
        self.fixed_timeout.unwrap_or(REDIS_ANSWER_DEFAULT)
    }

    /// Like [`Self::command_timeout`], but longer if the commands on `keyspace` wait for distant zones.
    fn keyspace_timeout(&self, keyspace: &str) -> Duration {
        let cluster = &self.service.calls.cluster;
        let for_distance = cluster.round_trips.longest() * REDIS_ANSWER_ROUND_TRIPS;
        if self.fixed_timeout.is_some() || for_distance <= REDIS_ANSWER_DEFAULT {
            return self.command_timeout();
        }

        match cluster.catalog().keyspace_named(keyspace) {
            Some(found) if found.policy.mode == Mode::Sync => for_distance,
            Some(_) | None => REDIS_ANSWER_DEFAULT,
        }
    }

    /// Accepts connections until `shutdown` is signalled, then waits for the open connections to
    /// close.
    pub async fn serve(
        self: Arc<Self>,
        mut listener: LimitedListener,
        shutdown: watch::Receiver<bool>,
    ) {
        let _migration = AbortOnDrop(tokio::spawn(Arc::clone(&self).migrate_script_keys()));
        let mut connections = JoinSet::new();
        let mut shutdown_signal = std::pin::pin!(wait_for_shutdown(shutdown.clone()));
        loop {
            tokio::select! {
                () = &mut shutdown_signal => break,
                connection = listener.next_connection() => {
                    connections.spawn(connection::serve_connection(connection, Arc::clone(&self), shutdown.clone()));
                }
                Some(_) = connections.join_next() => {}
            }
            self.open_connections
                .store(connections.len(), Ordering::Relaxed);
        }
        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    /// Logs a rate-limited warning that a client sent HTTP. The operator should know, because the
    /// web page that caused the request may also try other ports.
    fn warn_about_http(&self, address: SocketAddr) {
        if let Some(suppressed) = self.http_log_limit.allow() {
            tracing::warn!(%address, suppressed, "closed a connection that sent HTTP to the Redis port");
        }
    }

    fn keyspace(&self, database: usize) -> Option<&str> {
        self.databases.get(database).map(String::as_str)
    }

    fn allocate_client_id(&self) -> u64 {
        self.next_client_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Reserves `count` distinct microsecond timestamps for replies to `TIME`, and returns the
    /// first. A transaction reserves one for each of its commands or scripts.
    fn reserve_times(&self, count: usize) -> u64 {
        let now_us = self.service.calls.cluster.clock.wall_us();
        self.times
            .reserve(now_us, u64::try_from(count).unwrap_or(1))
    }

    /// Returns the current Unix time in milliseconds according to the clock that the cluster's
    /// nodes agree on. Expiry times refer to this clock.
    fn now_ms(&self) -> u64 {
        self.service.calls.cluster.clock.times().wall_ms
    }
}
