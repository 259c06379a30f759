//! Handles `EVAL`, its variants, and `SCRIPT`.

use std::sync::Arc;

use bytes::Bytes;
use meridian_core::catalog::users::Permission;
use meridian_node_server::redis_state::script_files::is_script_name;

use super::ScriptCall;
use super::cache::ScriptSourceCommand;
use super::compilation::Script;
use crate::commands::ScriptCommand;
use crate::connection::session::RedisSession;
use crate::introspection::server_commands;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::transactions::steps::TxnStep;

fn no_script() -> Reply {
    Reply::error("NOSCRIPT No matching script. Please use EVAL.")
}

impl RedisSession {
    pub(crate) async fn script_step(
        &self,
        command: ScriptCommand,
        args: &[Bytes],
    ) -> Result<TxnStep, Reply> {
        match command {
            // An error becomes a step too. Inside `MULTI` it is then queued, and returned at its
            // position in the reply to `EXEC`.
            ScriptCommand::Eval {
                is_named,
                may_write,
            } => {
                let step = self.eval_step(args, (is_named, may_write)).await;
                Ok(step.unwrap_or_else(TxnStep::Precomputed))
            }
            ScriptCommand::Manage => self.manage_scripts(args).await.map(TxnStep::Precomputed),
        }
    }

    /// Parses `EVAL script numkeys [key …] [argument …]`, or one of its variants, into a script
    /// call that a transaction can run as one of its steps.
    async fn eval_step(
        &self,
        args: &[Bytes],
        (is_named, may_write): (bool, bool),
    ) -> Result<TxnStep, Reply> {
        let [_, text, count, rest @ ..] = args else {
            return Err(errors::arity("eval"));
        };
        let count = usize::try_from(parse_integer(count)?);
        let count =
            count.map_err(|_negative| Reply::error("ERR Number of keys can't be negative"))?;
        let Some((keys, arguments)) = rest.split_at_checked(count) else {
            let message = "ERR Number of keys can't be greater than number of args";
            return Err(Reply::error(message));
        };
        let script = if is_named {
            match self.script_by_name(text).await? {
                Some(script) => script,
                None => return Ok(TxnStep::Precomputed(no_script())),
            }
        } else {
            self.script_by_source(text, ScriptSourceCommand::Eval)
                .await?
        };
        Ok(TxnStep::Script(Arc::new(ScriptCall {
            script,
            keys: keys.to_vec(),
            arguments: arguments.to_vec(),
            may_write,
            seed: getrandom::u32().unwrap_or_default().cast_signed(),
        })))
    }

    /// Returns the script whose SHA-1 is `name`, if any reachable node has it.
    async fn script_by_name(&self, name: &Bytes) -> Result<Option<Arc<Script>>, Reply> {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let cached = self.frontend.cached_script(&name);
        if cached.is_some() || !is_script_name(&name) {
            return Ok(cached);
        }
        match Box::pin(self.frontend.find_script(&name)).await {
            Some(text) => self.frontend.load_script(&text).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the compiled script for the source `text`, and shares it with the other nodes if it
    /// is new.
    async fn script_by_source(
        &self,
        text: &Bytes,
        sent_by: ScriptSourceCommand,
    ) -> Result<Arc<Script>, Reply> {
        let script = self.frontend.load_script(text).await?;
        if self
            .frontend
            .scripts
            .cache
            .begin_sharing(&script.name, sent_by)
        {
            Box::pin(self.frontend.share_script(&script.text)).await;
        }
        Ok(script)
    }

    fn can_write(&self) -> bool {
        let permissions = self.principal.permissions();
        let mut roles = permissions.grants().iter();
        roles.any(|roles| roles.permissions.contains(&Permission::Write))
    }

    /// Handles `SCRIPT LOAD text | EXISTS name … | FLUSH [ASYNC | SYNC] | KILL`.
    async fn manage_scripts(&self, args: &[Bytes]) -> Result<Reply, Reply> {
        match args {
            [_, subcommand, text] if is_keyword(subcommand, "LOAD") => {
                let script = self
                    .script_by_source(text, ScriptSourceCommand::Load)
                    .await?;
                Ok(Reply::text(&script.name))
            }
            [_, subcommand, names @ ..]
                if is_keyword(subcommand, "EXISTS") && !names.is_empty() =>
            {
                let mut found = Vec::with_capacity(names.len());
                for name in names {
                    found.push(Reply::flag(self.script_by_name(name).await?.is_some()));
                }
                Ok(Reply::List(found))
            }
            [_, subcommand, mode @ ..] if is_keyword(subcommand, "FLUSH") && mode.len() < 2 => {
                let is_valid = |mode: &Bytes| is_keyword(mode, "SYNC") || is_keyword(mode, "ASYNC");
                if !mode.iter().all(is_valid) {
                    let message = "ERR SCRIPT FLUSH only support SYNC|ASYNC option";
                    return Err(Reply::error(message));
                }
                if !self.can_write() {
                    let message = "NOPERM SCRIPT FLUSH requires write permission";
                    return Err(Reply::error(message));
                }
                self.frontend.flush_scripts().await?;
                Ok(Reply::OK)
            }
            // Scripts stop at their own limits, so they never need to be killed.
            [_, subcommand] if is_keyword(subcommand, "KILL") => {
                Err(Reply::error("NOTBUSY No scripts in execution right now."))
            }
            [_, subcommand, ..] => {
                let known = ["exists", "flush", "kill", "load"];
                Err(server_commands::subcommand_error(
                    "script", subcommand, &known,
                ))
            }
            _ => Err(errors::arity("script")),
        }
    }
}
