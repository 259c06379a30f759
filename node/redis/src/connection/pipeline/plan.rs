//! The commands of a pipeline, and the selection of those that run next.

use bytes::Bytes;
use meridian_proto::kv::v1 as kv;

use super::order::Place;
use super::replies::HeldReplies;
use crate::commands::{CommandFn, KeySpec, MemberFormat};
use crate::connection::fast_path::FastPathCommand;
use crate::transactions::steps::TxnStep;

/// Commands that have been taken from the input, and whose replies have not all been sent.
#[derive(Default)]
pub(crate) struct Pipeline {
    pub(super) commands: Vec<Command>,
    pub(super) replies: HeldReplies,
    /// Whether a round has run, so that the relative expiry times of the planned writes are out of date.
    pub(super) has_run: bool,
}

pub(super) struct Command {
    /// The name in the command table.
    pub(super) name: &'static str,
    pub(super) key_count: usize,
    pub(super) args: Vec<Bytes>,
    pub(super) size_bytes: usize,
    pub(super) work: Work,
    pub(super) place: Place,
}

pub(super) enum Work {
    /// A single operation.
    Write(Box<FastPathCommand>),
    RangeRemoval(Box<kv::MemberOp>, MemberFormat),
    Read(KeySpec, CommandFn),
    Transaction(TxnStep),
    /// The `EXEC` of these steps.
    Block(Vec<TxnStep>),
    /// The reply is known, or the operation has been sent.
    None,
}

impl Command {
    /// Returns the number of values that a read is expected to return.
    pub(super) fn weight(&self) -> usize {
        self.key_count.max(1)
    }

    pub(super) fn is_read(&self) -> bool {
        match &self.work {
            Work::Read(..) => true,
            Work::Block(steps) => steps.iter().all(TxnStep::is_read_only),
            Work::Write(_) | Work::RangeRemoval(..) | Work::Transaction(_) | Work::None => false,
        }
    }

    /// Returns the steps that execute the command in a transaction.
    pub(super) fn steps(&self) -> Vec<TxnStep> {
        match &self.work {
            Work::Read(keys, run) => vec![TxnStep::Data {
                args: self.args.clone(),
                keys: *keys,
                run: *run,
            }],
            Work::Transaction(step) => vec![step.clone()],
            Work::Block(steps) => steps.clone(),
            Work::Write(_) | Work::RangeRemoval(..) | Work::None => Vec::new(),
        }
    }
}

impl Pipeline {
    pub(crate) const fn len(&self) -> usize {
        self.commands.len()
    }

    /// Returns the commands that have no reply yet, with their indexes.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (usize, &Command)> + Clone {
        let commands = self.commands.iter().enumerate().skip(self.replies.sent());
        commands.filter(|(index, _)| !self.replies.has(*index))
    }

    /// Returns the commands that run next, by unit. If the replies take too much memory, that is only the one that holds them back.
    pub(super) fn next_round(&self, is_full: bool) -> Vec<(Place, usize)> {
        let places = self
            .unfinished()
            .map(|(index, command)| (command.place, index));
        if is_full {
            return places.take(1).collect();
        }

        let round = places.clone().map(|(place, _)| place.round).min();
        let mut places: Vec<_> = places
            .filter(|(place, _)| Some(place.round) == round)
            .collect();
        places.sort_unstable_by_key(|(place, index)| (place.unit, *index));
        places
    }
}
