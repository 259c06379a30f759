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
//! | `fast_path`, `batch` | commands that map to one operation, and are executed in batches |
//! | `multi_key` | splits commands with very many keys |
//! | `hello`, `standalone_commands` | commands that act on the connection or on an entire keyspace |
//! | `reply_queue` | the replies that the client has not read yet |

use std::collections::VecDeque;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures::future::OptionFuture;
use meridian_core::api::clearance::Clearance;
use meridian_core::catalog::users::Users;
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, split};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::Redis;
use super::framing::{Bounds, Broken, Command, Reader};
use super::reply::Reply;
use super::session::Session;
use crate::connections::{Connection, told};
use crate::limits::{
    REDIS_COMMANDS_MAX, REDIS_READ_AHEAD_BYTES_MAX, REDIS_REPLIES_BYTES_MAX, REQUEST_BYTES_MAX,
};

/// How long input is still drained after the last reply, so that a client that is still sending can
/// read its replies. Closing a socket with unread input resets the connection, which loses replies.
const PARTING: Duration = Duration::from_secs(1);

/// The minimum and maximum buffer space that is reserved for one read.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;

/// The limits for an authenticated client. Declared lengths are accepted up to the limits of Redis,
/// although the limits for stored arguments are lower.
const KNOWN: Bounds = Bounds {
    arguments: 1 << 20,
    announced_bytes: 512 << 20,
    argument_bytes: VALUE_SIZE_BYTES_MAX,
    command_bytes: REQUEST_BYTES_MAX,
};

/// The limits for a client that must log in and has not done so yet.
const UNKNOWN: Bounds = Bounds {
    arguments: 10,
    announced_bytes: 16 << 10,
    argument_bytes: 16 << 10,
    command_bytes: 32 << 10,
};

/// Serves a connection until the client disconnects or the node shuts down.
pub(super) async fn talk(connection: Connection, door: Arc<Redis>, end: watch::Receiver<bool>) {
    let session = Session::new(&door, connection.remote().clone());
    let (out, may_be_silent) = (Arc::clone(&session.out), connection.may_be_silent());
    let (mut from, mut to) = split(connection);
    let has_left = Notify::new();
    let hearing = Hearing {
        users: session.bearer.watch(),
        clearance: door.service.calls.shared.watch_clearance(),
        session,
        from: Some(&mut from),
        reader: Reader::default(),
        room: READ_BYTES_MIN,
        may_be_silent,
        end,
        has_left: &has_left,
    };
    let sending = async {
        out.send_to(&mut to).await;
        has_left.notify_one();
    };
    tokio::join!(biased; Box::pin(hearing.answer_all()), sending);
    if !out.is_given_up() {
        part(from.unsplit(to)).await;
    }
}

/// The half of a connection that reads and executes commands.
struct Hearing<'a> {
    session: Session,
    /// The read half of the socket, or `None` after the client has sent its last byte.
    from: Option<&'a mut ReadHalf<Connection>>,
    reader: Reader,
    /// The buffer space to reserve for the next read.
    room: usize,
    may_be_silent: Arc<AtomicBool>,
    users: watch::Receiver<Arc<Users>>,
    /// Reports whether this node is still a member of its cluster.
    clearance: watch::Receiver<Clearance>,
    end: watch::Receiver<bool>,
    /// Notified when the half that writes replies has finished.
    has_left: &'a Notify,
}

impl Hearing<'_> {
    async fn answer_all(mut self) {
        if self.session.remote.within_limit {
            while !self.session.out.is_given_up() && self.answer_some().await.is_continue() {}
        } else {
            self.session
                .say(&Reply::error("ERR max number of clients reached"));
        }
        self.session.out.close();
    }

    /// Executes the commands that have been received, or waits for more input if there are none.
    async fn answer_some(&mut self) -> ControlFlow<()> {
        let (mut commands, broken) = self.take();
        if commands.is_empty() && broken.is_none() {
            return if self.from.is_some() {
                self.wait(None).await
            } else {
                Break(())
            };
        }
        let http = commands.iter().position(Command::is_http);
        commands.truncate(http.unwrap_or(commands.len()));
        while !commands.is_empty() {
            self.wait_for_room().await?;
            self.session.answer(&mut commands).await?;
        }
        if http.is_some() {
            self.session.door.met_a_browser(self.session.remote.address);
            return Break(());
        }
        if let Some(Broken(why)) = broken {
            self.session
                .say(&Reply::error(format!("ERR Protocol error: {why}")));
            return Break(());
        }
        Continue(())
    }

    /// Parses the received commands, up to the limit for one batch. After a protocol error, the
    /// commands before the error are still returned for execution.
    fn take(&mut self) -> (VecDeque<Command>, Option<Broken>) {
        // An unauthenticated client's commands are parsed one at a time, because each may log in
        // and so change the limits.
        let (bounds, most) = if self.session.is_known() {
            self.may_be_silent.store(true, Ordering::Relaxed);
            (KNOWN, REDIS_COMMANDS_MAX)
        } else {
            (UNKNOWN, 1)
        };
        let mut commands = VecDeque::new();
        while commands.len() < most {
            match self.reader.next(&bounds) {
                Ok(Some(command)) => commands.push_back(command),
                Ok(None) => break,
                Err(broken) => return (commands, Some(broken)),
            }
        }
        (commands, None)
    }

    /// Waits until the reply queue has free capacity. For an unauthenticated client, the queue must
    /// be empty, and no input is read ahead in the meantime.
    async fn wait_for_room(&mut self) -> ControlFlow<()> {
        if !self.session.is_known() {
            self.session.out.down_to(0).await;
        }
        while self.session.out.bytes() > REDIS_REPLIES_BYTES_MAX {
            self.wait(Some(REDIS_REPLIES_BYTES_MAX)).await?;
        }
        Continue(())
    }

    /// Waits until input arrives, or until the reply queue holds at most `drain_to` bytes.
    async fn wait(&mut self, down_to: Option<usize>) -> ControlFlow<()> {
        let buffer = &mut self.reader.buffer;
        if buffer.is_empty() && buffer.try_reclaim(2 * READ_BYTES_MAX + 1) {
            // Release the memory that a long pipeline has allocated.
            *buffer = BytesMut::new();
        }
        let may_read = down_to.is_none() || buffer.len() < REDIS_READ_AHEAD_BYTES_MAX;
        let read = self.from.as_mut().filter(|_| may_read).map(|from| {
            buffer.reserve(self.room);
            from.read_buf(buffer)
        });
        tokio::select! {
            biased;
            () = self.has_left.notified() => return Break(()),
            () = told(self.end.clone()) => return Break(()),
            () = self.session.out.down_to(down_to.unwrap_or(0)), if down_to.is_some() => {}
            Ok(()) = self.users.changed(), if self.session.subscribed.is_some() => return self.session.judge_subscriptions(),
            Ok(()) = self.clearance.changed(), if self.session.subscribed.is_some() => return self.session.judge_subscriptions(),
            Some(read) = OptionFuture::from(read) => match read {
                Ok(0) | Err(_) => self.from = None,
                Ok(bytes) => self.room = (bytes * 2).clamp(READ_BYTES_MIN, READ_BYTES_MAX),
            },
        }
        Continue(())
    }
}

/// Closes the connection gracefully: shuts down the write half, then discards input for at most
/// `LINGER`.
async fn part(mut connection: Connection) {
    let mut rest = [0; 1024];
    let heard = async {
        let is_shut = connection.shutdown().await.is_ok();
        while is_shut && matches!(connection.read(&mut rest).await, Ok(1..)) {}
    };
    // A client that is still sending after the timeout is disconnected.
    let _elapsed = timeout(PARTING, heard).await;
}
