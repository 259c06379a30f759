//! `EVAL` and its kin, and `SCRIPT`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_core::catalog::users::Right;
use tokio::time::timeout;

use super::Call;
use super::text::{Script, name_of};
use crate::limits::REDIS_SCRIPTS_TOLD_MAX;
use crate::redis::arguments::{is, number};
use crate::redis::commands::Scripts;
use crate::redis::reply::Reply;
use crate::redis::session::Session;
use crate::redis::steps::Step;
use crate::redis::{about, refusals};

/// How long the first call of a script waits until the zone knows it. Clients send the text again where it does not.
const TELLING: Duration = Duration::from_millis(300);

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
            // In a `MULTI` it has its place, and fails there.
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

    /// `EVAL script numkeys [key …] [argument …]`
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
            self.sent(text).await?
        };
        Ok(Step::Script(Arc::new(Call {
            script,
            keys: keys.to_vec(),
            arguments: arguments.to_vec(),
            may_write,
            seed: getrandom::u32().unwrap_or_default().cast_signed(),
        })))
    }

    /// The script of this name, if anybody in the zone knows it.
    async fn named(&self, name: &Bytes) -> Result<Option<Arc<Script>>, Reply> {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        if let Some(script) = self.door.scripts.known.find(&name) {
            return Ok(Some(script));
        }
        if name.len() != name_of(b"").len() {
            return Ok(None);
        }
        match self.door.recall_script(&name).await? {
            Some(text) => self.made(text).await.map(Some),
            None => Ok(None),
        }
    }

    /// The script of this text, which the zone then knows.
    async fn sent(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        let known = self.door.scripts.known.find(&name_of(text));
        let script = match known {
            Some(script) => script,
            None => self.made(text.clone()).await?,
        };
        if self.door.scripts.known.is_to_be_told(&script.name) {
            // Whether it was in time or not, the script runs.
            let _told = timeout(TELLING, self.door.tell_script(&script)).await;
        }
        Ok(script)
    }

    fn may_write(&self) -> bool {
        let rights = self.bearer.rights();
        let mut held = rights.held().iter();
        held.any(|held| held.rights.contains(&Right::Write))
    }

    async fn made(&self, text: Bytes) -> Result<Arc<Script>, Reply> {
        // Not a part of a large buffer.
        let text = Bytes::copy_from_slice(&text);
        let (pool, patience) = (&self.door.scripts.pool, self.door.patience);
        let script = pool.run(patience, move |_| Script::new(text)).await??;
        let script = Arc::new(script);
        self.door.scripts.known.keep(&script);
        Ok(script)
    }

    /// `SCRIPT LOAD text | EXISTS name … | FLUSH [ASYNC | SYNC] | KILL`
    async fn keep(&self, words: &[Bytes]) -> Result<Reply, Reply> {
        match words {
            [_, part, text] if is(part, "LOAD") => {
                if !self.door.scripts.known.may_be_told() {
                    let limit = REDIS_SCRIPTS_TOLD_MAX;
                    let message = format!("ERR a node takes {limit} new scripts in an hour");
                    return Err(Reply::error(message));
                }
                let script = self.made(text.clone()).await?;
                self.door.tell_script(&script).await?;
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
                    let message = "NOPERM whoever may write nothing may not forget scripts";
                    return Err(Reply::error(message));
                }
                self.door.forget_scripts().await?;
                self.door.scripts.known.clear();
                Ok(Reply::OK)
            }
            // They end by themselves.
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
