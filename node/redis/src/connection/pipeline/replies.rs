//! The outcomes of a pipeline's commands, until those of all earlier commands have been sent.

use meridian_proto::peer::v1::Published;

use crate::backend::awaited_writes::AwaitedWrite;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The result of one command.
pub(super) struct Outcome {
    pub(super) reply: Reply,
    pub(super) write: Option<AwaitedWrite>,
    /// They are sent just before the reply, and so after every earlier write has taken effect.
    pub(super) messages: Vec<Published>,
}

#[derive(Default)]
pub(super) struct HeldReplies {
    /// The outcome of each command, with the size of its reply.
    outcomes: Vec<Option<(Outcome, usize)>>,
    sent: usize,
    bytes: usize,
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        Self {
            reply,
            write: None,
            messages: Vec::new(),
        }
    }
}

impl Outcome {
    pub(super) fn failure(error: Reply) -> Self {
        Self {
            write: errors::is_unknown(&error).then_some(AwaitedWrite::Unknown),
            ..error.into()
        }
    }
}

impl HeldReplies {
    pub(super) fn add_command(&mut self) {
        self.outcomes.push(None);
    }

    pub(super) const fn sent(&self) -> usize {
        self.sent
    }

    pub(super) const fn size_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has(&self, index: usize) -> bool {
        self.outcomes.get(index).is_some_and(Option::is_some)
    }

    pub(super) fn hold(&mut self, index: usize, outcome: Outcome) {
        if let Some(slot) = self.outcomes.get_mut(index) {
            let bytes = outcome.reply.payload_bytes();
            self.bytes += bytes;
            *slot = Some((outcome, bytes));
        }
    }

    /// Removes the next outcome in order, unless its messages have not been taken.
    pub(super) fn take_next(&mut self) -> Option<(usize, Outcome)> {
        let next = self.outcomes.get_mut(self.sent)?;
        let (outcome, bytes) = next.take_if(|(outcome, _)| outcome.messages.is_empty())?;
        self.bytes -= bytes;
        self.sent += 1;
        Some((self.sent - 1, outcome))
    }

    /// Removes the messages of the outcomes that wait for no earlier command.
    pub(super) fn take_messages(&mut self) -> Vec<Published> {
        let ready = self
            .outcomes
            .iter_mut()
            .skip(self.sent)
            .map_while(Option::as_mut);
        ready
            .flat_map(|(outcome, _)| std::mem::take(&mut outcome.messages))
            .collect()
    }
}
