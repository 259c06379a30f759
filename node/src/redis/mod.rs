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
//! introspection  INFO, CONFIG, COMMAND and TIME
//! ```
//!
//! Storage, authorization, limits, metrics and forwarding to a leader are all the responsibility of
//! the service. A database number in `SELECT` is only an alias for a keyspace.
//!
//! Invariants:
//! * Replies are sent in command order, each as soon as it and all earlier replies are ready.
//! * Commands on the same keys take effect in command order.
//! * An unsupported feature is rejected with an error that names it.

mod about;
mod alone;
mod arguments;
mod asking;
mod batch;
mod census;
mod chunks;
mod commands;
mod commit;
mod crowds;
mod cursors;
mod framing;
mod gathering;
mod greeting;
mod info;
mod inline;
mod messages;
mod outlet;
mod parts;
mod read_set;
mod refusals;
mod reply;
mod retries;
mod scanning;
mod scripts;
mod session;
mod simple;
mod steps;
mod talk;
mod telling;
mod time;
mod transaction;
mod turns;
mod view;
mod waiting;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::access::{Passwords, People};
use crate::connections::{Port, told};
use crate::links::log_limit::LogLimit;
use crate::service::KvService;
use crate::task::AbortOnDrop;
use census::Census;
use crowds::Crowds;
use cursors::Cursors;
use scripts::Scripts;
use time::UniqueTimes;
use turns::Turns;

/// The state that all Redis connections of this node share.
pub(crate) struct Redis {
    service: KvService,
    people: People,
    passwords: Arc<Passwords>,
    /// The keyspace names, indexed by the database number that `SELECT` takes.
    databases: Vec<String>,
    cursors: Cursors,
    scripts: Scripts,
    times: UniqueTimes,
    turns: Turns,
    crowds: Arc<Crowds>,
    ids: AtomicU64,
    open: AtomicUsize,
    commands: AtomicUsize,
    /// The number of connections that are blocked in `WAIT`.
    blocked: AtomicUsize,
    /// The total size of the reply queues of all clients.
    unread: Arc<AtomicUsize>,
    /// The cached key counts, indexed by database number.
    censuses: Vec<Arc<Census>>,
    started: Instant,
    /// The maximum time that a command may take, including retries.
    patience: Duration,
    browsers: LogLimit,
}

impl Redis {
    pub(crate) fn new(
        service: KvService,
        people: People,
        passwords: Arc<Passwords>,
        databases: Vec<String>,
        patience: Duration,
        entropy: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            service,
            people,
            passwords,
            censuses: databases.iter().map(|_| Arc::default()).collect(),
            databases,
            commands: AtomicUsize::new(0),
            blocked: AtomicUsize::new(0),
            unread: Arc::default(),
            started: Instant::now(),
            cursors: Cursors::new(entropy),
            scripts: Scripts::default(),
            times: UniqueTimes::default(),
            turns: Turns::new(),
            crowds: Arc::default(),
            ids: AtomicU64::new(1),
            open: AtomicUsize::new(0),
            patience,
            browsers: LogLimit::default(),
        })
    }

    /// Accepts connections until `shutdown` is signalled, then waits for the open connections to
    /// close.
    pub(crate) async fn serve(self: Arc<Self>, mut port: Port, end: watch::Receiver<bool>) {
        let _migration = AbortOnDrop(tokio::spawn(Arc::clone(&self).migrate_script_keys()));
        let mut open = JoinSet::new();
        let mut told_to_end = std::pin::pin!(told(end.clone()));
        loop {
            tokio::select! {
                () = &mut told_to_end => break,
                connection = port.next() => {
                    open.spawn(talk::talk(connection, Arc::clone(&self), end.clone()));
                }
                Some(_) = open.join_next() => {}
            }
            self.open.store(open.len(), Ordering::Relaxed);
        }
        drop(port);
        while open.join_next().await.is_some() {}
    }

    /// Logs a rate-limited warning that a client sent HTTP. The operator should know, because the
    /// web page that caused the request may also try other ports.
    fn met_a_browser(&self, address: SocketAddr) {
        if let Some(suppressed) = self.browsers.allow() {
            tracing::warn!(%address, suppressed, "closed a connection that sent HTTP to the Redis port");
        }
    }

    fn keyspace(&self, database: usize) -> Option<&str> {
        self.databases.get(database).map(String::as_str)
    }

    fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// Reserves a distinct microsecond timestamp for each of `count` steps, and returns the first.
    fn reserve_times(&self, count: usize) -> u64 {
        let now_us = self.service.calls.shared.clock.wall_us();
        self.times
            .reserve(now_us, u64::try_from(count).unwrap_or(1))
    }

    /// Returns the current time on the cluster clock, which is the clock that expiry times refer
    /// to.
    fn now_ms(&self) -> u64 {
        self.service.calls.shared.clock.times().wall_ms
    }
}
