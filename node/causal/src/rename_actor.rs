//! Reassigns the later writes of one writer id (actor) to a new one: the dot (I, n) with n > above
//! becomes (J, n − above), everywhere and atomically.
//!
//! A shard's Raft group needs this when it detects that it is running on an old copy of its store,
//! because it has then reused dots that other zones associate with different writes. If the dots
//! are renamed consistently in sibling sets, causal contexts and the writes queued for replication,
//! the writes keep their identity and their causal relationship to all other writes.

use crate::counter::lifetime::{ActorExpiry, ExpiryByActor};
use crate::counter::{ActorTotal, ResetPoint};
use crate::{
    CausalContext, Clear, Content, CounterState, Dot, Incarnation, Sibling, SiblingSet, TtlTargets,
    VersionVector,
};

/// A mapping that moves the later writes of one writer id to a new one, and renumbers them. It is
/// injective as long as no other write uses `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActorRenaming {
    /// The writer id whose writes are reassigned.
    pub from: Incarnation,
    /// Only writes with a sequence number greater than this are reassigned.
    pub above: u64,
    /// The new writer id, under which the reassigned writes are renumbered from 1.
    pub to: Incarnation,
}

/// Describes how to divide a writer's sum of increments to a counter when its later writes move to
/// a new writer id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncrementSplit {
    /// The sum of the increments that stay with the old writer id.
    pub total: i64,
    /// Whether the increments that move to the new writer id were added on top of `total`, rather
    /// than starting a new sum after the counter was reset.
    pub continues: bool,
}

impl ActorRenaming {
    /// Returns the dot that identifies the same write after the renaming.
    pub fn rename_dot(self, dot: Dot) -> Dot {
        match dot.counter.checked_sub(self.above) {
            Some(counter) if counter > 0 && dot.incarnation == self.from => {
                Dot::new(self.to, counter)
            }
            Some(_) | None => dot,
        }
    }

    /// Returns a vector that covers the same writes as `vector`, under their new dots.
    pub fn rename_vector(self, vector: &VersionVector) -> VersionVector {
        let mut renamed = VersionVector::new();
        for (incarnation, counter) in vector.iter() {
            let dot = self.rename_dot(Dot::new(incarnation, counter));
            renamed.advance(dot.incarnation, dot.counter);
            if dot.incarnation != incarnation && self.above > 0 {
                renamed.advance(incarnation, self.above);
            }
        }
        renamed
    }

    /// Returns a clear that deletes the same versions as `clear`, under their new dots.
    pub fn rename_clear(self, clear: &Clear) -> Clear {
        Clear {
            covered: self.rename_vector(&clear.covered),
            before_ms: clear.before_ms,
        }
    }

    /// Returns a context that covers the same writes as `context`, under their new dots.
    pub fn rename_context(self, context: &CausalContext) -> CausalContext {
        let mut renamed = CausalContext::from_vector(self.rename_vector(context.vector()));
        for dot in context.dots() {
            renamed.insert(self.rename_dot(*dot));
        }
        renamed
    }

    /// Returns `content` with the new writer id applied to its counter state, if it has one.
    ///
    /// `split` specifies how much of the writer's sum of increments stays with the old id. Pass
    /// `None` if that is no longer known; only the latest increment is then attributed to the new
    /// id.
    pub fn rename_content(self, content: &Content, split: Option<IncrementSplit>) -> Content {
        let tally = |tally: &CounterState| Box::new(self.rename_counter(tally, split));
        match content {
            Content::Counter(counter) => Content::Counter(tally(counter)),
            Content::CounterExpired(counter) => Content::CounterExpired(tally(counter)),
            Content::ValueWithReset(value, record) => {
                Content::ValueWithReset(value.clone(), tally(record))
            }
            Content::TombstoneWithReset(record) => Content::TombstoneWithReset(tally(record)),
            Content::Clear(clear) => Content::Clear(Box::new(self.rename_clear(clear))),
            Content::TtlChange(targets) => Content::TtlChange(Box::new(TtlTargets {
                value: targets.value.clone(),
                versions: self.rename_siblings(&targets.versions, split),
            })),
            Content::Value(_)
            | Content::Tombstone
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::SetExpiry
            | Content::Fields(_)
            | Content::Members(_)
            | Content::Map(_)
            | Content::Nothing => content.clone(),
        }
    }

    fn rename_counter(self, old: &CounterState, split: Option<IncrementSplit>) -> CounterState {
        let mut renamed = old.clone();
        if let Some(base) = &mut renamed.base {
            base.dot = self.rename_dot(base.dot);
        }
        renamed.lifetime.expiries = self.rename_expiries(&old.lifetime.expiries);
        let entry = old.totals.get(&self.from);
        let reset = old.resets.get(&self.from);
        let entry = entry.filter(|entry| entry.last_seq > self.above);
        let reset = reset.filter(|reset| reset.last_seq > self.above);
        if entry.is_none() && reset.is_none() {
            return renamed;
        }
        let guessed = IncrementSplit {
            total: entry.map_or(0, |entry| entry.total.wrapping_sub(entry.last_delta)),
            continues: entry.is_some_and(|entry| entry.first_seq <= self.above),
        };
        let split = split.unwrap_or(guessed);
        let before = if split.continues { split.total } else { 0 };
        let before = |since: u64| if since <= self.above { before } else { 0 };
        let since = |since: u64| since.saturating_sub(self.above).max(1);
        renamed.totals.remove(&self.from);
        if let Some(entry) = entry {
            let moved = ActorTotal {
                first_seq: since(entry.first_seq),
                last_seq: entry.last_seq - self.above,
                total: entry.total.wrapping_sub(before(entry.first_seq)),
                last_delta: entry.last_delta,
            };
            renamed.totals.insert(self.to, moved);
        }
        if let Some(reset) = reset {
            let moved = ResetPoint {
                first_seq: since(reset.first_seq),
                last_seq: reset.last_seq - self.above,
                total: reset.total.wrapping_sub(before(reset.first_seq)),
            };
            renamed.resets.insert(self.to, moved);
            renamed.resets.remove(&self.from);
        }
        let continued = entry.filter(|entry| entry.first_seq <= self.above);
        if let Some(entry) = continued {
            let (last_seq, total) = (self.above, before(entry.first_seq));
            let kept = ActorTotal {
                last_seq,
                total,
                ..*entry
            };
            renamed.totals.insert(self.from, kept);
        } else if self.above > 0 {
            let known = ResetPoint {
                first_seq: 1,
                last_seq: self.above,
                total: split.total,
            };
            renamed.resets.entry(self.from).or_insert(known);
        }
        renamed.normalized()
    }

    /// Applies the renaming to a counter's per-writer expiry times. If the old writer id's entry
    /// moves to the new id, any expiry that the old id had set before is no longer known.
    fn rename_expiries(self, old: &ExpiryByActor) -> ExpiryByActor {
        let renamed = old.entries.iter().map(|(actor, expiry)| {
            let dot = self.rename_dot(Dot::new(*actor, expiry.seq));
            let seq = dot.counter;
            (dot.incarnation, ActorExpiry { seq, ..*expiry })
        });
        ExpiryByActor {
            entries: renamed.collect(),
            ..*old
        }
    }

    /// Determines how much of a counter's increments stays with the old writer id. `first` is the
    /// content of the first write to the key that is reassigned. Returns `None` if it has no
    /// counter state.
    pub fn find_split(self, first: &Content) -> Option<IncrementSplit> {
        let state = first.counter_state()?;
        let entry = state.totals.get(&self.from);
        if let Some(entry) = entry.filter(|entry| entry.first_seq <= self.above) {
            let delta = if entry.last_seq > self.above {
                entry.last_delta
            } else {
                0
            };
            return Some(IncrementSplit {
                total: entry.total.wrapping_sub(delta),
                continues: true,
            });
        }
        Some(IncrementSplit {
            total: state.resets.get(&self.from).map_or(0, |reset| reset.total),
            continues: false,
        })
    }

    /// Returns a set with the same writes under their new dots. See [`ActorRenaming::rename_content`]
    /// for `split`.
    pub fn rename_set(self, set: &SiblingSet, split: Option<IncrementSplit>) -> SiblingSet {
        let siblings = self.rename_siblings(set.siblings(), split);
        SiblingSet::from_valid_parts(self.rename_context(set.context()), siblings)
    }

    fn rename_siblings(self, siblings: &[Sibling], split: Option<IncrementSplit>) -> Vec<Sibling> {
        let rename = |sibling: &Sibling| {
            let mut renamed = Sibling {
                dot: self.rename_dot(sibling.dot),
                content: self.rename_content(&sibling.content, split),
                ..sibling.clone()
            };
            if let Some(change) = &mut renamed.ttl_change {
                change.dot = self.rename_dot(change.dot);
            }
            renamed
        };

        let mut renamed: Vec<Sibling> = siblings.iter().map(rename).collect();
        renamed.sort_by_key(|sibling| sibling.dot);
        renamed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Hlc, ZoneId};

    const A: Incarnation = Incarnation::from_raw(1);
    const B: Incarnation = Incarnation::from_raw(2);
    const NEW: Incarnation = Incarnation::from_raw(9);
    const RENAMING: ActorRenaming = ActorRenaming {
        from: A,
        above: 5,
        to: NEW,
    };

    #[test]
    fn only_writes_above_the_threshold_are_renumbered() {
        assert_eq!(RENAMING.rename_dot(Dot::new(A, 6)), Dot::new(NEW, 1));
        for kept in [Dot::new(A, 5), Dot::new(A, 1), Dot::new(B, 6)] {
            assert_eq!(RENAMING.rename_dot(kept), kept);
        }
    }

    #[test]
    fn renamed_context_covers_the_same_writes() {
        let mut context = CausalContext::from_vector(VersionVector::from_iter([(A, 3), (B, 9)]));
        for counter in [5, 6, 8] {
            context.insert(Dot::new(A, counter));
        }
        let renamed = RENAMING.rename_context(&context);
        for counter in 1..12 {
            for incarnation in [A, B] {
                let dot = Dot::new(incarnation, counter);
                assert_eq!(
                    renamed.covers(RENAMING.rename_dot(dot)),
                    context.covers(dot)
                );
            }
        }
        let contiguous = CausalContext::from_vector(VersionVector::from_iter([(A, 8)]));
        assert_eq!(
            RENAMING.rename_context(&contiguous),
            CausalContext::from_vector(VersionVector::from_iter([(A, 5), (NEW, 3)]))
        );
        let from_start = ActorRenaming {
            above: 0,
            ..RENAMING
        };
        assert_eq!(
            from_start.rename_context(&contiguous),
            CausalContext::from_vector(VersionVector::from_iter([(NEW, 8)]))
        );
    }

    #[test]
    fn renamed_siblings_stay_sorted_by_dot() {
        let to = Incarnation::new(ZoneId(0), 0);
        let mut set = SiblingSet::new();
        for dot in [Dot::new(A, 4), Dot::new(A, 7), Dot::new(B, 1)] {
            let sibling = Sibling {
                dot,
                content: Content::Tombstone,
                written_at: Hlc(dot.counter),
                expires_at_ms: None,
                op_id: None,
                transaction: None,
                ttl_change: None,
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        let renamed = ActorRenaming { to, ..RENAMING }.rename_set(&set, None);
        let dots: Vec<Dot> = renamed.siblings().iter().map(|s| s.dot).collect();
        assert_eq!(dots, [Dot::new(to, 2), Dot::new(A, 4), Dot::new(B, 1)]);
    }
}
