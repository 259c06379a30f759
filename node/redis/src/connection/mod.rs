//! Serves one client connection: reads commands, executes them and writes their replies, until the
//! connection closes.
//!
//! Invariant: every command that took effect gets its reply before the connection is closed, even
//! if the node is shutting down. Without this, the client would resend the command.
//!
//! A web page can make a browser send arbitrary text to this port. A connection is therefore closed
//! at the first sign of HTTP, whether or not the client has logged in.
//!
//! | module | responsibility |
//! |---|---|
//! | `session` | the state of the connection, and command dispatch |
//! | `pipeline` | executes data commands in rounds |
//! | `fast_path` | commands that map to one operation |
//! | `key_chunks` | splits commands with very many keys |
//! | `blocked_pop`, `pop_waiting`, `range_removal` | commands that wait for an element; removals that need several writes |
//! | `handshake_commands`, `standalone_commands` | commands that act on the connection or on an entire keyspace |
//! | `command_replies` | notices the replies that reject what Redis would run |
//! | `command_usage` | the rate limit, the samples and the slow log |
//! | `reply_queue` | the replies that the client has not read yet |

pub(super) mod blocked_pop;
mod command_replies;
mod command_usage;
mod fast_path;
mod handshake_commands;
mod key_chunks;
mod pipeline;
mod pop_waiting;
mod range_removal;
pub(super) mod reply_queue;
pub(super) mod session;
mod standalone_commands;

use std::collections::VecDeque;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures::future::OptionFuture;
use meridian_core::api::store_validity::StoreValidity;
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;
use meridian_node_server::cluster::access_rules::{AccessRules, ClusterPolicy};
use meridian_node_server::connections::{Connection, wait_for_shutdown};
use meridian_node_server::limits::REQUEST_BYTES_MAX;
use meridian_node_server::memory::BufferAccount;
use meridian_node_server::usage::RequestSource;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, split};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::RedisFrontend;
use super::protocol::reply::Reply;
use super::protocol::resp_parser::{ParseLimits, ParsedCommand, ProtocolError, RespParser};
use crate::limits::{REDIS_COMMANDS_MAX, REDIS_READ_AHEAD_BYTES_MAX, REDIS_REPLIES_BYTES_MAX};
use session::RedisSession;

/// How long input is still drained after the last reply, so that a client that is still sending can
/// read its replies. Closing a socket with unread input resets the connection, which loses replies.
const LINGER: Duration = Duration::from_secs(1);

/// The minimum and maximum buffer space that is reserved for one read.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;

/// The command size limits for an authenticated client. A command that is within the limits of
/// Redis but too large for Meridian is rejected without closing the connection.
const AUTHENTICATED_LIMITS: ParseLimits = ParseLimits {
    arguments: 1 << 20,
    declared_bytes: 512 << 20,
    argument_bytes: VALUE_SIZE_BYTES_MAX,
    command_bytes: REQUEST_BYTES_MAX,
};

/// The command size limits for a client that must log in and has not done so yet.
const UNAUTHENTICATED_LIMITS: ParseLimits = ParseLimits {
    arguments: 10,
    declared_bytes: 16 << 10,
    argument_bytes: 16 << 10,
    command_bytes: 32 << 10,
};

/// Serves a connection until the client disconnects or the node shuts down.
pub(super) async fn serve_connection(
    connection: Connection,
    frontend: Arc<RedisFrontend>,
    shutdown: watch::Receiver<bool>,
) {
    let session = RedisSession::new(&frontend, connection.remote().clone());
    let (replies, may_be_idle) = (Arc::clone(&session.replies), connection.idle_allowed_flag());
    let (mut input, mut output) = split(connection);
    let writer_done = Notify::new();
    let command_loop = CommandLoop {
        rules: session.principal.watch_rules(),
        store_validity: frontend.service.calls.status.store.watch_validity(),
        input_account: frontend
            .service
            .client_buffers
            .open_account(session.remote.eviction.clone()),
        session,
        input: Some(&mut input),
        parser: RespParser::default(),
        read_size: READ_BYTES_MIN,
        may_be_idle,
        shutdown,
        writer_done: &writer_done,
    };
    let writer = async {
        replies.send_to(&mut output).await;
        writer_done.notify_one();
    };
    tokio::join!(biased; Box::pin(command_loop.run()), writer);
    if !replies.is_aborted() {
        close_gracefully(input.unsplit(output)).await;
    }
}

/// The half of a connection that reads and executes commands.
struct CommandLoop<'a> {
    session: RedisSession,
    /// The read half of the socket, or `None` after the client has sent its last byte.
    input: Option<&'a mut ReadHalf<Connection>>,
    parser: RespParser,
    /// The account for large input that is held while the connection waits.
    input_account: Arc<BufferAccount>,
    /// The buffer space to reserve for the next read.
    read_size: usize,
    may_be_idle: Arc<AtomicBool>,
    rules: watch::Receiver<AccessRules>,
    /// Reports whether this node is still a member of its cluster.
    store_validity: watch::Receiver<StoreValidity>,
    shutdown: watch::Receiver<bool>,
    /// Notified when the half of the connection that writes replies has finished.
    writer_done: &'a Notify,
}

impl CommandLoop<'_> {
    async fn run(mut self) {
        if self.session.remote.within_limit {
            self.wait_for_access_rules().await;
            while !self.session.replies.is_aborted() && self.process_input().await.is_continue() {}
            Box::pin(self.session.abandon_pipeline()).await;
        } else {
            self.session
                .send_reply(&Reply::error("ERR max number of clients reached"));
        }
        self.session.replies.close();
    }

    /// Gives a node that is about to join the time of one command to do so. A command keeps the
    /// permissions with which it started, so its own retries would not succeed.
    async fn wait_for_access_rules(&mut self) {
        let known = self
            .rules
            .wait_for(|rules| rules.policy != ClusterPolicy::Unknown);
        // After the timeout, each command fails with `NOT_ADMITTED`.
        drop(timeout(self.session.frontend.command_timeout(), known).await);
    }

    /// Executes the commands that have been received, or waits for more input if there are none.
    async fn process_input(&mut self) -> ControlFlow<()> {
        let (mut commands, error) = self.parse_commands();
        if commands.is_empty() && error.is_none() {
            return if self.input.is_some() {
                self.wait_for_io(None).await
            } else {
                Break(())
            };
        }
        let http = commands.iter().position(ParsedCommand::is_http);
        commands.truncate(http.unwrap_or(commands.len()));
        while !commands.is_empty() || self.session.pipeline.is_some() {
            self.wait_for_capacity().await?;
            let source = Arc::clone(&self.session.source);
            RequestSource::scope(Some(source), self.session.execute_next(&mut commands)).await?;
            if let Some(blocked) = self.session.blocked.take() {
                let name = blocked.name;
                let reply = Box::pin(self.pop_or_wait(blocked)).await?;
                self.session.send_command_reply(name.as_bytes(), &reply);
                self.session.update_listing();
            }
        }
        if http.is_some() {
            self.session
                .frontend
                .warn_about_http(self.session.remote.address);
            return Break(());
        }
        if let Some(ProtocolError(message)) = error {
            self.session
                .send_reply(&Reply::error(format!("ERR Protocol error: {message}")));
            return Break(());
        }
        Continue(())
    }

    /// Returns the reply to a blocking pop. Returns `Break` if the client disconnects or the node shuts down
    /// during the wait, so that no element is popped for a client that cannot receive it.
    async fn pop_or_wait(
        &mut self,
        mut blocked: blocked_pop::BlockedPop,
    ) -> ControlFlow<(), Reply> {
        loop {
            if let Ok(Some(reply)) | Err(reply) = self.session.try_pop(&mut blocked).await {
                return Continue(reply);
            }
            let Some(input) = &mut self.input else {
                return Break(());
            };
            let buffer = &mut self.parser.buffer;
            let eviction = self.session.remote.eviction.clone();
            let account = &self.input_account;
            let disconnect = async {
                let mut charge = account.charge(buffer.len());
                while buffer.len() < READ_BYTES_MAX
                    || buffer.len() < REDIS_READ_AHEAD_BYTES_MAX && !charge.buffers().is_full()
                {
                    buffer.reserve(READ_BYTES_MIN);
                    if !matches!(input.read_buf(buffer).await, Ok(1..)) {
                        return;
                    }
                    charge = account.charge(buffer.len());
                }
                eviction.cancelled().await;
            };
            let timeout = OptionFuture::from(blocked.deadline.map(tokio::time::sleep_until));
            tokio::select! {
                biased;
                () = self.writer_done.notified() => return Break(()),
                () = wait_for_shutdown(self.shutdown.clone()) => return Break(()),
                () = disconnect => return Break(()),
                Some(()) = timeout => return Continue(Reply::NullArray),
                () = self.session.wait_for_element(&mut blocked) => {}
            }
        }
    }

    /// Parses the received commands, up to the limit for one pipeline. After a protocol error, the
    /// commands before the error are still returned for execution.
    fn parse_commands(&mut self) -> (VecDeque<ParsedCommand>, Option<ProtocolError>) {
        // An unauthenticated client's commands are parsed one at a time, because each may log in
        // and so change the limits.
        let (limits, commands_max) = if self.session.is_authenticated() {
            self.may_be_idle.store(true, Ordering::Relaxed);
            (AUTHENTICATED_LIMITS, REDIS_COMMANDS_MAX)
        } else {
            (UNAUTHENTICATED_LIMITS, 1)
        };
        let mut commands = VecDeque::new();
        while commands.len() < commands_max {
            match self.parser.next_command(&limits) {
                Ok(Some(command)) => commands.push_back(command),
                Ok(None) => break,
                Err(error) => return (commands, Some(error)),
            }
        }
        (commands, None)
    }

    /// Waits until the reply queue has free capacity. For an unauthenticated client, the queue must
    /// be empty, and no input is read ahead in the meantime.
    async fn wait_for_capacity(&mut self) -> ControlFlow<()> {
        if !self.session.is_authenticated() {
            self.session.replies.wait_until_at_most(0).await;
        }
        while self.session.replies.size_bytes() > REDIS_REPLIES_BYTES_MAX {
            self.wait_for_io(Some(REDIS_REPLIES_BYTES_MAX)).await?;
        }
        Continue(())
    }

    /// Waits until input arrives, or until the reply queue holds at most `drain_to` bytes.
    async fn wait_for_io(&mut self, drain_to: Option<usize>) -> ControlFlow<()> {
        let queued = self
            .session
            .queued
            .as_ref()
            .map_or(0, |queued| queued.size_bytes);
        let held = self.parser.pending_bytes() + queued + self.session.watched.size_bytes();
        // A client that is taking its replies has not stalled, however long its input waits.
        let account = if drain_to.is_some() {
            &self.session.reply_account
        } else {
            &self.input_account
        };
        let charge = (held > READ_BYTES_MAX).then(|| account.charge(held));
        let buffers = &self.session.frontend.service.client_buffers;
        let is_paused = charge.is_some() && buffers.is_full();

        let buffer = &mut self.parser.buffer;
        if buffer.is_empty() && buffer.try_reclaim(2 * READ_BYTES_MAX + 1) {
            // Release the memory that a long pipeline has allocated.
            *buffer = BytesMut::new();
        }
        let may_read = drain_to.is_none() || buffer.len() < REDIS_READ_AHEAD_BYTES_MAX;
        let read = self
            .input
            .as_mut()
            .filter(|_| may_read && !is_paused)
            .map(|input| {
                buffer.reserve(self.read_size);
                input.read_buf(buffer)
            });
        tokio::select! {
            biased;
            () = self.writer_done.notified() => return Break(()),
            () = wait_for_shutdown(self.shutdown.clone()) => return Break(()),
            () = self.session.replies.wait_until_at_most(drain_to.unwrap_or(0)), if drain_to.is_some() => {}
            () = self.session.remote.eviction.cancelled(), if is_paused => return Break(()),
            () = buffers.wait_until_not_full(), if is_paused => {}
            Ok(()) = self.rules.changed(), if self.session.subscriptions.is_some() => return self.session.recheck_subscriptions(),
            Ok(()) = self.store_validity.changed(), if self.session.subscriptions.is_some() => return self.session.recheck_subscriptions(),
            Some(read) = OptionFuture::from(read) => match read {
                Ok(0) | Err(_) => self.input = None,
                Ok(bytes) => self.read_size = (bytes * 2).clamp(READ_BYTES_MIN, READ_BYTES_MAX),
            },
        }
        Continue(())
    }
}

/// Closes the connection gracefully: shuts down the write half, then discards input for at most
/// `LINGER`.
async fn close_gracefully(mut connection: Connection) {
    let mut discarded = [0; 1024];
    let drain = async {
        let is_shut = connection.shutdown().await.is_ok();
        while is_shut && matches!(connection.read(&mut discarded).await, Ok(1..)) {}
    };
    // A client that is still sending after the timeout is disconnected.
    let _elapsed = timeout(LINGER, drain).await;
}
