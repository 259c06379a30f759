//! Commands that cannot be part of a transaction, because they act on the connection or on an
//! entire keyspace, or have a consistency level of their own.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::session::RedisSession;
use crate::backend::KeyspaceClient;
use crate::backend::scan::KeyListing;
use crate::backend::wait::{self, LastWrite};
use crate::commands::{CommandArgs, SiblingCommand, StandaloneCommand, siblings_reply};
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
                return self.backend().flush().await;
            }
            StandaloneCommand::Flushall => {
                check_flush_options(args)?;
                self.record_writes();
                self.flush_all().await?;
            }
            StandaloneCommand::Wait => {
                let min_zones = usize::try_from(arguments::parse_integer(arg(1))?).unwrap_or(0);
                let timeout = wait::parse_timeout(arguments::parse_integer(arg(2))?)?;
                let mut last_write = self.last_write.take();
                self.frontend
                    .blocked_clients
                    .fetch_add(1, Ordering::Relaxed);
                let zones = self
                    .backend()
                    .wait(last_write.as_mut(), min_zones, timeout)
                    .await;
                self.last_write = last_write;
                self.frontend
                    .blocked_clients
                    .fetch_sub(1, Ordering::Relaxed);
                return zones;
            }
        }
        Ok(Reply::OK)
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

        // A write that missed its level is stored, so `WAIT` must not refer to an earlier one.
        if result
            .as_ref()
            .is_err_and(|error| error.effect() != kv::Effect::None)
        {
            self.record_writes();
        }
        LastWrite::record(&mut self.last_write, LastWrite::from_result(&op, &result));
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
            self.last_write = None;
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
        self.last_write = None;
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
