//! Handles `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`. The commands after `MULTI` are
//! queued, and `EXEC` runs them as one transaction.

use bytes::Bytes;

use super::read_set::ReadSet;
use super::steps::{QueuedTransaction, TxnStep};
use super::watched_keys::WatchedKeys;
use crate::commands::MultiCommand;
use crate::connection::session::RedisSession;
use crate::protocol::reply::Reply;
use crate::pubsub::send_messages;

impl RedisSession {
    pub(crate) async fn run_multi_command(
        &mut self,
        command: MultiCommand,
        args: &[Bytes],
    ) -> Result<Reply, Reply> {
        let Some(queued) = &mut self.queued else {
            return self.run_outside_multi(command, args).await;
        };
        match command {
            MultiCommand::Exec => {
                let queued = self.queued.take().unwrap_or_default();
                let watched = std::mem::take(&mut self.watched);
                if queued.is_aborted {
                    let message = "EXECABORT Transaction discarded because of previous errors.";
                    return Err(Reply::error(message));
                }
                let replies = self.transact(queued.steps, &watched).await?;
                Ok(replies.map_or(Reply::NullArray, Reply::List))
            }
            MultiCommand::Discard => {
                self.queued = None;
                self.watched.clear();
                Ok(Reply::OK)
            }
            // Inside `MULTI`, `UNWATCH` has no effect: `EXEC` releases the watched keys.
            MultiCommand::Unwatch => queued.enqueue(TxnStep::Precomputed(Reply::OK)),
            // As in Redis, these errors do not abort the transaction, so they are returned as `Ok`.
            MultiCommand::Multi => Ok(Reply::error("ERR MULTI calls can not be nested")),
            MultiCommand::Watch => Ok(Reply::error("ERR WATCH inside MULTI is not allowed")),
        }
    }

    async fn run_outside_multi(
        &mut self,
        command: MultiCommand,
        args: &[Bytes],
    ) -> Result<Reply, Reply> {
        match command {
            MultiCommand::Multi => self.queued = Some(QueuedTransaction::default()),
            MultiCommand::Exec => return Err(Reply::error("ERR EXEC without MULTI")),
            MultiCommand::Discard => return Err(Reply::error("ERR DISCARD without MULTI")),
            MultiCommand::Unwatch => self.watched.clear(),
            MultiCommand::Watch => {
                let (keys, mut read_set) = (args.get(1..).unwrap_or_default(), ReadSet::default());
                read_set.read_metadata(&self.backend(), keys.iter()).await?;
                for (key, version) in keys
                    .iter()
                    .filter_map(|key| Some((key, read_set.version(key)?)))
                {
                    self.watched.add(key, version);
                }
            }
        }
        Ok(Reply::OK)
    }

    pub(crate) async fn transact(
        &mut self,
        steps: Vec<TxnStep>,
        watched: &WatchedKeys,
    ) -> Result<Option<Vec<Reply>>, Reply> {
        let (backend, steps) = (self.backend(), steps.into());
        let outcome = backend.run_transaction(&steps, watched, self.protocol, &self.frontend);
        let outcome = Box::pin(outcome).await;
        let outcome = outcome.inspect_err(|error| self.writes.record_failure(error))?;
        send_messages(&self.backend(), &outcome.published.concat()).await;

        if outcome.has_written {
            self.record_writes();
        }
        Ok(outcome.replies)
    }
}
