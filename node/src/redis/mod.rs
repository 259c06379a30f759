//! The door for clients of Redis: their protocol, in front of the service that gRPC has.
//!
//! ```text
//! framing   bytes to commands            reply       replies to bytes
//! session   who speaks, to what          simple      commands that are one operation, asked for together
//! commands  what each does to its keys   transaction the others, and MULTI: read, carry out, write if nothing changed
//! scripts   Lua that clients send        turns       who changes the same keys waits for each other; crowds: or goes with them
//! messages  publishing, subscribing      outlet      what waits for a client to read it
//! ```
//!
//! What it is not: nothing is stored, judged or forwarded here. Rights, limits, metrics and the way to a leader are the service's, and a
//! number of `SELECT` is only another name for a keyspace.
//!
//! Invariants: replies come in the order of the commands, each as soon as it and those before it are there, and commands on the same keys
//! take effect in it; what is not offered is refused by its name.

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

/// See the module.
pub(crate) struct Redis {
    service: KvService,
    people: People,
    passwords: Arc<Passwords>,
    /// The keyspaces of `SELECT`, by number.
    databases: Vec<String>,
    cursors: Cursors,
    scripts: Scripts,
    times: UniqueTimes,
    turns: Turns,
    crowds: Arc<Crowds>,
    ids: AtomicU64,
    open: AtomicUsize,
    commands: AtomicUsize,
    /// Connections in a `WAIT`.
    blocked: AtomicUsize,
    /// Bytes that wait for all clients.
    unread: Arc<AtomicUsize>,
    /// Of each database.
    censuses: Vec<Arc<Census>>,
    started: Instant,
    /// How long a command is tried.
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

    /// Takes connections until `end` says so, and waits for the end of those that are open.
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

    /// Somebody should hear of it: the page that did this may try other doors.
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

    /// Reserves a distinct microsecond for each of `count` steps, and returns the first.
    fn reserve_times(&self, count: usize) -> u64 {
        let now_us = self.service.calls.shared.clock.wall_us();
        self.times
            .reserve(now_us, u64::try_from(count).unwrap_or(1))
    }

    /// By the clock that the nodes agree on, as expiries are.
    fn now_ms(&self) -> u64 {
        self.service.calls.shared.clock.times().wall_ms
    }
}
