//! Takes the leading commands of a connection's input that can be pipelined.

use std::collections::VecDeque;

use bytes::Bytes;

use super::order::{Execution, Order, Place, WriteKind};
use super::plan::{Command, Pipeline, Work};
use crate::commands::{
    self, BlockingPop, CommandArgs, CommandFn, CommandHandler, CommandSpec, KeySpec, MemberCommand,
    MultiCommand, ScriptCommand, parse_member_command,
};
use crate::connection::session::RedisSession;
use crate::connection::{fast_path, key_chunks, range_removal};
use crate::limits::REDIS_REPLIES_BYTES_MAX;
use crate::protocol::reply::Reply;
use crate::protocol::resp_parser::ParsedCommand;
use crate::transactions::steps::TxnStep;

struct Planner<'s> {
    session: &'s RedisSession,
    pipeline: Pipeline,
    order: Order,
    now_ms: u64,
}

impl RedisSession {
    /// Takes up to `commands_max` commands, whose replies are expected to fit into the queue. Returns `None` if the first must run by itself.
    pub(in crate::connection) async fn plan_pipeline(
        &self,
        input: &mut VecDeque<ParsedCommand>,
        commands_max: usize,
    ) -> Option<Pipeline> {
        if !self.is_authenticated() || self.queued.is_some() || self.is_in_subscriber_mode() {
            return None;
        }
        let mut planner = Planner {
            session: self,
            pipeline: Pipeline::default(),
            order: Order::default(),
            now_ms: self.frontend.now_ms(),
        };

        let mut reads_left = (REDIS_REPLIES_BYTES_MAX / self.average_value_bytes.max(1)).max(1);
        while reads_left > 0
            && planner.pipeline.len() < commands_max
            && planner.take_next(input).await.is_some()
        {
            let read = planner
                .pipeline
                .commands
                .last()
                .filter(|command| command.is_read());
            reads_left = reads_left.saturating_sub(read.map_or(0, Command::weight));
        }
        Some(planner.pipeline).filter(|pipeline| !pipeline.commands.is_empty())
    }
}

impl Planner<'_> {
    async fn take_next(&mut self, input: &mut VecDeque<ParsedCommand>) -> Option<()> {
        let command = input.front()?;
        let spec = spec_of(command)?;
        let (work, place) = match spec.handler {
            CommandHandler::Data(keys, run) => {
                let (work, execution) = self.data_work(spec.name, &command.args, keys, run)?;
                let kind = (execution != Execution::Read).then(|| WriteKind::of(spec.name));
                let is_alone = input.len() == 1 && self.pipeline.commands.is_empty();
                let uses = keys.extract(&command.args).map(|key| (key, kind));
                (
                    work,
                    if is_alone {
                        Place::default()
                    } else {
                        self.order.place(execution, uses)
                    },
                )
            }
            CommandHandler::Script(ScriptCommand::Eval { .. }) => {
                let step = Box::pin(self.step_of(command)).await?;
                let place = self.order.place(Execution::Script, std::iter::empty());
                (Work::Transaction(step), place)
            }
            CommandHandler::Multi(MultiCommand::Multi) => Box::pin(self.take_block(input)).await?,
            CommandHandler::Script(ScriptCommand::Manage)
            | CommandHandler::Multi(_)
            | CommandHandler::Local(_)
            | CommandHandler::Subscribe(..)
            | CommandHandler::Standalone(_) => return None,
        };
        let spec = if matches!(work, Work::Block(_)) {
            spec_of(input.front()?)?
        } else {
            spec
        };
        self.push(spec, input.pop_front()?, work, place);
        Some(())
    }

    fn push(&mut self, spec: &CommandSpec, command: ParsedCommand, work: Work, place: Place) {
        let key_count = if let CommandHandler::Data(keys, _) = spec.handler {
            keys.extract(&command.args).count()
        } else {
            0
        };
        self.pipeline.replies.add_command();
        self.pipeline.commands.push(Command {
            name: spec.name,
            key_count,
            size_bytes: command.size_bytes(),
            args: command.args,
            work,
            place,
        });
    }

    /// Returns `None` for a command that may wait, or that is split.
    fn data_work(
        &self,
        name: &'static str,
        args: &[Bytes],
        keys: KeySpec,
        run: CommandFn,
    ) -> Option<(Work, Execution)> {
        if key_chunks::needs_chunks(name, args) {
            return None;
        } else if commands::is_read_only(name.as_bytes()) {
            return Some((Work::Read(keys, run), Execution::Read));
        }

        if let Some(fast) = fast_path::translate(args, self.now_ms, None) {
            match fast.op.key() {
                None => return Some((Work::Write(Box::new(fast)), Execution::LoneWrite)),
                Some(key) if !self.must_queue(key) => {
                    return Some((Work::Write(Box::new(fast)), Execution::OrderedWrite));
                }
                Some(_) => {}
            }
        } else if !matches!(BlockingPop::parse(name, CommandArgs(args)), Ok(None)) {
            return None;
        } else if let Ok(Some(MemberCommand { mut ops, format })) =
            parse_member_command(name, CommandArgs(args), 0)
            && let Some(op) = ops.pop_if(|op| range_removal::is_range_removal(op))
        {
            return Some((
                Work::RangeRemoval(Box::new(op), format),
                Execution::LoneWrite,
            ));
        }
        let args = args.to_vec();
        Some((
            Work::Transaction(TxnStep::Data { args, keys, run }),
            Execution::Transaction,
        ))
    }

    /// Returns whether a plain write of `key` must queue with the transactions that contend for it.
    fn must_queue(&self, key: &Bytes) -> bool {
        let frontend = &self.session.frontend;
        let keyspace = || frontend.keyspace(self.session.database).unwrap_or_default();
        !frontend.hot_keys.is_empty() && frontend.hot_keys.queues_plain_writes(keyspace(), key)
    }

    /// Returns the step of a data command or a call of a script.
    async fn step_of(&self, command: &ParsedCommand) -> Option<TxnStep> {
        if let CommandHandler::Script(eval @ ScriptCommand::Eval { .. }) = spec_of(command)?.handler
        {
            self.session.script_step(eval, &command.args).await.ok()
        } else {
            TxnStep::data(command.args.clone())
        }
    }

    /// Takes a `MULTI` and its commands, and returns the work of the `EXEC` that remains in `input`. Leaves a block that
    /// depends on the session, or is incomplete or invalid.
    async fn take_block(&mut self, input: &mut VecDeque<ParsedCommand>) -> Option<(Work, Place)> {
        if !self.session.watched.is_empty() || self.session.has_rate_limit() {
            return None;
        }
        let mut steps = Vec::new();
        for command in input.iter().skip(1) {
            if matches!(
                spec_of(command)?.handler,
                CommandHandler::Multi(MultiCommand::Exec)
            ) {
                break;
            }
            steps.push(self.step_of(command).await?);
        }
        input.get(steps.len() + 1)?;

        for (index, command) in input.drain(..=steps.len()).enumerate() {
            let reply = if index == 0 {
                Reply::OK
            } else {
                Reply::Status("QUEUED")
            };
            self.push(spec_of(&command)?, command, Work::None, Place::default());
            self.pipeline
                .replies
                .hold(self.pipeline.len() - 1, reply.into());
        }
        let place = self.place_block(&steps);
        Some((Work::Block(steps), place))
    }

    fn place_block(&mut self, steps: &[TxnStep]) -> Place {
        let execution = if steps.iter().any(TxnStep::is_script) {
            Execution::Script
        } else if steps.iter().all(TxnStep::is_read_only) {
            Execution::Read
        } else {
            Execution::Transaction
        };

        let mut uses = Vec::new();
        for step in steps {
            let kind = step
                .command_name()
                .filter(|_| !step.is_read_only())
                .map(WriteKind::of);
            uses.extend(step.keys().map(|key| (key, kind)));
        }
        self.order.place(execution, uses.into_iter())
    }
}

/// Returns the entry of a well-formed command.
fn spec_of(command: &ParsedCommand) -> Option<&'static CommandSpec> {
    let spec = commands::lookup(command.args.first()?);
    spec.filter(|spec| spec.accepts_arg_count(command.args.len()) && command.skipped_bytes == 0)
}
