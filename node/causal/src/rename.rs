//! Reassigns writes to a new actor: the dot (I, n) becomes (J, n − above), everywhere and
//! atomically.
//!
//! A group needs this when it detects that it is running on an old copy of its store, because it
//! has then reused dots that other zones associate with different writes. If the dots are renamed
//! consistently in sets, contexts and effects, the writes keep their identity and their causal
//! relationship to all other writes.

use crate::count::{End, Line};
use crate::life::{Ends, Given};
use crate::{CausalContext, Content, Dot, Incarnation, Sibling, SiblingSet, Tally, VersionVector};

/// A mapping that moves the later writes of one actor to a new actor. It is injective as long as no
/// other write uses `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renaming {
    /// The actor whose writes are reassigned.
    pub from: Incarnation,
    /// Only writes with a sequence number greater than this are reassigned.
    pub above: u64,
    /// The actor that receives the writes, renumbered from 1.
    pub to: Incarnation,
}

/// The point at which a renaming splits the old actor's counter total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parted {
    /// The old actor's total at the split point.
    pub total: i64,
    /// Whether the renamed increments continue that total, rather than start a new one after a
    /// reset.
    pub goes_on: bool,
}

impl Renaming {
    /// Returns the dot that identifies the same write after the renaming.
    pub fn dot(self, dot: Dot) -> Dot {
        match dot.counter.checked_sub(self.above) {
            Some(counter) if counter > 0 && dot.incarnation == self.from => {
                Dot::new(self.to, counter)
            }
            Some(_) | None => dot,
        }
    }

    /// Returns a vector that covers the same writes as `vector`, under their new dots.
    pub fn vector(self, vector: &VersionVector) -> VersionVector {
        let mut renamed = VersionVector::new();
        for (incarnation, counter) in vector.iter() {
            let dot = self.dot(Dot::new(incarnation, counter));
            renamed.advance(dot.incarnation, dot.counter);
            if dot.incarnation != incarnation && self.above > 0 {
                renamed.advance(incarnation, self.above);
            }
        }
        renamed
    }

    /// Returns a context that covers the same writes as `context`, under their new dots.
    pub fn context(self, context: &CausalContext) -> CausalContext {
        let mut renamed = CausalContext::from_vector(self.vector(context.vector()));
        for dot in context.dots() {
            renamed.insert(self.dot(*dot));
        }
        renamed
    }

    /// Returns `content` with the renaming applied to its counter state.
    ///
    /// `split` is the point at which the old actor's total ends. Pass `None` if that is no longer
    /// known; only the latest increment is then attributed to the new actor.
    pub fn content(self, content: &Content, parted: Option<Parted>) -> Content {
        let tally = |tally: &Tally| Box::new(self.tally(tally, parted));
        match content {
            Content::Count(count) => Content::Count(tally(count)),
            Content::CountEnded(count) => Content::CountEnded(tally(count)),
            Content::ValueOver(value, seen) => Content::ValueOver(value.clone(), tally(seen)),
            Content::TombstoneOver(seen) => Content::TombstoneOver(tally(seen)),
            Content::Value(_)
            | Content::Tombstone
            | Content::Add(_)
            | Content::AddAndExpire(_)
            | Content::Same
            | Content::Fields(_)
            | Content::Map(_)
            | Content::Nothing => content.clone(),
        }
    }

    fn tally(self, old: &Tally, parted: Option<Parted>) -> Tally {
        let mut renamed = old.clone();
        if let Some(base) = &mut renamed.base {
            base.dot = self.dot(base.dot);
        }
        renamed.life.ends = self.ends(&old.life.ends);
        let line = old.lines.get(&self.from);
        let end = old.ended.get(&self.from);
        let line = line.filter(|line| line.upto > self.above);
        let end = end.filter(|end| end.upto > self.above);
        if line.is_none() && end.is_none() {
            return renamed;
        }
        let guessed = Parted {
            total: line.map_or(0, |line| line.total.wrapping_sub(line.last)),
            goes_on: line.is_some_and(|line| line.since <= self.above),
        };
        let parted = parted.unwrap_or(guessed);
        let before = if parted.goes_on { parted.total } else { 0 };
        let before = |since: u64| if since <= self.above { before } else { 0 };
        let since = |since: u64| since.saturating_sub(self.above).max(1);
        renamed.lines.remove(&self.from);
        if let Some(line) = line {
            let moved = Line {
                since: since(line.since),
                upto: line.upto - self.above,
                total: line.total.wrapping_sub(before(line.since)),
                last: line.last,
            };
            renamed.lines.insert(self.to, moved);
        }
        if let Some(end) = end {
            let moved = End {
                since: since(end.since),
                upto: end.upto - self.above,
                total: end.total.wrapping_sub(before(end.since)),
            };
            renamed.ended.insert(self.to, moved);
            renamed.ended.remove(&self.from);
        }
        let goes_on = line.filter(|line| line.since <= self.above);
        if let Some(line) = goes_on {
            let (upto, total) = (self.above, before(line.since));
            let kept = Line {
                upto,
                total,
                ..*line
            };
            renamed.lines.insert(self.from, kept);
        } else if self.above > 0 {
            let known = End {
                since: 1,
                upto: self.above,
                total: parted.total,
            };
            renamed.ended.entry(self.from).or_insert(known);
        }
        renamed.settled()
    }

    /// Applies the renaming to expiry times. If the old actor's entry moves, any expiry that it had
    /// set before is no longer known.
    fn ends(self, old: &Ends) -> Ends {
        let renamed = old.given.iter().map(|(group, given)| {
            let dot = self.dot(Dot::new(*group, given.by));
            let by = dot.counter;
            (dot.incarnation, Given { by, ..*given })
        });
        Ends {
            given: renamed.collect(),
            ..*old
        }
    }

    /// Derives the split point of a key's counter from `first`, the content of the old actor's
    /// first write to the key beyond `above`.
    pub fn parted(self, first: &Content) -> Option<Parted> {
        let tally = first.tally()?;
        let line = tally.lines.get(&self.from);
        if let Some(line) = line.filter(|line| line.since <= self.above) {
            let since = if line.upto > self.above { line.last } else { 0 };
            return Some(Parted {
                total: line.total.wrapping_sub(since),
                goes_on: true,
            });
        }
        Some(Parted {
            total: tally.ended.get(&self.from).map_or(0, |end| end.total),
            goes_on: false,
        })
    }

    /// Returns a set with the same writes under their new dots. See [`Renaming::rename_content`]
    /// for `split`.
    pub fn set(self, set: &SiblingSet, parted: Option<Parted>) -> SiblingSet {
        let siblings = set.siblings().iter().map(|sibling| Sibling {
            dot: self.dot(sibling.dot),
            content: self.content(&sibling.content, parted),
            ..sibling.clone()
        });
        let mut siblings: Vec<Sibling> = siblings.collect();
        siblings.sort_by_key(|sibling| sibling.dot);
        SiblingSet::of_parts(self.context(set.context()), siblings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Hlc, ZoneId};

    const A: Incarnation = Incarnation::from_raw(1);
    const B: Incarnation = Incarnation::from_raw(2);
    const NEW: Incarnation = Incarnation::from_raw(9);
    const RENAMING: Renaming = Renaming {
        from: A,
        above: 5,
        to: NEW,
    };

    #[test]
    fn writes_above_are_counted_anew_and_all_others_keep_their_names() {
        assert_eq!(RENAMING.dot(Dot::new(A, 6)), Dot::new(NEW, 1));
        for kept in [Dot::new(A, 5), Dot::new(A, 1), Dot::new(B, 6)] {
            assert_eq!(RENAMING.dot(kept), kept);
        }
    }

    #[test]
    fn a_context_covers_the_same_writes_by_their_new_names() {
        let mut context = CausalContext::from_vector(VersionVector::from_iter([(A, 3), (B, 9)]));
        for counter in [5, 6, 8] {
            context.insert(Dot::new(A, counter));
        }
        let renamed = RENAMING.context(&context);
        for counter in 1..12 {
            for incarnation in [A, B] {
                let dot = Dot::new(incarnation, counter);
                assert_eq!(renamed.covers(RENAMING.dot(dot)), context.covers(dot));
            }
        }
        let whole = CausalContext::from_vector(VersionVector::from_iter([(A, 8)]));
        assert_eq!(
            RENAMING.context(&whole),
            CausalContext::from_vector(VersionVector::from_iter([(A, 5), (NEW, 3)]))
        );
        let from_start = Renaming {
            above: 0,
            ..RENAMING
        };
        assert_eq!(
            from_start.context(&whole),
            CausalContext::from_vector(VersionVector::from_iter([(NEW, 8)]))
        );
    }

    #[test]
    fn siblings_stay_sorted_by_their_new_names() {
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
            };
            set.apply(sibling, &CausalContext::new(), &VersionVector::new());
        }
        let renamed = Renaming { to, ..RENAMING }.set(&set, None);
        let dots: Vec<Dot> = renamed.siblings().iter().map(|s| s.dot).collect();
        assert_eq!(dots, [Dot::new(to, 2), Dot::new(A, 4), Dot::new(B, 1)]);
    }
}
