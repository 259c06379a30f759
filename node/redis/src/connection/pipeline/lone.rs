//! Executes a lone write or small read without the bookkeeping of a round, which would cost it a tenth more.

use std::borrow::Cow;
use std::time::Instant;

use meridian_core::limits::CARRIED_VALUE_BYTES_MAX;
use meridian_node_server::api_error::ApiError;

use super::bare_reads::BareRead;
use super::plan::{Command, Work};
use crate::backend::awaited_writes::AwaitedWrite;
use crate::connection::command_usage::CommandSummary;
use crate::connection::session::RedisSession;
use crate::protocol::reply::Reply;
use crate::transactions::steps::TxnStep;

/// How far a lone command has got.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LoneRun {
    Answered,
    /// The cores have declined to serve its key by the round.
    Declined,
    NotTried,
}

impl RedisSession {
    pub(super) async fn run_lone(&mut self, command: &Command, started: Instant) -> LoneRun {
        if let Work::Write(write) = &command.work {
            let (ops, mut result) = (std::slice::from_ref(&write.op), None);
            Box::pin(self.backend().execute_each(ops, |last| result = Some(last))).await;

            let result =
                result.unwrap_or_else(|| Err(Box::new(ApiError::no_response(None).into_wire())));
            if let Some(awaited) = AwaitedWrite::from_result(&write.op, &result) {
                self.writes.record(self.selected(), &awaited);
            }
            self.send_pipelined_reply(command, &write.format.to_reply(result), started);
            return LoneRun::Answered;
        }

        let is_small =
            command.key_count == 1 && self.average_value_bytes <= CARRIED_VALUE_BYTES_MAX;
        let Some(read) = is_small.then(|| BareRead::of(vec![command])).flatten() else {
            return LoneRun::NotTried;
        };
        let Some(reply) = self
            .backend()
            .read_one_key(read, || self.frontend.now_ms())
            .await
        else {
            return LoneRun::Declined;
        };
        self.average_value_bytes = reply.payload_bytes();
        self.send_pipelined_reply(command, &reply, started);
        LoneRun::Answered
    }

    /// Sends the reply to `command`, and records its usage.
    pub(super) fn send_pipelined_reply(&self, command: &Command, reply: &Reply, started: Instant) {
        let reply_bytes = self.send_command_reply(command.name.as_bytes(), reply);

        let keys = if let Work::Block(steps) = &command.work {
            Some(
                steps
                    .iter()
                    .flat_map(TxnStep::keys)
                    .take(1)
                    .cloned()
                    .collect(),
            )
        } else if let (1, [_, key, ..], Work::Read(..)) =
            (command.key_count, &command.args[..], &command.work)
        {
            Some(Cow::Borrowed(std::slice::from_ref(key)))
        } else {
            self.reported_keys(&command.args).map(Cow::Owned)
        };
        if let Some(keys) = &keys {
            let summary = CommandSummary {
                name: command.name.as_bytes(),
                keys,
                bytes: command.size_bytes,
                started,
            };
            self.record_command(&summary, reply, reply_bytes);
        }
    }
}
