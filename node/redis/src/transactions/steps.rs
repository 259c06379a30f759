//! The steps (commands and script calls) of a Redis transaction. They run in order on one in-memory
//! copy of the keys, the overlay, so each step sees the changes of the earlier steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use meridian_core::limits::TRANSACTION_OPERATIONS_MAX;
use meridian_proto::peer::v1::Published;

use crate::commands::{self, CommandArgs, CommandFn, CommandHandler, KeySpec};
use crate::overlay::TxnOverlay;
use crate::protocol::errors;
use crate::protocol::reply::Reply;
use crate::pubsub::Publisher;
use crate::scripts::{ScriptCall, vm};

/// One command of a transaction.
#[derive(Clone, Debug)]
pub(crate) enum TxnStep {
    Data {
        args: Vec<Bytes>,
        keys: KeySpec,
        run: CommandFn,
    },
    Script(Arc<ScriptCall>),
    /// A command whose reply was already computed when it was queued.
    Precomputed(Reply),
}

impl TxnStep {
    /// Returns the step for `args`, if they are a well-formed data command.
    pub(crate) fn data(args: Vec<Bytes>) -> Option<Self> {
        let spec =
            commands::lookup(args.first()?).filter(|spec| spec.accepts_arg_count(args.len()))?;
        let CommandHandler::Data(keys, run) = spec.handler else {
            return None;
        };
        Some(Self::Data { args, keys, run })
    }

    fn run(&self, overlay: &mut TxnOverlay, deadline: Instant) -> Reply {
        match self {
            Self::Data { args, run, .. } => {
                run(overlay, CommandArgs(args)).unwrap_or_else(|error| error)
            }
            Self::Script(call) => {
                let (updated, reply) = vm::run(call, std::mem::take(overlay), deadline);
                *overlay = updated;
                overlay.time_us += 1;
                reply
            }
            Self::Precomputed(reply) => reply.clone(),
        }
    }

    /// Returns the keys in the arguments of this command or script call.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (data_keys, script_keys) = match self {
            Self::Data { args, keys, .. } => (Some(keys.extract(args)), &[][..]),
            Self::Script(call) => (None, &call.keys[..]),
            Self::Precomputed(_) => (None, &[][..]),
        };
        data_keys.into_iter().flatten().chain(script_keys)
    }

    /// Returns the name of a data command, as in the command table.
    pub(crate) fn command_name(&self) -> Option<&'static str> {
        match self {
            Self::Data { args, .. } => Some(commands::lookup(args.first()?)?.name),
            Self::Script(_) | Self::Precomputed(_) => None,
        }
    }

    pub(super) fn script_name(&self) -> Option<&str> {
        match self {
            Self::Script(call) => Some(call.name()),
            Self::Data { .. } | Self::Precomputed(_) => None,
        }
    }

    pub(crate) const fn is_script(&self) -> bool {
        matches!(self, Self::Script(_))
    }

    pub(crate) fn is_read_only(&self) -> bool {
        match self {
            Self::Data { args, .. } => {
                let name = args.first().map_or(&[][..], |name| &name[..]);
                commands::is_read_only(name)
            }
            Self::Script(call) => call.is_read_only(),
            Self::Precomputed(_) => true,
        }
    }
}

/// The commands that a client has queued between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct QueuedTransaction {
    pub(crate) steps: Vec<TxnStep>,
    /// Whether a command was rejected while being queued, so that `EXEC` must reject the entire
    /// transaction.
    pub(crate) is_aborted: bool,
    /// The size of the commands that the client has sent since `MULTI`.
    pub(crate) size_bytes: usize,
}

impl QueuedTransaction {
    pub(crate) fn enqueue(&mut self, step: TxnStep) -> Result<Reply, Reply> {
        if self.steps.len() >= TRANSACTION_OPERATIONS_MAX {
            let limit = TRANSACTION_OPERATIONS_MAX;
            let message = format!("a transaction can contain at most {limit} commands");
            return Err(errors::too_large(message));
        }
        self.steps.push(step);
        Ok(Reply::Status("QUEUED"))
    }
}

/// The buffered changes and the replies that a transaction's commands have produced, before the
/// commit.
#[derive(Debug)]
pub(crate) struct UncommittedResult {
    pub(crate) overlay: TxnOverlay,
    pub(crate) replies: Vec<Reply>,
    /// The replies to blind increments (of counters that were not read first), as pairs of reply
    /// index and key. These replies do not yet include the counter's previous value, which only the
    /// commit returns.
    pub(super) blind_sums: Vec<(usize, Bytes)>,
    /// The messages that each command has published.
    pub(super) published: Vec<Vec<Published>>,
}

/// Runs a transaction's commands in order, buffering their changes in `overlay`. Stops early if a
/// command aborts the entire transaction.
pub(super) fn run_steps(
    steps: &[TxnStep],
    mut overlay: TxnOverlay,
    deadline: Instant,
) -> UncommittedResult {
    let mut replies = Vec::with_capacity(steps.len());
    let (mut blind_sums, mut published) = (Vec::new(), Vec::new());
    for step in steps {
        let reply = step.run(&mut overlay, deadline);
        blind_sums.extend(
            overlay
                .take_last_blind_key()
                .map(|key| (replies.len(), key)),
        );
        replies.push(reply);
        let messages = overlay.publisher.as_mut().map(Publisher::take_messages);
        published.push(messages.unwrap_or_default());
        if overlay.abort_error.is_some() {
            break;
        }
    }
    UncommittedResult {
        overlay,
        replies,
        blind_sums,
        published,
    }
}

impl UncommittedResult {
    /// Returns the final replies. For each counter that was incremented without being read, its
    /// value before the commit (from `previous`) is added to the reply.
    pub(super) fn into_replies(mut self, previous: &BTreeMap<Bytes, i64>) -> Vec<Reply> {
        for (index, key) in self.blind_sums {
            let base = previous.get(&key).copied().unwrap_or_default();
            if let Some(Reply::Number(sum)) = self.replies.get_mut(index) {
                *sum = sum.saturating_add(base);
            }
        }
        self.replies
    }
}
