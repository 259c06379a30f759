//! Assigns the commands of a pipeline to rounds.
//!
//! A command follows the earlier ones on its keys, and a script, which may use any key, follows and precedes all. Programs
//! also rely on some orders between keys, which [`WriteKind`] describes. A transaction that would follow only one other joins
//! it instead, in one *unit*, so a chain of them takes one commit.

use std::cmp::Ordering;
use std::collections::HashMap;

use bytes::Bytes;

use crate::limits::REDIS_BATCH_FOLLOWERS_MAX;

/// How a command is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Execution {
    /// Concurrent reads of one key could see its states in reverse.
    Read,
    /// An operation that the service keeps in order with the others of its kind on the same key.
    OrderedWrite,
    /// Any other write that is not a transaction.
    LoneWrite,
    Transaction,
    Script,
}

/// What a write may tell other clients about the writes before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteKind {
    Plain,
    /// Adds to a set or a sorted set, which may be an index or a schedule.
    Add,
    /// Adds to a list, which may be a queue.
    Push,
    /// Removes a key, which may be a lock.
    Delete,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) round: usize,
    /// Units are numbered in the order of their first commands.
    pub(super) unit: usize,
}

/// The first round in which a command can run.
#[derive(Clone, Copy, Debug, Default)]
struct Bound {
    round: usize,
    /// Set if it must follow only this unit of the round before.
    sole_unit: Option<usize>,
}

/// The last command on a key.
struct KeyUse {
    place: Place,
    execution: Execution,
    last_write: Option<WriteKind>,
}

/// The constraints that the commands so far put on the next one.
#[derive(Default)]
pub(super) struct Order {
    keys: HashMap<Bytes, KeyUse>,
    /// The execution of each unit's first command, and its number of followers.
    units: Vec<(Execution, usize)>,
    after_kind: [Bound; 4],
    after_scripts: Bound,
    after_all: Bound,
}

impl WriteKind {
    pub(super) fn of(command: &str) -> Self {
        match command {
            "sadd" | "smove" | "zadd" | "zincrby" => Self::Add,
            "lpush" | "rpush" | "lpushx" | "rpushx" | "linsert" | "lmove" | "rpoplpush"
            | "blmove" | "brpoplpush" => Self::Push,
            "del" | "unlink" | "delex" | "getdel" | "rename" | "renamenx" => Self::Delete,
            _ => Self::Plain,
        }
    }

    /// Returns the kinds of earlier writes that must have taken effect.
    const fn awaited(self) -> &'static [Self] {
        match self {
            Self::Plain => &[],
            Self::Add => &[Self::Plain, Self::Delete],
            Self::Push => &[Self::Plain, Self::Add, Self::Delete],
            Self::Delete => &[Self::Plain, Self::Add, Self::Push],
        }
    }
}

impl Bound {
    const fn after(place: Place) -> Self {
        Self {
            round: place.round + 1,
            sole_unit: Some(place.unit),
        }
    }

    fn raise(&mut self, other: Self) {
        match other.round.cmp(&self.round) {
            Ordering::Greater => *self = other,
            Ordering::Equal if other.sole_unit != self.sole_unit => self.sole_unit = None,
            Ordering::Equal | Ordering::Less => {}
        }
    }
}

impl Order {
    /// Places the next command. `uses` has its keys, each with the kind of write unless it is only read.
    pub(super) fn place<'k>(
        &mut self,
        execution: Execution,
        uses: impl Iterator<Item = (&'k Bytes, Option<WriteKind>)> + Clone,
    ) -> Place {
        let mut bound = if execution == Execution::Script {
            self.after_all
        } else {
            self.after_scripts
        };
        for (key, kind) in uses.clone() {
            if let Some(last) = self.keys.get(key) {
                let mut after = Bound::after(last.place);
                after.round -=
                    usize::from([execution, last.execution] == [Execution::OrderedWrite; 2]);
                bound.raise(after);
            }
            for awaited in kind.into_iter().flat_map(WriteKind::awaited) {
                bound.raise(*self.after(*awaited));
            }
        }

        let place = self.join(execution, bound).unwrap_or_else(|| {
            self.units.push((execution, 0));
            Place {
                round: bound.round,
                unit: self.units.len() - 1,
            }
        });
        self.after_all.raise(Bound::after(place));
        if execution == Execution::Script {
            self.after_scripts = Bound::after(place);
        }
        for (key, kind) in uses {
            self.record(key, kind, place, execution);
        }
        place
    }

    /// Adds a command to the only unit that it must follow, if the two can be one transaction.
    fn join(&mut self, execution: Execution, bound: Bound) -> Option<Place> {
        use Execution::{Read, Script, Transaction};

        let unit = bound.sole_unit?;
        let (first, followers) = self.units.get_mut(unit)?;
        let can_join = matches!(
            (*first, execution),
            (Read, Read) | (Transaction | Script, Read | Transaction | Script)
        );
        (can_join && *followers < REDIS_BATCH_FOLLOWERS_MAX).then(|| {
            *followers += 1;
            Place {
                round: bound.round - 1,
                unit,
            }
        })
    }

    fn record(&mut self, key: &Bytes, kind: Option<WriteKind>, place: Place, execution: Execution) {
        let new = KeyUse {
            place,
            execution,
            last_write: None,
        };
        let last = self.keys.entry(key.clone()).or_insert(new);
        (last.place, last.execution) = (place, execution);

        // The `LTRIM` or `EXPIRE` that completes a push must not hold back the push to the next key.
        let kind = match (kind, last.last_write) {
            (None, _) => return,
            (Some(WriteKind::Plain), Some(completed @ (WriteKind::Add | WriteKind::Push))) => {
                completed
            }
            (Some(kind), _) => kind,
        };
        last.last_write = Some(kind);
        self.after(kind).raise(Bound::after(place));
    }

    const fn after(&mut self, kind: WriteKind) -> &mut Bound {
        let [plain, add, push, delete] = &mut self.after_kind;
        match kind {
            WriteKind::Plain => plain,
            WriteKind::Add => add,
            WriteKind::Push => push,
            WriteKind::Delete => delete,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places(pipeline: &str) -> Vec<Place> {
        let mut order = Order::default();
        let place = |command: &str| {
            let mut words = command.split(' ');
            let name = words.next().unwrap();
            let execution = match name {
                "get" | "mget" => Execution::Read,
                "del" | "ltrim" => Execution::LoneWrite,
                "append" | "lmove" => Execution::Transaction,
                "eval" => Execution::Script,
                _ => Execution::OrderedWrite,
            };
            let kind = (execution != Execution::Read).then(|| WriteKind::of(name));
            let keys: Vec<Bytes> = words.map(|key| key.to_owned().into()).collect();
            order.place(execution, keys.iter().map(|key| (key, kind)))
        };
        pipeline.split("; ").map(place).collect()
    }

    fn rounds(pipeline: &str) -> Vec<usize> {
        places(pipeline).iter().map(|place| place.round).collect()
    }

    fn units(pipeline: &str) -> Vec<usize> {
        places(pipeline).iter().map(|place| place.unit).collect()
    }

    #[test]
    fn conflict_delays_only_its_own_key() {
        assert_eq!(
            rounds("set k; get k; set j; get j; set k; set k; append i"),
            [0, 1, 0, 1, 2, 2, 0]
        );
        assert_eq!(rounds("del a; del b; del a; set b"), [0, 0, 1, 1]);
    }

    #[test]
    fn push_add_and_delete_follow_other_kinds_of_writes() {
        assert_eq!(rounds("hset a; lpush q; hset b; lpush q"), [0, 1, 0, 1]);
        assert_eq!(
            rounds("hset a; sadd s; lpush q; del lock; get b"),
            [0, 1, 2, 3, 0]
        );
        assert_eq!(rounds("sadd s; lpush q; sadd s; lpush q"), [0, 1, 0, 1]);
    }

    #[test]
    fn upkeep_of_one_list_does_not_delay_the_next() {
        assert_eq!(
            rounds("lpush a; ltrim a; expire a; lpush b; ltrim b; expire b"),
            [0, 1, 2, 0, 1, 2]
        );
    }

    #[test]
    fn script_follows_and_precedes_everything() {
        assert_eq!(rounds("set a; get b; eval; set c; get a"), [0, 0, 1, 2, 1]);
        assert_eq!(
            units("append a; append b; eval; eval; get c"),
            [0, 1, 2, 2, 2]
        );
    }

    #[test]
    fn reads_of_one_key_are_one_unit_that_no_write_joins() {
        assert_eq!(
            units("get a; get b; get a; append a; mget a b"),
            [0, 1, 0, 2, 2]
        );
        assert_eq!(rounds("get a; get b; mget a b"), [0, 0, 1]);
    }

    #[test]
    fn unit_has_a_limited_size() {
        let rounds = rounds(&vec!["eval"; REDIS_BATCH_FOLLOWERS_MAX + 2].join("; "));
        assert_eq!(rounds[REDIS_BATCH_FOLLOWERS_MAX..], [0, 1]);
    }
}
