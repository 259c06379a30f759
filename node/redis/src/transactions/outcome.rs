//! The result of a transaction, and of a try to run one.

use meridian_proto::peer::v1::Published;

use crate::protocol::reply::Reply;

/// The outcome of a transaction that has not failed.
#[derive(Debug, Default)]
pub(crate) struct TxnOutcome {
    /// The reply to each command, or `None` if a watched key has changed.
    pub(crate) replies: Option<Vec<Reply>>,
    /// The messages that each command has published. The client's own node sends them, so that they stay
    /// in order with its other messages.
    pub(crate) published: Vec<Vec<Published>>,
    pub(crate) has_written: bool,
    /// Whether it has met other transactions on its keys.
    pub(super) was_contended: bool,
}

impl TxnOutcome {
    /// Removes and returns the outcome of the commands from `index` on, which another client has sent.
    pub(super) fn split_off(&mut self, index: usize) -> Self {
        fn tail<T>(items: &mut Vec<T>, index: usize) -> Vec<T> {
            items.split_off(index.min(items.len()))
        }

        self.was_contended = true;
        Self {
            replies: self.replies.as_mut().map(|replies| tail(replies, index)),
            published: tail(&mut self.published, index),
            ..*self
        }
    }
}

/// How far a transaction may go before it returns to its caller without an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Persistence {
    /// It returns instead of reading a key, or after a conflict.
    WithoutReads,
    /// It reads its keys, and returns instead of committing.
    WithoutCommit,
    /// It returns after a conflict.
    UntilConflict,
    /// It retries conflicts, unless another node is the sequencer or half of its time has passed. Its caller
    /// then retries it.
    WhileSequencer,
    /// It retries conflicts, and fails when too little time is left.
    UntilDeadline,
}

/// The result of running a transaction with some [`Persistence`]. Only `Done` has had any effect.
#[derive(Debug)]
pub(crate) enum TxnProgress {
    Done(TxnOutcome),
    /// It has returned before its reads or its commit.
    Stopped,
    Conflicted,
}

impl TxnProgress {
    /// Returns the outcome of a transaction that ran [`Persistence::UntilDeadline`].
    pub(super) fn into_outcome(self) -> Result<TxnOutcome, Reply> {
        match self {
            Self::Done(outcome) => Ok(outcome),
            Self::Stopped | Self::Conflicted => Err(contended_error()),
        }
    }
}

pub(super) fn contended_error() -> Reply {
    let message = "CONTENDED other clients kept modifying the keys, so every retry by the server failed; nothing was done";
    Reply::error(message)
}
