//! Caches the commands that this replica has proposed until it applies them, so that it does not
//! have to decode its own entries.
//!
//! The cache is bounded by the encoded size of the entries. A command that does not fit is decoded
//! from its entry.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

use crate::limits::PROPOSAL_CACHE_BYTES_MAX;
use crate::log::command::Command;

/// A proposed command, with the position and size of its log entry.
struct CachedProposal {
    index: u64,
    term: u64,
    bytes: usize,
    command: Command,
}

/// The commands that this replica has proposed and not yet applied, in proposal order.
#[derive(Default)]
pub(in crate::consensus) struct ProposalCache {
    entries: VecDeque<CachedProposal>,
    bytes: usize,
}

impl ProposalCache {
    /// Caches a command that was proposed as an entry of size `bytes`, unless the cache is full.
    pub(in crate::consensus) fn add(
        &mut self,
        index: u64,
        term: u64,
        bytes: usize,
        command: Command,
    ) {
        if self.bytes.saturating_add(bytes) <= PROPOSAL_CACHE_BYTES_MAX {
            self.bytes += bytes;
            self.entries.push_back(CachedProposal {
                index,
                term,
                bytes,
                command,
            });
        }
    }

    /// Returns the cached commands.
    pub(in crate::consensus) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.entries.iter().map(|cached| &cached.command)
    }

    /// Removes and returns the command of `entry`, which is about to be applied. Returns `None` if
    /// it is not cached, for example because another leader replaced the entry.
    pub(in crate::consensus) fn take(&mut self, entry: &Entry) -> Option<Command> {
        while let Some(cached) = self
            .entries
            .pop_front_if(|cached| cached.index <= entry.index)
        {
            self.bytes -= cached.bytes;
            if (cached.index, cached.term) == (entry.index, entry.term) {
                return Some(cached.command);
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

    fn take(cache: &mut ProposalCache, index: u64, term: u64) -> Option<u64> {
        let entry = Entry {
            index,
            term,
            ..Entry::default()
        };
        cache.take(&entry).map(|command| command.hlc.0)
    }

    #[test]
    fn command_is_returned_only_for_its_own_index_and_term() {
        let mut cache = ProposalCache::default();
        for (index, term) in [(5, 2), (6, 2), (7, 2), (7, 4)] {
            cache.add(index, term, 10, command(index * 10 + term));
        }
        assert_eq!(take(&mut cache, 5, 2), Some(52));
        assert_eq!(
            take(&mut cache, 6, 3),
            None,
            "another leader has replaced it"
        );
        assert_eq!(take(&mut cache, 7, 4), Some(74));
        assert_eq!((cache.bytes, cache.entries.len()), (0, 0));
    }

    #[test]
    fn command_is_not_cached_when_the_cache_is_full() {
        let mut cache = ProposalCache::default();
        cache.add(1, 1, PROPOSAL_CACHE_BYTES_MAX, command(1));
        cache.add(2, 1, 1, command(2));
        assert_eq!(take(&mut cache, 1, 1), Some(1));
        assert_eq!(take(&mut cache, 2, 1), None);
    }
}
