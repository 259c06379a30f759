//! The state of one connection, and the dispatch of its commands.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::limits::VALUE_SIZE_BYTES_MAX;
use meridian_node_server::access::{Principal, RemoteInfo};
use meridian_node_server::memory::BufferAccount;
use meridian_node_server::usage::RequestSource;

use super::blocked_pop::BlockedPop;
use super::command_usage::CommandSummary;
use super::key_chunks;
use super::pipeline::Pipeline;
use super::reply_queue::ReplyQueue;
use crate::RedisFrontend;
use crate::backend::KeyspaceClient;
use crate::backend::awaited_writes::{AwaitedWrite, ConnectionWrites};
use crate::commands::{
    self, BlockingPop, CommandArgs, CommandFn, CommandHandler, CommandSpec, KeySpec, LocalCommand,
    StandaloneCommand,
};
use crate::introspection::client_list::ListedClient;
use crate::introspection::server_commands;
use crate::limits::REDIS_REPLIES_BYTES_MAX;
use crate::protocol::errors;
use crate::protocol::reply::{Reply, RespVersion};
use crate::protocol::resp_parser::ParsedCommand;
use crate::pubsub::SessionSubscriptions;
use crate::transactions::steps::{QueuedTransaction, TxnStep};
use crate::transactions::watched_keys::WatchedKeys;

/// The maximum length of the name that a client sets with `SETNAME`.
const NAME_BYTES_MAX: usize = 256;

/// The state of one connection: its user, selected database, protocol version, subscriptions and
/// queued transaction.
pub(crate) struct RedisSession {
    pub(crate) frontend: Arc<RedisFrontend>,
    pub(crate) remote: RemoteInfo,
    pub(crate) id: u64,
    /// The user that has logged in, or else the identity that the connection itself provides, such
    /// as that of its client certificate.
    pub(crate) principal: Principal,
    pub(crate) protocol: RespVersion,
    pub(crate) name: Bytes,
    pub(crate) database: usize,
    pub(crate) queued: Option<QueuedTransaction>,
    pub(crate) watched: WatchedKeys,
    pub(crate) writes: ConnectionWrites,
    pub(crate) replies: Arc<ReplyQueue>,
    pub(super) reply_account: Arc<BufferAccount>,
    /// The client as the usage reports name it.
    pub(crate) source: Arc<RequestSource>,
    pub(crate) listing: Arc<ListedClient>,
    /// The connection's subscriptions, or `None` if it has none.
    pub(crate) subscriptions: Option<SessionSubscriptions>,
    /// The commands that have been taken from the input and need further rounds.
    pub(super) pipeline: Option<Pipeline>,
    /// The average size of the replies to the last round's reads, per key. The larger it is, the fewer reads the next round
    /// contains. The initial estimate assumes large values.
    pub(super) average_value_bytes: usize,
    /// Whether the client has sent `QUIT`.
    pub(super) has_quit: bool,
    /// A blocking pop that has been dispatched. The connection runs it, because it must notice a disconnect.
    pub(super) blocked: Option<BlockedPop>,
    /// The time for which blocking pops have been failing. It spans commands, so that a client whose pops
    /// have a short timeout also learns of an outage.
    pub(super) pop_failure_time: Duration,
}

impl RedisSession {
    pub(crate) fn new(frontend: &Arc<RedisFrontend>, remote: RemoteInfo) -> Self {
        let principal = remote
            .principals
            .connection_principal(&remote.caller, &frontend.users);
        let source = RequestSource::redis(&principal, remote.address, b"");
        let reply_account = frontend
            .service
            .client_buffers
            .open_account(remote.eviction.clone());
        let (id, replies) = (
            frontend.allocate_client_id(),
            Arc::new(ReplyQueue::new(&reply_account)),
        );

        Self {
            listing: frontend.clients.add(id, remote.address, &source, &replies),
            principal,
            source,
            reply_account,
            frontend: Arc::clone(frontend),
            id,
            remote,
            protocol: RespVersion::default(),
            name: Bytes::new(),
            database: 0,
            queued: None,
            watched: WatchedKeys::default(),
            writes: ConnectionWrites::default(),
            replies,
            subscriptions: None,
            pipeline: None,
            average_value_bytes: REDIS_REPLIES_BYTES_MAX / 2,
            has_quit: false,
            blocked: None,
            pop_failure_time: Duration::ZERO,
        }
    }

    /// Returns whether the client may run commands, because it has logged in or does not need to.
    pub(super) fn is_authenticated(&self) -> bool {
        !self.principal.permissions().is_denied()
    }

    pub(crate) const fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    pub(crate) fn backend(&self) -> KeyspaceClient<'_> {
        self.backend_of(self.database)
    }

    pub(super) fn backend_of(&self, database: usize) -> KeyspaceClient<'_> {
        let keyspace = self.frontend.keyspace(database).unwrap_or_default();
        KeyspaceClient::new(
            &self.frontend.service,
            &self.frontend.redis,
            keyspace,
            self.principal.permissions(),
            self.frontend.keyspace_timeout(keyspace),
        )
    }

    /// Records a transaction, or another command with several writes, for `WAIT`.
    pub(crate) fn record_writes(&mut self) {
        self.record_writes_in(self.selected());
    }

    pub(super) fn record_writes_in(&mut self, databases: Range<usize>) {
        self.writes.record(databases, &self.several_writes());
    }

    pub(super) fn several_writes(&self) -> AwaitedWrite {
        let stamp_ms = self.frontend.service.calls.cluster.clock.stamp_ms();
        AwaitedWrite::Several { stamp_ms }
    }

    /// Returns the range that has only the selected database.
    pub(super) const fn selected(&self) -> Range<usize> {
        self.database..self.database + 1
    }

    pub(crate) fn send_reply(&self, reply: &Reply) {
        self.replies.push(reply, self.protocol);
    }

    /// Executes the next round of the pipeline, or else the first of `commands` and any that can be pipelined
    /// with it. Returns `Break` if the client has sent `QUIT`.
    pub(super) async fn execute_next(
        &mut self,
        commands: &mut VecDeque<ParsedCommand>,
    ) -> ControlFlow<()> {
        let started = Instant::now();
        if let Some(mut phases) = self.source.command() {
            phases.clear();
        }
        if let Some(pipeline) = self.pipeline.take() {
            self.run_round(pipeline, started).await;
            return ControlFlow::Continue(());
        }

        let name = commands
            .front()
            .and_then(|command| command.args.first().cloned())
            .unwrap_or_default();
        self.listing.begin_command(&name, started);

        let limit = match self.await_rate_limit(&name).await {
            Ok(limit) => limit,
            Err(error) => {
                commands.pop_front();
                if let Some(queued) = &mut self.queued {
                    queued.is_aborted = true;
                }
                self.send_reply(&error);
                return ControlFlow::Continue(());
            }
        };
        let commands_max = limit
            .as_ref()
            .map_or(usize::MAX, |limit| 1 + limit.available());
        let pipeline = self.plan_pipeline(commands, commands_max).await;
        let count = pipeline.as_ref().map_or(1, Pipeline::len);
        if let Some(limit) = limit {
            limit.overdraw(count - 1);
        }

        self.frontend
            .commands_processed
            .fetch_add(count, Ordering::Relaxed);
        if let Some(pipeline) = pipeline {
            self.run_round(pipeline, started).await;
        } else if let Some(command) = commands.pop_front() {
            self.execute_command(command, started).await;
            self.update_listing();
        }
        if self.has_quit {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Executes a command that cannot be pipelined.
    async fn execute_command(&mut self, command: ParsedCommand, started: Instant) {
        let name = command.args.first().cloned().unwrap_or_default();
        let (bytes, mut keys) = (command.size_bytes(), None);
        let result = match self.validate_command(&command) {
            Ok(spec) => {
                keys = self.reported_keys(&command.args);
                self.dispatch(spec, command.args).await
            }
            Err(error) => Err(error),
        };

        if let Some(queued) = &mut self.queued {
            queued.is_aborted |= result.is_err();
            queued.size_bytes += bytes;
        }

        let reply = result.unwrap_or_else(Some);
        let reply_bytes = reply
            .as_ref()
            .map_or(0, |reply| self.send_command_reply(&name, reply));
        if let Some(keys) = &keys {
            let command = CommandSummary {
                name: &name,
                keys,
                bytes,
                started,
            };
            self.record_command(&command, &reply.unwrap_or(Reply::OK), reply_bytes);
        }
    }

    /// Looks up a command, and checks that it is well-formed and allowed in the session's current
    /// state.
    fn validate_command(&self, command: &ParsedCommand) -> Result<&'static CommandSpec, Reply> {
        let args = &command.args;
        let name = args.first().cloned().unwrap_or_default();
        let pre_auth = [
            StandaloneCommand::Auth,
            StandaloneCommand::Hello,
            StandaloneCommand::Quit,
            StandaloneCommand::Reset,
        ];
        let spec = commands::lookup(&name);
        let is_pre_auth = spec.is_some_and(|spec| matches!(spec.handler, CommandHandler::Standalone(standalone) if pre_auth.contains(&standalone)));
        if !is_pre_auth && !self.is_authenticated() {
            return Err(errors::not_logged_in());
        }
        let spec = spec.ok_or_else(|| errors::unknown_command(args))?;
        if !spec.accepts_arg_count(args.len()) {
            return Err(errors::arity(spec.name));
        }
        if command.skipped_bytes > 0 {
            return Err(errors::too_long(
                command.skipped_bytes,
                VALUE_SIZE_BYTES_MAX,
            ));
        }
        self.check_subscriber_mode(spec).map(|()| spec)
    }

    /// Executes a command, or queues it if the client is inside `MULTI`. Returns its reply, or
    /// `None` if the command has already sent its own replies.
    async fn dispatch(
        &mut self,
        spec: &CommandSpec,
        args: Vec<Bytes>,
    ) -> Result<Option<Reply>, Reply> {
        let not_in_multi = || errors::unsupported("Command not allowed inside a transaction");
        let step = match spec.handler {
            CommandHandler::Data(keys, run) => {
                if self.queued.is_none()
                    && let Some(chunks) = key_chunks::split_into_chunks(spec.name, &args)
                {
                    return self
                        .run_in_chunks(spec.name, chunks, keys, run)
                        .await
                        .map(Some);
                }
                if self.queued.is_none() {
                    return self.run_data_command(spec.name, args, keys, run).await;
                }
                TxnStep::Data { args, keys, run }
            }
            CommandHandler::Local(command) => {
                TxnStep::Precomputed(self.run_local(command, &args).await?)
            }
            CommandHandler::Script(scripts) => self.script_step(scripts, &args).await?,
            CommandHandler::Multi(gathers) => {
                return self.run_multi_command(gathers, &args).await.map(Some);
            }
            CommandHandler::Subscribe(..) if self.queued.is_some() => return Err(not_in_multi()),
            CommandHandler::Subscribe(listens, topic) => {
                return self
                    .change_subscriptions(listens, topic, &args)
                    .map(|()| None);
            }
            CommandHandler::Standalone(standalone)
                if self.queued.is_some() && !standalone.resets_session() =>
            {
                return Err(not_in_multi());
            }
            CommandHandler::Standalone(standalone) => {
                let reply = self.run_standalone(standalone, &args).await;
                self.update_listener_login();
                return reply.map(Some);
            }
        };
        self.queue_or_run(step).await.map(Some)
    }

    /// Executes a data command outside `MULTI`. Returns `None` for a blocking pop, which is left in `blocked`.
    async fn run_data_command(
        &mut self,
        name: &'static str,
        args: Vec<Bytes>,
        keys: KeySpec,
        run: CommandFn,
    ) -> Result<Option<Reply>, Reply> {
        if let Some(command) = BlockingPop::parse(name, CommandArgs(&args))? {
            self.blocked = Some(BlockedPop::new(
                name,
                command,
                TxnStep::Data { args, keys, run },
            ));
            return Ok(None);
        }

        self.queue_or_run(TxnStep::Data { args, keys, run })
            .await
            .map(Some)
    }

    async fn queue_or_run(&mut self, step: TxnStep) -> Result<Reply, Reply> {
        if let Some(queued) = &mut self.queued {
            return queued.enqueue(step);
        }
        if let TxnStep::Precomputed(precomputed) = step {
            return Ok(precomputed);
        }
        let result = self.transact(vec![step], &WatchedKeys::default()).await?;
        let reply = result.and_then(|mut replies| replies.pop());
        Ok(reply.unwrap_or(Reply::NullArray))
    }

    async fn run_in_chunks(
        &mut self,
        name: &str,
        chunks: Vec<Vec<Bytes>>,
        keys: KeySpec,
        run: CommandFn,
    ) -> Result<Reply, Reply> {
        let mut replies = Vec::with_capacity(chunks.len());
        for args in chunks {
            let step = TxnStep::Data { args, keys, run };
            let result = self.transact(vec![step], &WatchedKeys::default()).await;
            let result =
                result.map_err(|error| key_chunks::chunk_error(name, replies.len(), error))?;
            replies.extend(result.into_iter().flatten());
            let bytes = replies.iter().map(Reply::payload_bytes).sum();
            crate::backend::check_memory(&self.frontend.service, bytes)?;
        }
        Ok(key_chunks::merge_replies(replies))
    }

    /// Executes a command that does not access keys. Returns `Err` if the arguments are invalid for
    /// the command, which also aborts an open `MULTI`.
    async fn run_local(&mut self, command: LocalCommand, args: &[Bytes]) -> Result<Reply, Reply> {
        Ok(match (command, args) {
            (LocalCommand::Ping, [_] | [_, _]) if self.is_in_subscriber_mode() => {
                Reply::List(vec![
                    Reply::text("pong"),
                    Reply::Bulk(args.get(1).cloned().unwrap_or_default()),
                ])
            }
            (LocalCommand::Ping, [_]) => Reply::Status("PONG"),
            (LocalCommand::Ping | LocalCommand::Echo, [_, text]) => Reply::Bulk(text.clone()),
            (LocalCommand::Ping | LocalCommand::Echo, _) => errors::arity("ping"),
            (LocalCommand::Time, _) => server_commands::time(self.frontend.reserve_times(1)),
            (LocalCommand::Command, _) => server_commands::command(args)?,
            (LocalCommand::Config, _) => {
                server_commands::config(args, self.frontend.databases.len())?
            }
            (LocalCommand::Info, _) => self.info(args).await,
            (LocalCommand::Pubsub, _) => self.pubsub(args).await?,
            (LocalCommand::Client, _) => self.client(args)?,
            (LocalCommand::Slowlog, _) => self.slowlog(args)?,
        })
    }

    /// Sets the client's name. The name must not contain whitespace, because `CLIENT INFO` returns
    /// it in a space-separated list.
    pub(crate) fn set_name(&mut self, name: &Bytes) -> Result<(), Reply> {
        let is_valid = name.iter().all(u8::is_ascii_graphic) && name.len() <= NAME_BYTES_MAX;
        if !is_valid {
            let message = "ERR Client names cannot contain spaces, newlines or special characters.";
            return Err(Reply::error(message));
        }
        // Copy the name, so that it does not keep the large read buffer alive.
        self.name = Bytes::copy_from_slice(name);
        Ok(())
    }
}

impl Drop for RedisSession {
    fn drop(&mut self) {
        self.frontend.clients.remove(self.id);
    }
}
