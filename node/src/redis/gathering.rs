//! Handles `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`. The commands after `MULTI` are
//! queued, and `EXEC` runs them as one transaction.

use bytes::Bytes;

use super::commands::Gathers;
use super::read_set::{ReadSet, Watched};
use super::reply::Reply;
use super::session::Session;
use super::steps::{Gathered, Step};
use super::waiting::Written;

impl Session {
    pub(super) async fn gather(
        &mut self,
        gathers: Gathers,
        words: &[Bytes],
    ) -> Result<Reply, Reply> {
        let Some(gathered) = &mut self.gathered else {
            return self.begin(gathers, words).await;
        };
        match gathers {
            Gathers::Exec => {
                let gathered = self.gathered.take().unwrap_or_default();
                let watched = std::mem::take(&mut self.watched);
                if gathered.is_broken {
                    let message = "EXECABORT Transaction discarded because of previous errors.";
                    return Err(Reply::error(message));
                }
                let done = self.transact(gathered.steps, &watched).await?;
                Ok(done.map_or(Reply::NotDone, Reply::List))
            }
            Gathers::Discard => {
                self.gathered = None;
                self.watched.clear();
                Ok(Reply::OK)
            }
            // Inside `MULTI`, `UNWATCH` has no effect: `EXEC` releases the watched keys.
            Gathers::Unwatch => gathered.take(Step::Said(Reply::OK)),
            // As in Redis, these errors do not abort the transaction, so they are returned as `Ok`.
            Gathers::Multi => Ok(Reply::error("ERR MULTI calls can not be nested")),
            Gathers::Watch => Ok(Reply::error("ERR WATCH inside MULTI is not allowed")),
        }
    }

    async fn begin(&mut self, gathers: Gathers, words: &[Bytes]) -> Result<Reply, Reply> {
        match gathers {
            Gathers::Multi => self.gathered = Some(Gathered::default()),
            Gathers::Exec => return Err(Reply::error("ERR EXEC without MULTI")),
            Gathers::Discard => return Err(Reply::error("ERR DISCARD without MULTI")),
            Gathers::Unwatch => self.watched.clear(),
            Gathers::Watch => {
                let (keys, mut read) = (words.get(1..).unwrap_or_default(), ReadSet::default());
                read.read_metadata(&self.asker(), keys.iter()).await?;
                for (key, version) in keys
                    .iter()
                    .filter_map(|key| Some((key, read.version(key)?)))
                {
                    self.watched.entry(key.clone()).or_insert(version);
                }
            }
        }
        Ok(Reply::OK)
    }

    pub(super) async fn transact(
        &mut self,
        steps: Vec<Step>,
        watched: &Watched,
    ) -> Result<Option<Vec<Reply>>, Reply> {
        let asker = self.asker();
        let (done, has_written) = if watched.is_empty() && steps.iter().any(Step::is_script) {
            asker.in_company(steps, &self.door).await?
        } else {
            asker.transact(steps, watched, &self.door).await?
        };
        if has_written {
            self.written = Some(Written::Several);
        }
        Ok(done)
    }
}
