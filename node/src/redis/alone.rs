//! Commands that cannot be part of a transaction, because they act on the connection or on an
//! entire keyspace.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::asking::Asker;
use super::commands::Alone;
use super::reply::{Protocol, Reply};
use super::scanning::Listing;
use super::session::Session;
use super::waiting::{self, Written};
use super::{arguments, refusals};
use crate::limits::REDIS_KEYS_BYTES_MAX;

impl Session {
    pub(super) async fn alone(&mut self, alone: Alone, words: &[Bytes]) -> Result<Reply, Reply> {
        let none = Bytes::new();
        let word = |at: usize| words.get(at).unwrap_or(&none);
        match alone {
            Alone::Quit => self.ends = true,
            Alone::Reset => return Ok(self.reset()),
            Alone::Select => self.select(word(1))?,
            Alone::Auth => self.log_in(words).await?,
            Alone::Hello => return self.hello(words).await,
            Alone::Scan => {
                let page = self.asker().scan(words, &self.door.cursors, 1).await;
                return page.map(Listing::into_scan_reply);
            }
            Alone::Keys => {
                let keys = self.asker().keys(word(1), REDIS_KEYS_BYTES_MAX).await;
                return keys.map(Listing::into_keys_reply);
            }
            Alone::Dbsize => return self.asker().count_keys().await.map(Reply::count),
            Alone::Flushdb => {
                check_flush(words)?;
                self.written = Some(Written::Several);
                return self.asker().flush().await;
            }
            Alone::Flushall => {
                check_flush(words)?;
                self.written = Some(Written::Several);
                self.flush_all().await?;
            }
            Alone::Wait => {
                let wanted = usize::try_from(arguments::number(word(1))?).unwrap_or(0);
                let timeout = waiting::timeout(arguments::number(word(2))?)?;
                let written = self.written.as_ref();
                self.door.blocked.fetch_add(1, Ordering::Relaxed);
                let zones = self.asker().wait(written, wanted, timeout).await;
                self.door.blocked.fetch_sub(1, Ordering::Relaxed);
                return zones;
            }
        }
        Ok(Reply::OK)
    }

    fn select(&mut self, database: &Bytes) -> Result<(), Reply> {
        let database = usize::try_from(arguments::number(database)?).ok();
        let database = database.filter(|database| self.door.keyspace(*database).is_some());
        let database = database.ok_or_else(|| Reply::error("ERR DB index is out of range"))?;
        if database != self.database {
            if !self.watched.is_empty() {
                let message =
                    "ERR cannot select another database while keys are watched; send UNWATCH first";
                return Err(Reply::error(message));
            }
            self.database = database;
            self.written = None;
        }
        Ok(())
    }

    /// Deletes this zone's keys in all databases. Fails without deleting anything if one of the
    /// databases accepts writes only in another zone.
    async fn flush_all(&self) -> Result<(), Reply> {
        let service = &self.door.service;
        let databases = self.door.databases.iter();
        let databases: Vec<&String> = databases
            .filter(|name| service.zones_of(name) > 0)
            .collect();
        if let Some(name) = databases.iter().find(|name| service.mirrors(name)) {
            let message = format!(
                "READONLY keyspace {name} accepts writes only in its home zone; nothing was done"
            );
            return Err(Reply::error(message));
        }
        for (flushed, name) in databases.into_iter().enumerate() {
            let asker = Asker::new(service, name, self.bearer.rights(), self.door.patience);
            match asker.flush().await {
                Err(refusal) if flushed > 0 => return Err(refusals::partly_deleted(refusal)),
                result => result?,
            };
        }
        Ok(())
    }

    /// Handles `RESET`: returns the session to the state of a new connection.
    fn reset(&mut self) -> Reply {
        self.gathered = None;
        self.subscribed = None;
        self.watched.clear();
        self.written = None;
        (self.database, self.protocol, self.name) = (0, Protocol::default(), Bytes::new());
        let (bearers, caller) = (&self.remote.bearers, &self.remote.caller);
        self.bearer = bearers.own(caller, &self.door.people);
        Reply::Status("RESET")
    }
}

fn check_flush(words: &[Bytes]) -> Result<(), Reply> {
    match words.get(1..).unwrap_or_default() {
        [] => Ok(()),
        [how] if arguments::is(how, "SYNC") || arguments::is(how, "ASYNC") => Ok(()),
        _ => Err(refusals::syntax()),
    }
}
