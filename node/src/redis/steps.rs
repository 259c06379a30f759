//! The steps of a transaction. They run in order on one overlay, so each step sees the changes of
//! the earlier steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use meridian_core::limits::TRANSACTION_OPERATIONS_MAX;

use super::commands::{self, Keys, Run, Words};
use super::reply::Reply;
use super::scripts::{Call, machine};
use super::view::View;

/// One command of a transaction.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Data {
        words: Vec<Bytes>,
        keys: Keys,
        run: Run,
    },
    Script(Arc<Call>),
    /// A command whose reply was already computed when it was queued.
    Said(Reply),
}

impl Step {
    fn run(&self, view: &mut View, until: Instant) -> Reply {
        match self {
            Self::Data { words, run, .. } => {
                run(view, Words(words)).unwrap_or_else(|refused| refused)
            }
            Self::Script(call) => {
                let (after, reply) = machine::run(call, std::mem::take(view), until);
                *view = after;
                view.time_us += 1;
                reply
            }
            Self::Said(reply) => reply.clone(),
        }
    }

    /// Returns the keys that the step names in its arguments.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (of_data, of_script) = match self {
            Self::Data { words, keys, .. } => (Some(keys.of(words)), &[][..]),
            Self::Script(call) => (None, &call.keys[..]),
            Self::Said(_) => (None, &[][..]),
        };
        of_data.into_iter().flatten().chain(of_script)
    }

    pub(super) const fn is_script(&self) -> bool {
        matches!(self, Self::Script(_))
    }

    pub(super) fn reads_only(&self) -> bool {
        match self {
            Self::Data { words, .. } => {
                let name = words.first().map_or(&[][..], |name| &name[..]);
                commands::reads_only(name)
            }
            Self::Script(call) => call.reads_only(),
            Self::Said(_) => true,
        }
    }
}

/// The commands that a client has queued between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub(super) steps: Vec<Step>,
    /// Whether a command was rejected while being queued, so that `EXEC` must reject the entire
    /// transaction.
    pub(super) is_broken: bool,
}

impl Gathered {
    pub(super) fn take(&mut self, step: Step) -> Result<Reply, Reply> {
        if self.steps.len() >= TRANSACTION_OPERATIONS_MAX {
            let limit = TRANSACTION_OPERATIONS_MAX;
            let message = format!("ERR a transaction can contain at most {limit} commands");
            return Err(Reply::error(message));
        }
        self.steps.push(step);
        Ok(Reply::Status("QUEUED"))
    }
}

/// The result of running the steps of a transaction, before the commit.
#[derive(Debug)]
pub(super) struct CarriedOut {
    pub(super) view: View,
    pub(super) replies: Vec<Reply>,
    /// The replies to blind increments, as pairs of reply index and key. Each of these replies does
    /// not yet include the key's previous value.
    pub(super) sums: Vec<(usize, Bytes)>,
}

/// Runs the steps in order. Stops early if a step aborts the entire transaction.
pub(super) fn carry_out(steps: &[Step], mut view: View, until: Instant) -> CarriedOut {
    let mut replies = Vec::with_capacity(steps.len());
    let mut sums = Vec::new();
    for step in steps {
        let reply = step.run(&mut view, until);
        sums.extend(view.take_unseen_sum().map(|key| (replies.len(), key)));
        replies.push(reply);
        if view.refusal.is_some() {
            break;
        }
    }
    CarriedOut {
        view,
        replies,
        sums,
    }
}

impl CarriedOut {
    /// Returns the final replies, after adding each key's previous value from `previous` to the
    /// replies to blind increments.
    pub(super) fn told(mut self, before: &BTreeMap<Bytes, i64>) -> Vec<Reply> {
        for (place, key) in self.sums {
            let held = before.get(&key).copied().unwrap_or_default();
            if let Some(Reply::Number(sum)) = self.replies.get_mut(place) {
                *sum = sum.saturating_add(held);
            }
        }
        self.replies
    }
}
