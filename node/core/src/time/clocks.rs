//! The wall clock that nodes go by: what most of their clocks say, so that one which is wrong does no harm.
//!
//! Each node tells the others what its wall clock reads. Where more than half of all clocks, read at about the same time, are near one
//! another, the middle one of them is the agreed clock. It is kept, and counted on by the monotonic one, until most clocks say so
//! again: no wrong clock, no silence and no cut changes it. A node whose own clock is near the agreed one goes by its own, as what a
//! message takes is no difference.
//!
//! "At about the same time": what was heard a moment ago of a clock that has not been set for a while before. So of two clocks that are
//! wrong one after the other, the second begins to count when the first has long ceased to. Nodes that have just started ask the others
//! for the clock that these have agreed on.
//!
//! What it is not: safe from most clocks being wrong the same way. Nothing but times to live and times shown depends on it.
//!
//! Bound: one reading for each node of the cluster. Read `reading`, `docs/internals/leases.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::reading::{NEAR_MS, Offset, Reading, Telling, offset};
use crate::ids::NodeId;
use crate::time::{MS, Now};

/// Clocks further apart than this are told to operators, and do not agree.
pub const APART_MS: u64 = 5_000;

/// A clock counts for so long after it was heard. Nodes tell theirs once a second.
const HEARD_MS: u64 = 3_000;

/// A clock counts when it has not been set for so long: longer than [`HEARD_MS`] by what a message may take.
const EVEN_MS: u64 = 10_000;

const _: () = assert!(HEARD_MS < EVEN_MS);

/// See the module.
#[derive(Clone, Debug)]
pub struct Clocks {
    node: NodeId,
    /// Of the cluster, this one included.
    nodes: usize,
    own: Option<Reading>,
    /// `None`: of a release that says nothing.
    others: BTreeMap<NodeId, Option<Reading>>,
    /// What most clocks said when they last agreed.
    kept: Option<Offset>,
    /// Others have said so, and this node has not found out itself since: messages take time, so the highest is nearest to the truth.
    is_told: bool,
}

/// A clock that was agreed on, counted on by the monotonic one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Agreed {
    /// What to add to monotonic milliseconds.
    pub offset_ms: i64,
    /// Most nodes' clocks have said so. Until then versions do not expire: what has expired is gone in every zone.
    pub is_certain: bool,
}

impl Agreed {
    /// What it reads, in milliseconds since 1970.
    pub const fn wall_ms(self, mono_ns: u64) -> u64 {
        Self::reads_ms(self.offset_ms, mono_ns)
    }

    /// What one of such an offset reads.
    pub const fn reads_ms(offset_ms: i64, mono_ns: u64) -> u64 {
        (mono_ns / MS).saturating_add_signed(offset_ms)
    }
}

impl Clocks {
    /// Those of a cluster of so many nodes, as `node` sees them.
    pub const fn new(node: NodeId, nodes: usize) -> Self {
        Self {
            node,
            nodes,
            own: None,
            others: BTreeMap::new(),
            kept: None,
            is_told: false,
        }
    }

    /// The cluster has these nodes, this one among them.
    pub fn follow(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        self.nodes = nodes.len().max(1);
        self.others.retain(|node, _| nodes.contains(node));
    }

    /// Another node tells of its clocks. True when it was never heard before, or is the first to know the agreed one.
    pub fn hear(&mut self, mono_ns: u64, from: NodeId, said: Telling) -> bool {
        let known = self.others.get(&from).copied();
        if from == self.node || (known.is_none() && self.others.len() >= self.nodes) {
            return false;
        }
        let reading = (said.wall_ms > 0).then(|| Reading::next(known.flatten(), mono_ns, said));
        self.others.insert(from, reading);
        let knew = self.kept.is_some();
        if said.agreed_ms > 0 && (self.is_told || !knew) {
            self.kept = self.kept.max(Some(offset(mono_ns, said.agreed_ms)));
            self.is_told = true;
        }
        known.is_none() || knew != self.kept.is_some()
    }

    /// Looks at the own clock, and agrees anew. To be called some times a second, so that it is seen when the clock was set.
    pub fn agree(&mut self, own: Now) -> Agreed {
        self.look(own);
        if let Some(said) = self.said_by_most(own.mono_ns) {
            (self.kept, self.is_told) = (Some(said), false);
        }
        Agreed {
            offset_ms: self.goes_by(),
            is_certain: self.kept.is_some(),
        }
    }

    fn look(&mut self, own: Now) {
        let said = Telling {
            wall_ms: own.wall_ms,
            ..Telling::default()
        };
        self.own = Some(Reading::next(self.own, own.mono_ns, said));
    }

    /// What this node tells others.
    pub fn tell(&mut self, own: Now) -> Telling {
        self.look(own);
        let agreed = |kept| Agreed::reads_ms(kept, own.mono_ns);
        Telling {
            agreed_ms: self.kept.map_or(0, agreed),
            ..self.own.map(|own| own.said()).unwrap_or_default()
        }
    }

    /// The middle one of the clocks that count now, if more than half of all are near it.
    fn said_by_most(&self, now_ns: u64) -> Option<Offset> {
        let counts = |clock: &Reading| {
            // Where nothing was agreed on yet, all may have just started.
            let is_first = self.kept.is_none() && !clock.said().was_set;
            clock.age_ms(now_ns) <= HEARD_MS && (is_first || clock.even_ms() >= EVEN_MS)
        };
        let counted = self.readings().map(|(_, clock)| clock).filter(counts);
        let said: Vec<Offset> = counted.map(|clock| clock.reads()).collect();
        let middle = middle(said.clone(), self.kept.unwrap_or_else(|| self.own()))?;
        let near = said
            .iter()
            .filter(|reads| reads.abs_diff(middle) <= APART_MS);
        let silent = self.others.values().filter(|clock| clock.is_none());
        let speaking = self.nodes.saturating_sub(silent.count());
        (near.count().saturating_mul(2) > speaking).then_some(middle)
    }

    fn own(&self) -> Offset {
        self.own.map_or(0, |own| own.reads())
    }

    /// What was agreed on, or is the best guess.
    fn agreed(&self) -> Offset {
        let all = self.readings().map(|(_, clock)| clock.reads());
        let guess = || middle(all.collect(), self.own()).unwrap_or_default();
        self.kept.unwrap_or_else(guess)
    }

    /// The own clock where it is near the agreed one, else that.
    fn goes_by(&self) -> Offset {
        let (own, agreed) = (self.own(), self.agreed());
        if own.abs_diff(agreed) <= NEAR_MS {
            own
        } else {
            agreed
        }
    }

    /// Every node that has said what its clock reads, this one too.
    fn readings(&self) -> impl Iterator<Item = (NodeId, Reading)> + '_ {
        let others = self.others.iter();
        let others = others.filter_map(|(node, clock)| Some((*node, (*clock)?)));
        self.own
            .map(|own| (self.node, own))
            .into_iter()
            .chain(others)
    }

    /// By how many milliseconds each node's clock is ahead of the agreed one.
    pub fn ahead_ms(&self) -> impl Iterator<Item = (NodeId, i64)> + '_ {
        let agreed = self.goes_by();
        self.readings()
            .map(move |(node, clock)| (node, clock.reads().saturating_sub(agreed)))
    }
}

/// The middle one; of an even number the one nearer to `to`.
fn middle(mut all: Vec<Offset>, to: Offset) -> Option<Offset> {
    all.sort_unstable();
    let places = [all.len().saturating_sub(1) / 2, all.len() / 2];
    let middle = places
        .into_iter()
        .filter_map(|place| all.get(place).copied());
    middle.min_by_key(|reads| reads.abs_diff(to))
}

/// What a core and its driver tell one another, beside the time.
#[derive(Debug)]
pub(crate) struct TimeTold {
    /// By the driver: most nodes have agreed on the wall clock.
    pub(crate) is_certain: bool,
    /// To the driver: the largest stamp of an op id in this core's shards (`stamps`).
    pub(crate) stamp_ms: u64,
    /// By the driver: what op ids are stamped with.
    pub(crate) issued_ms: u64,
}

impl Default for TimeTold {
    fn default() -> Self {
        Self {
            is_certain: true,
            stamp_ms: 0,
            issued_ms: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::reading::WALL_MS_MAX;

    const DAY_MS: i64 = 86_400_000;
    const TRUE_MS: u64 = 1_767_225_600_000;

    fn reads(off_ms: i64) -> u64 {
        TRUE_MS.saturating_add_signed(off_ms)
    }

    fn says(off_ms: i64) -> Telling {
        Telling {
            wall_ms: reads(off_ms),
            ..Telling::default()
        }
    }

    fn at(second: u64, off_ms: i64) -> Now {
        Now {
            mono_ns: second * 1_000 * MS,
            wall_ms: reads(off_ms) + second * 1_000,
        }
    }

    /// How far off a node's agreed clock is, and whether it is certain, where clocks are so far off: the own one, then others.
    fn agreed(nodes: usize, off_ms: &[i64]) -> (i64, bool) {
        let mut clocks = Clocks::new(NodeId(1), nodes);
        for (node, off_ms) in (1..).zip(off_ms).skip(1) {
            clocks.hear(0, NodeId(node), says(*off_ms));
        }
        let agreed = clocks.agree(at(0, off_ms[0]));
        let off_ms = agreed.wall_ms(0).cast_signed() - TRUE_MS.cast_signed();
        (off_ms, agreed.is_certain)
    }

    #[test]
    fn one_wrong_clock_of_three_is_outvoted_wherever_it_is() {
        for wrong in [-400 * DAY_MS, -DAY_MS, DAY_MS, 400 * DAY_MS] {
            for clocks in [[wrong, 0, 20], [0, wrong, 20], [0, 20, wrong]] {
                let (off_ms, is_certain) = agreed(3, &clocks);
                assert!((0..=20).contains(&off_ms) && is_certain, "{clocks:?}");
            }
        }
    }

    #[test]
    fn a_clock_that_is_nearly_right_is_followed_itself() {
        assert_eq!(agreed(3, &[900, 0, 0]), (900, true));
        assert_eq!(agreed(3, &[1_100, 0, 0]), (0, true));
    }

    #[test]
    fn a_node_that_hears_too_few_goes_by_its_own_clock_and_is_not_certain() {
        assert_eq!(agreed(3, &[DAY_MS]), (DAY_MS, false));
        assert_eq!(agreed(3, &[DAY_MS, 0]), (DAY_MS, false));
        assert_eq!(agreed(3, &[0, 0]), (0, true));
        assert_eq!(agreed(1, &[DAY_MS]), (DAY_MS, true));
    }

    #[test]
    fn nodes_of_a_release_that_says_nothing_are_not_waited_for() {
        let mut clocks = Clocks::new(NodeId(1), 3);
        assert!(!clocks.agree(at(0, 0)).is_certain);
        clocks.hear(0, NodeId(2), Telling::default());
        clocks.hear(0, NodeId(3), Telling::default());
        assert!(clocks.agree(at(0, 0)).is_certain);
    }

    #[test]
    fn a_node_that_starts_with_a_wrong_clock_goes_by_what_others_have_agreed_on() {
        let mut clocks = Clocks::new(NodeId(1), 2);
        clocks.agree(at(0, -DAY_MS));
        let says_at = |ms| Telling {
            agreed_ms: reads(ms),
            ..says(DAY_MS + ms)
        };
        // The first message came late.
        assert!(clocks.hear(500 * MS, NodeId(2), says_at(0)));
        assert!(!clocks.hear(600 * MS, NodeId(2), says_at(600)));
        let agreed = clocks.agree(at(1, -DAY_MS));
        assert_eq!((agreed.wall_ms(0), agreed.is_certain), (TRUE_MS, true));
    }

    #[test]
    fn what_was_agreed_on_stays_until_most_clocks_have_said_something_else_for_a_while() {
        let mut clocks = Clocks::new(NodeId(1), 2);
        let mut agreed_at = |second, [own, other]: [i64; 2]| {
            clocks.hear(
                second * 1_000 * MS,
                NodeId(2),
                Telling {
                    wall_ms: at(second, other).wall_ms,
                    ..Telling::default()
                },
            );
            let agreed = clocks.agree(at(second, own));
            agreed.offset_ms - TRUE_MS.cast_signed()
        };
        assert_eq!(agreed_at(0, [0, 0]), 0);
        assert_eq!(agreed_at(1, [DAY_MS, 0]), 0, "no telling who is right");
        let both = (2..30).map(|second| agreed_at(second, [DAY_MS; 2]));
        let both: Vec<i64> = both.collect();
        assert_eq!((both[0], both[8], both[12]), (0, 0, DAY_MS));
    }

    #[test]
    fn clocks_that_nobody_hears_any_more_are_shown_and_do_not_count() {
        let mut clocks = Clocks::new(NodeId(1), 3);
        clocks.hear(0, NodeId(2), says(DAY_MS));
        assert!(!clocks.agree(at(0, 0)).is_certain);
        assert!(!clocks.agree(at(100, DAY_MS)).is_certain);
        assert_eq!(clocks.ahead_ms().count(), 2);
    }

    #[test]
    fn an_absurd_reading_does_no_harm() {
        assert_eq!(agreed(3, &[0, i64::MAX, 0]), (0, true));
        let (off_ms, _) = agreed(1, &[i64::MAX]);
        assert_eq!(reads(off_ms), WALL_MS_MAX);
    }
}
