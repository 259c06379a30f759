//! Caches the commands that this replica has proposed until it applies them, so that it does not
//! have to decode its own entries.
//!
//! The cache is bounded by the encoded size of the entries. A command that does not fit is decoded
//! from its entry.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

use crate::limits::PROPOSED_BYTES_MAX;
use crate::log::command::Command;

/// A proposed command, with the position and size of its log entry.
struct Known {
    index: u64,
    term: u64,
    bytes: usize,
    command: Command,
}

/// The commands that this replica has proposed and not yet applied, in proposal order.
#[derive(Default)]
pub(super) struct Proposed {
    known: VecDeque<Known>,
    bytes: usize,
}

impl Proposed {
    /// Caches a command that was proposed as an entry of size `bytes`, unless the cache is full.
    pub(super) fn add(&mut self, index: u64, term: u64, bytes: usize, command: Command) {
        if self.bytes.saturating_add(bytes) <= PROPOSED_BYTES_MAX {
            self.bytes += bytes;
            self.known.push_back(Known {
                index,
                term,
                bytes,
                command,
            });
        }
    }

    /// Removes and returns the command of `entry`, which is about to be applied. Returns `None` if
    /// it is not cached, for example because another leader replaced the entry.
    pub(super) fn take(&mut self, entry: &Entry) -> Option<Command> {
        while let Some(known) = self.known.pop_front_if(|known| known.index <= entry.index) {
            self.bytes -= known.bytes;
            if (known.index, known.term) == (entry.index, entry.term) {
                return Some(known.command);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use meridian_causal::Hlc;

    use super::*;

    fn command(hlc: u64) -> Command {
        Command {
            hlc: Hlc(hlc),
            agreed_ms: None,
            ops: Vec::new(),
        }
    }

    fn take(proposed: &mut Proposed, index: u64, term: u64) -> Option<u64> {
        let entry = Entry {
            index,
            term,
            ..Entry::default()
        };
        proposed.take(&entry).map(|command| command.hlc.0)
    }

    #[test]
    fn a_command_is_found_for_its_own_entry_and_for_no_other() {
        let mut proposed = Proposed::default();
        for (index, term) in [(5, 2), (6, 2), (7, 2), (7, 4)] {
            proposed.add(index, term, 10, command(index * 10 + term));
        }
        assert_eq!(take(&mut proposed, 5, 2), Some(52));
        assert_eq!(
            take(&mut proposed, 6, 3),
            None,
            "another leader has replaced it"
        );
        assert_eq!(take(&mut proposed, 7, 4), Some(74));
        assert_eq!((proposed.bytes, proposed.known.len()), (0, 0));
    }

    #[test]
    fn no_more_is_kept_than_there_is_room_for() {
        let mut proposed = Proposed::default();
        proposed.add(1, 1, PROPOSED_BYTES_MAX, command(1));
        proposed.add(2, 1, 1, command(2));
        assert_eq!(take(&mut proposed, 1, 1), Some(1));
        assert_eq!(take(&mut proposed, 2, 1), None);
    }
}
