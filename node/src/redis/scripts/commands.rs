//! Handles `EVAL`, its variants, and `SCRIPT`.

use std::sync::Arc;

use bytes::Bytes;
use meridian_core::catalog::users::Right;

use super::Call;
use super::known::SentBy;
use super::text::Script;
use crate::redis::arguments::{is, number};
use crate::redis::commands::Scripts;
use crate::redis::reply::Reply;
use crate::redis::session::Session;
use crate::redis::steps::Step;
use crate::redis::{about, refusals};
use crate::script_files::{is_name, name_of};

fn no_script() -> Reply {
    Reply::error("NOSCRIPT No matching script. Please use EVAL.")
}

impl Session {
    pub(in crate::redis) async fn script(
        &self,
        scripts: Scripts,
        words: &[Bytes],
    ) -> Result<Step, Reply> {
        match scripts {
            // An error becomes a step too. Inside `MULTI` it is then queued, and returned at its
            // position in the reply to `EXEC`.
            Scripts::Run {
                is_named,
                may_write,
            } => {
                let step = self.call(words, (is_named, may_write)).await;
                Ok(step.unwrap_or_else(Step::Said))
            }
            Scripts::Keep => self.keep(words).await.map(Step::Said),
        }
    }

    /// Converts `EVAL script numkeys [key …] [argument …]`, or one of its variants, into a
    /// transaction step.
    async fn call(
        &self,
        words: &[Bytes],
        (is_named, may_write): (bool, bool),
    ) -> Result<Step, Reply> {
        let [_, text, count, rest @ ..] = words else {
            return Err(refusals::arity("eval"));
        };
        let count = usize::try_from(number(count)?);
        let count =
            count.map_err(|_negative| Reply::error("ERR Number of keys can't be negative"))?;
        let Some((keys, arguments)) = rest.split_at_checked(count) else {
            let message = "ERR Number of keys can't be greater than number of args";
            return Err(Reply::error(message));
        };
        let script = if is_named {
            match self.named(text).await? {
                Some(script) => script,
                None => return Ok(Step::Said(no_script())),
            }
        } else {
            self.sent(text, SentBy::Eval).await?
        };
        Ok(Step::Script(Arc::new(Call {
            script,
            keys: keys.to_vec(),
            arguments: arguments.to_vec(),
            may_write,
            seed: getrandom::u32().unwrap_or_default().cast_signed(),
        })))
    }

    /// Returns the script with this name, if any reachable node has it.
    async fn named(&self, name: &Bytes) -> Result<Option<Arc<Script>>, Reply> {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let cached = self.cached(&name);
        if cached.is_some() || !is_name(&name) {
            return Ok(cached);
        }
        match Box::pin(self.door.find_script(&name)).await {
            Some(text) => self.made(text).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the compiled script for the source `text`, and shares it with the other nodes if it
    /// is new.
    async fn sent(&self, text: &Bytes, sent_by: SentBy) -> Result<Arc<Script>, Reply> {
        let script = match self.cached(&name_of(text)) {
            Some(script) => script,
            None => self.made(text.clone()).await?,
        };
        if self.door.scripts.known.begin_sharing(&script.name, sent_by) {
            Box::pin(self.door.share_script(&script.text)).await;
        }
        Ok(script)
    }

    fn cached(&self, name: &str) -> Option<Arc<Script>> {
        let flushes = self.door.service.calls.shared.script_files.flushes();
        self.door.scripts.known.find(name, flushes)
    }

    fn may_write(&self) -> bool {
        let rights = self.bearer.rights();
        let mut held = rights.held().iter();
        held.any(|held| held.rights.contains(&Right::Write))
    }

    async fn made(&self, text: Bytes) -> Result<Arc<Script>, Reply> {
        // Copy the source, so that it does not keep the large read buffer alive.
        let text = Bytes::copy_from_slice(&text);
        let (pool, patience) = (&self.door.scripts.pool, self.door.patience);
        let script = pool.run(patience, move |_| Script::new(text)).await??;
        let script = Arc::new(script);
        self.door.scripts.known.keep(&script);
        Ok(script)
    }

    /// Handles `SCRIPT LOAD text | EXISTS name … | FLUSH [ASYNC | SYNC] | KILL`.
    async fn keep(&self, words: &[Bytes]) -> Result<Reply, Reply> {
        match words {
            [_, part, text] if is(part, "LOAD") => {
                let script = self.sent(text, SentBy::Load).await?;
                Ok(Reply::text(&script.name))
            }
            [_, part, names @ ..] if is(part, "EXISTS") && !names.is_empty() => {
                let mut found = Vec::with_capacity(names.len());
                for name in names {
                    found.push(Reply::flag(self.named(name).await?.is_some()));
                }
                Ok(Reply::List(found))
            }
            [_, part, how @ ..] if is(part, "FLUSH") && how.len() < 2 => {
                let is_known = |how: &Bytes| is(how, "SYNC") || is(how, "ASYNC");
                if !how.iter().all(is_known) {
                    let message = "ERR SCRIPT FLUSH only support SYNC|ASYNC option";
                    return Err(Reply::error(message));
                }
                if !self.may_write() {
                    let message = "NOPERM SCRIPT FLUSH requires write permission";
                    return Err(Reply::error(message));
                }
                self.door.flush_scripts().await?;
                Ok(Reply::OK)
            }
            // Scripts stop at their own limits, so they never need to be killed.
            [_, part] if is(part, "KILL") => {
                Err(Reply::error("NOTBUSY No scripts in execution right now."))
            }
            [_, part, ..] => {
                let known = ["exists", "flush", "kill", "load"];
                Err(about::no_such_part("script", part, &known))
            }
            _ => Err(refusals::arity("script")),
        }
    }
}
