//! Commands that cannot be part of a transaction, because they act on the connection or on an
//! entire keyspace, or have a consistency level of their own.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::session::RedisSession;
use crate::backend::KeyspaceClient;
use crate::backend::awaited_writes::AwaitedWrite;
use crate::backend::scan::KeyListing;
use crate::backend::wait;
use crate::commands::{
    CommandArgs, SiblingCommand, StandaloneCommand, index_query, siblings_reply,
};
use crate::limits::REDIS_KEYS_BYTES_MAX;
use crate::protocol::reply::{Reply, RespVersion};
use crate::protocol::{arguments, errors};

impl RedisSession {
    pub(super) async fn run_standalone(
        &mut self,
        command: StandaloneCommand,
        args: &[Bytes],
    ) -> Result<Reply, Reply> {
        let empty = Bytes::new();
        let arg = |index: usize| args.get(index).unwrap_or(&empty);
        match command {
            StandaloneCommand::Quit => self.has_quit = true,
            StandaloneCommand::Reset => return Ok(self.reset()),
            StandaloneCommand::Select => self.select(arg(1))?,
            StandaloneCommand::Auth => self.log_in(args).await?,
            StandaloneCommand::Hello => return self.hello(args).await,
            StandaloneCommand::Siblings(command) => {
                return Box::pin(self.run_sibling_command(command, args)).await;
            }
            StandaloneCommand::Scan => {
                let page = self.backend().scan(args, &self.frontend.cursors, 1).await;
                return page.map(KeyListing::into_scan_reply);
            }
            StandaloneCommand::Query => {
                let query = index_query::parse(CommandArgs(args))?;
                let page = Box::pin(self.backend().query_page(&query)).await?;
                return Ok(index_query::reply(page, query.keys_only));
            }
            StandaloneCommand::Keys => {
                let keys = self.backend().keys(arg(1), REDIS_KEYS_BYTES_MAX).await;
                return keys.map(KeyListing::into_keys_reply);
            }
            StandaloneCommand::Dbsize => {
                return self.backend().count_keys().await.map(Reply::count);
            }
            StandaloneCommand::Flushdb => {
                check_flush_options(args)?;
                self.record_writes();
                let result = self.backend().flush().await;
                return result.inspect_err(|error| self.writes.record_failure(error));
            }
            StandaloneCommand::Flushall => {
                check_flush_options(args)?;
                self.record_writes_in(0..self.frontend.databases.len());
                let result = self.flush_all().await;
                result.inspect_err(|error| self.writes.record_failure(error))?;
            }
            StandaloneCommand::Wait => {
                let min_zones = usize::try_from(arguments::parse_integer(arg(1))?).unwrap_or(0);
                let timeout = wait::parse_timeout(arguments::parse_integer(arg(2))?)?;
                self.frontend
                    .blocked_clients
                    .fetch_add(1, Ordering::Relaxed);
                let zones = self.wait(min_zones, timeout).await;
                self.frontend
                    .blocked_clients
                    .fetch_sub(1, Ordering::Relaxed);
                return zones.map(Reply::count);
            }
        }
        Ok(Reply::OK)
    }

    /// Returns the number of other zones that have all writes of this connection.
    async fn wait(&mut self, min_zones: usize, timeout: Duration) -> Result<usize, Reply> {
        let (deadline, mut fewest) = (Instant::now() + timeout, None);
        for (database, writes) in self.writes.awaited(self.selected().start) {
            let backend = self.backend_of(database);
            if backend.service.zone_count(backend.keyspace) == 0 {
                continue;
            }

            let time_left = deadline.saturating_duration_since(Instant::now());
            let zones = backend.wait(&writes, min_zones, time_left).await?;
            self.writes.confirm(database, zones);
            fewest = Some(zones.min(fewest.unwrap_or(zones)));
        }
        Ok(fewest.unwrap_or(0))
    }

    async fn run_sibling_command(
        &mut self,
        command: SiblingCommand,
        args: &[Bytes],
    ) -> Result<Reply, Reply> {
        let backend = self.backend();
        let op = command.parse(
            CommandArgs(args),
            self.frontend.now_ms(),
            backend.mirror_read_level(),
        )?;
        let result = backend.execute_one(op.clone()).await;

        if let Some(write) = AwaitedWrite::from_result(&op, &result) {
            self.writes.record(self.selected(), &write);
        }
        Ok(siblings_reply(result))
    }

    fn select(&mut self, database: &Bytes) -> Result<(), Reply> {
        let database = match usize::try_from(arguments::parse_integer(database)?) {
            Ok(database) if self.frontend.keyspace(database).is_some() => database,
            // Redis has 16 databases by default.
            Ok(..16) => {
                let message = "ERR DB index is out of range (DATABASE_NOT_CONFIGURED)";
                return Err(Reply::error(message));
            }
            Ok(_) | Err(_) => return Err(Reply::error("ERR DB index is out of range")),
        };

        if database != self.database {
            if !self.watched.is_empty() {
                let message =
                    "cannot select another database while keys are watched; send UNWATCH first";
                return Err(errors::unsupported(message));
            }
            self.database = database;
        }
        Ok(())
    }

    /// Deletes this zone's keys in all databases. Fails without deleting anything if one of the
    /// databases accepts writes only in another zone.
    async fn flush_all(&self) -> Result<(), Reply> {
        let service = &self.frontend.service;
        let databases = self.frontend.databases.iter();
        let databases: Vec<&String> = databases
            .filter(|name| service.zone_count(name) > 0)
            .collect();
        if let Some(name) = databases.iter().find(|name| service.is_mirrored(name)) {
            let message = format!(
                "READONLY keyspace {name} accepts writes only in its home zone; nothing was done"
            );
            return Err(Reply::error(message));
        }
        for (flushed, name) in databases.into_iter().enumerate() {
            let backend = KeyspaceClient::new(
                service,
                &self.frontend.redis,
                name,
                self.principal.permissions(),
                self.frontend.command_timeout(),
            );
            match backend.flush().await {
                Err(error) if flushed > 0 => return Err(errors::partly_deleted(error)),
                result => result?,
            };
        }
        Ok(())
    }

    /// Handles `RESET`: returns the session to the state of a new connection.
    fn reset(&mut self) -> Reply {
        self.queued = None;
        self.subscriptions = None;
        self.watched.clear();
        (self.database, self.protocol, self.name) = (0, RespVersion::default(), Bytes::new());
        let (principals, caller) = (&self.remote.principals, &self.remote.caller);
        self.principal = principals.connection_principal(caller, &self.frontend.users);
        Reply::Status("RESET")
    }
}

fn check_flush_options(args: &[Bytes]) -> Result<(), Reply> {
    match args.get(1..).unwrap_or_default() {
        [] => Ok(()),
        [mode] if arguments::is_keyword(mode, "SYNC") || arguments::is_keyword(mode, "ASYNC") => {
            Ok(())
        }
        _ => Err(errors::syntax()),
    }
}
