//! Executes one round of a pipeline, and sends each reply as soon as the earlier ones are sent.

use std::sync::Arc;
use std::time::Instant;

use futures::future::{join, join_all, join3};
use meridian_core::limits::CARRIED_VALUE_BYTES_MAX;
use meridian_node_server::service::ShardOp;
use parking_lot::Mutex;

use super::bare_reads::BareRead;
use super::lone::LoneRun;
use super::order::Place;
use super::plan::{Command, Pipeline, Work};
use super::replies::{HeldReplies, Outcome};
use crate::backend::OpResult;
use crate::backend::awaited_writes::{AwaitedWrite, ConnectionWrites};
use crate::commands::CommandArgs;
use crate::connection::fast_path::{self, FastPathCommand, ReplyFormat};
use crate::connection::range_removal::remove_range;
use crate::connection::session::RedisSession;
use crate::limits::{
    REDIS_CONCURRENT_READS_MAX, REDIS_PIPELINE_BYTES_MAX, REDIS_REPLIES_BYTES_MAX,
};
use crate::overlay::{HashScanArgs, TxnOverlay};
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::pubsub::send_messages;
use crate::transactions::steps::TxnStep;
use crate::transactions::watched_keys::WatchedKeys;

/// The commands of a unit, each as its place and its index in the pipeline.
type Unit<'u> = &'u [(Place, usize)];

/// Single operations, and the index of the command and the format of the reply for each.
#[derive(Default)]
struct Operations {
    ops: Vec<ShardOp>,
    commands: Vec<(usize, ReplyFormat)>,
}

struct Round<'r> {
    session: &'r RedisSession,
    commands: &'r [Command],
    started: Instant,
    /// Whether the round has only the command that all replies wait for.
    is_full: bool,
    progress: Mutex<Progress>,
}

struct Progress {
    replies: HeldReplies,
    writes: ConnectionWrites,
    reads: usize,
    read_bytes: usize,
}

impl Operations {
    fn push(&mut self, index: usize, command: FastPathCommand) {
        self.ops.push(command.op);
        self.commands.push((index, command.format));
    }
}

impl RedisSession {
    /// Executes the next round, and keeps the pipeline if it has more.
    pub(in crate::connection) async fn run_round(
        &mut self,
        mut pipeline: Pipeline,
        started: Instant,
    ) {
        let lone = match &pipeline.commands[..] {
            [command] if !pipeline.has_run => self.run_lone(command, started).await,
            _ => LoneRun::NotTried,
        };
        if lone == LoneRun::Answered {
            return;
        }

        let is_full = self.is_full(&pipeline.replies);
        let mut selected = pipeline.next_round(is_full);
        let writes = self.take_writes(&mut pipeline, &mut selected);

        let progress = self.begin_round(&mut pipeline);
        let round = Round {
            session: self,
            commands: &pipeline.commands,
            started,
            is_full,
            progress,
        };
        let units = selected.chunk_by(|(one, _), (other, _)| one.unit == other.unit);
        let (reads, others): (Vec<_>, Vec<_>) =
            units.partition(|unit| round.commands(unit).all(Command::is_read));
        let others = join_all(others.into_iter().map(|unit| round.run_unit(unit)));
        join3(
            round.run_operations(writes),
            round.run_reads(reads, lone),
            others,
        )
        .await;

        let progress = round.end().await;
        self.average_value_bytes = progress
            .read_bytes
            .checked_div(progress.reads)
            .unwrap_or(self.average_value_bytes);
        (pipeline.replies, self.writes) = (progress.replies, progress.writes);
        self.pipeline = (pipeline.replies.sent() < pipeline.len()).then_some(pipeline);
    }

    /// Fails the commands that have not run, so that the replies of those that have are sent.
    pub(in crate::connection) async fn abandon_pipeline(&mut self) {
        let Some(mut pipeline) = self.pipeline.take() else {
            return;
        };
        let error = Reply::error("UNAVAILABLE the connection is closing; nothing was done");
        for index in pipeline
            .unfinished()
            .map(|(index, _)| index)
            .collect::<Vec<_>>()
        {
            pipeline.replies.hold(index, error.clone().into());
        }
        self.run_round(pipeline, Instant::now()).await;
    }

    fn begin_round(&mut self, pipeline: &mut Pipeline) -> Mutex<Progress> {
        pipeline.has_run = true;
        Mutex::new(Progress {
            replies: std::mem::take(&mut pipeline.replies),
            writes: std::mem::take(&mut self.writes),
            reads: 0,
            read_bytes: 0,
        })
    }

    fn is_full(&self, held: &HeldReplies) -> bool {
        held.size_bytes() + self.replies.size_bytes() > REDIS_PIPELINE_BYTES_MAX
    }

    /// Removes the single operations from `selected`.
    fn take_writes(
        &self,
        pipeline: &mut Pipeline,
        selected: &mut Vec<(Place, usize)>,
    ) -> Operations {
        let (mut writes, now_ms) = (
            Operations::default(),
            pipeline.has_run.then(|| self.frontend.now_ms()),
        );
        selected.retain(|(_, index)| {
            let command = pipeline.commands.get_mut(*index);
            if let Some(command) = command.filter(|command| matches!(command.work, Work::Write(_)))
                && let Work::Write(planned) = std::mem::replace(&mut command.work, Work::None)
            {
                let current =
                    now_ms.and_then(|now_ms| fast_path::translate(&command.args, now_ms, None));
                writes.push(*index, current.unwrap_or(*planned));
                return false;
            }
            true
        });
        writes
    }
}

impl<'r> Round<'r> {
    fn commands(&self, unit: Unit<'_>) -> impl Iterator<Item = &'r Command> {
        unit.iter()
            .filter_map(|(_, index)| self.commands.get(*index))
    }

    async fn run_operations(&self, Operations { ops, commands }: Operations) {
        if ops.is_empty() {
            return;
        }
        let mut pending = ops.iter().zip(commands);
        let on_result = |result: OpResult| {
            if let Some((op, (index, format))) = pending.next() {
                let outcome = Outcome {
                    write: AwaitedWrite::from_result(op, &result),
                    ..format.to_reply(result).into()
                };
                self.finish([(index, outcome)], !op.is_write());
            }
        };
        Box::pin(self.session.backend().execute_each(&ops, on_result)).await;
    }

    /// Runs as many of the reads as the size of the last replies allows. The others stay for the next round.
    async fn run_reads(&self, mut units: Vec<Unit<'_>>, lone: LoneRun) {
        let (session, frontend) = (self.session, &self.session.frontend);
        if !units.is_empty()
            && lone != LoneRun::Declined
            && session.average_value_bytes <= CARRIED_VALUE_BYTES_MAX
        {
            let reads: Vec<_> = units
                .iter()
                .map(|unit| BareRead::of(self.commands(unit).collect()))
                .collect();
            let mut served = session
                .backend()
                .read_bare(reads, || frontend.now_ms())
                .await
                .into_iter();
            units.retain(|unit| {
                let replies = served.next().flatten();
                let outcomes = replies.map(|replies| {
                    unit.iter()
                        .zip(replies)
                        .map(|((_, index), reply)| (*index, reply.into()))
                });
                outcomes
                    .map(|outcomes| self.finish(outcomes, true))
                    .is_none()
            });
        }
        if units.is_empty() {
            return;
        }

        let reads_max = REDIS_REPLIES_BYTES_MAX / session.average_value_bytes.max(1);
        units.truncate(reads_max.clamp(1, REDIS_CONCURRENT_READS_MAX));
        let (mut gets, now_ms, level) = (
            Operations::default(),
            frontend.now_ms(),
            session.backend().mirror_read_level(),
        );
        units.retain(|unit| {
            let [(_, index)] = **unit else {
                return true;
            };
            let get = self
                .commands(unit)
                .find_map(|command| fast_path::translate(&command.args, now_ms, level));
            get.map(|get| gets.push(index, get)).is_none()
        });
        let transactions = join_all(units.into_iter().map(|unit| self.run_unit(unit)));
        join(self.run_operations(gets), transactions).await;
    }

    /// Runs the commands of a unit as one transaction. If one of them may have made it fail, each runs by itself.
    async fn run_unit(&self, unit: Unit<'_>) {
        if let [_, _, ..] = unit {
            match self.transact(unit).await {
                Ok(()) => return,
                Err(error) if errors::is_rejection(&error) || errors::is_contended(&error) => {}
                Err(error) => {
                    return self.finish(
                        unit.iter()
                            .map(|(_, index)| (*index, Outcome::failure(error.clone()))),
                        false,
                    );
                }
            }
        }

        for one in unit {
            self.run_alone(one).await;
            // A read that is left for a later round must precede the others.
            if !self.has_finished(one.1) {
                return;
            }
        }
    }

    async fn run_alone(&self, one @ (_, index): &(Place, usize)) {
        let Some(command) = self.commands.get(*index) else {
            return;
        };
        if let Work::RangeRemoval(op, format) = &command.work {
            let (write, backend) = (Some(self.session.several_writes()), self.session.backend());
            let removed =
                remove_range(&backend, CommandArgs(&command.args).key(), (**op).clone()).await;
            let outcome = removed.map_or_else(Outcome::failure, |result| Outcome {
                write,
                ..format.to_reply(vec![result]).into()
            });
            return self.finish([(*index, outcome)], false);
        }

        if let Some(reply) = Box::pin(self.scan_members(command)).await {
            return self.finish([(*index, reply.into())], true);
        }

        let Err(error) = self.transact(std::slice::from_ref(one)).await else {
            return;
        };
        // A plain write that has queued with contended transactions cannot conflict by itself.
        let plain = errors::is_contended(&error)
            .then(|| fast_path::translate(&command.args, self.session.frontend.now_ms(), None));
        if let Some(plain) = plain.flatten() {
            let mut write = Operations::default();
            write.push(*index, plain);
            return self.run_operations(write).await;
        }
        self.finish([(*index, Outcome::failure(error))], false);
    }

    /// Answers `SSCAN` or `ZSCAN` with one read, where a transaction would first read the key's type.
    async fn scan_members(&self, command: &Command) -> Option<Reply> {
        let ("sscan" | "zscan", Work::Read(_, run)) = (command.name, &command.work) else {
            return None;
        };
        let (args, frontend) = (CommandArgs(&command.args), &self.session.frontend);
        let (scan, backend) = (HashScanArgs::parse(args).ok()?, self.session.backend());
        let (listing, stored) = match backend
            .hash_page(args.key(), scan.cursor, scan.count, &frontend.cursors)
            .await
        {
            Ok(page) => page,
            Err(error) => return errors::is_transient(&error).then_some(error),
        };

        let mut overlay = TxnOverlay::new(frontend.now_ms(), [(args.key().clone(), stored)].into());
        overlay.set_listings(Arc::new([(command.args.clone(), Ok(listing))].into()));
        Some(run(&mut overlay, args).unwrap_or_else(|error| error))
    }

    async fn transact(&self, unit: Unit<'_>) -> Result<(), Reply> {
        let (session, unwatched) = (self.session, WatchedKeys::default());
        let steps: Vec<Vec<TxnStep>> = self.commands(unit).map(Command::steps).collect();
        let counts: Vec<usize> = steps.iter().map(Vec::len).collect();
        let (backend, steps) = (session.backend(), steps.into_iter().flatten().collect());
        let done = Box::pin(backend.run_transaction(
            &steps,
            &unwatched,
            session.protocol,
            &session.frontend,
        ))
        .await?;

        let (mut replies, mut published) = (
            done.replies.into_iter().flatten(),
            done.published.into_iter(),
        );
        let outcomes = self
            .commands(unit)
            .zip(counts)
            .map(|(command, count)| Outcome {
                reply: if matches!(command.work, Work::Block(_)) {
                    Reply::List(replies.by_ref().take(count).collect())
                } else {
                    replies.next().unwrap_or(Reply::NullArray)
                },
                write: done.has_written.then(|| session.several_writes()),
                messages: published.by_ref().take(count).flatten().collect(),
            });
        let indexes = unit.iter().map(|(_, index)| *index);
        self.finish(
            indexes.zip(outcomes),
            self.commands(unit).all(Command::is_read),
        );
        Ok(())
    }

    fn has_finished(&self, index: usize) -> bool {
        let replies = &self.progress.lock().replies;
        index < replies.sent() || replies.has(index)
    }

    /// Records the outcomes of a unit. If the replies take too much memory, reads are discarded, and run again later.
    fn finish(&self, outcomes: impl IntoIterator<Item = (usize, Outcome)>, are_reads: bool) {
        let progress = &mut *self.progress.lock();
        let is_kept = !are_reads || self.is_full || !self.session.is_full(&progress.replies);
        for (index, outcome) in outcomes {
            if are_reads {
                progress.reads += self.commands.get(index).map_or(1, Command::weight);
                progress.read_bytes += outcome.reply.payload_bytes();
            }
            if is_kept {
                progress.replies.hold(index, outcome);
            }
        }
        self.send_ready(progress);
    }

    fn send_ready(&self, progress: &mut Progress) {
        let session = self.session;
        while let Some((index, Outcome { reply, write, .. })) = progress.replies.take_next()
            && let Some(command) = self.commands.get(index)
        {
            if let Some(write) = write {
                progress.writes.record(session.selected(), &write);
            }
            session.send_pipelined_reply(command, &reply, self.started);
        }
    }

    /// Publishes the messages and sends the replies that wait for no other command.
    async fn end(self) -> Progress {
        let messages = self.progress.lock().replies.take_messages();
        if !messages.is_empty() {
            send_messages(&self.session.backend(), &messages).await;
        }
        self.send_ready(&mut self.progress.lock());
        self.progress.into_inner()
    }
}
