//! The agreed clock: a wall clock that a majority of the nodes determines, so that one wrong clock
//! does no harm.
//!
//! Each node reports its wall clock to the others. If more than half of all clocks, sampled at
//! about the same time, are close together, their median becomes the agreed clock. The node stores
//! it as an offset from its monotonic clock until a majority agrees again, so a wrong clock, an
//! unresponsive node or a partition does not change it. A node whose own clock is close to the
//! agreed clock uses its own, because so small a difference may be just message delay.
//!
//! "At about the same time" means that a clock counts only if its sample is recent and the clock
//! has not been set for a longer time before that. If two clocks are wrong one after the other, the
//! second therefore starts to count long after the first has stopped counting. A node that has just
//! started adopts the agreed clock of the other nodes.
//!
//! This does not protect against a majority of clocks that are wrong in the same way. Only TTLs and
//! displayed times depend on the agreed clock.
//!
//! The state is bounded to one sample per node of the cluster. See `time::clock_sample` and
//! `docs/internals/leases.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::reading::{NEAR_MS, Offset, Reading, Telling, offset};
use crate::ids::NodeId;
use crate::time::{MS, Now};

/// Clocks that differ by more than this do not agree, and are reported to operators.
pub const APART_MS: u64 = 5_000;

/// A clock counts for this long after its last report was received. Nodes report their clocks once
/// per second.
const HEARD_MS: u64 = 3_000;

/// A clock counts only after it has run for this long without being set. This exceeds
/// [`SAMPLE_MAX_AGE_MS`] by an allowance for message delay.
const EVEN_MS: u64 = 10_000;

const _: () = assert!(HEARD_MS < EVEN_MS);

/// One node's samples of all wall clocks in the cluster, from which it computes the agreed clock.
#[derive(Clone, Debug)]
pub struct Clocks {
    node: NodeId,
    /// The number of nodes in the cluster, including this one.
    nodes: usize,
    own: Option<Reading>,
    /// The sample for each peer that has sent a report. `None` for a peer whose release does not
    /// report its clock.
    others: BTreeMap<NodeId, Option<Reading>>,
    /// The offset on which a majority of clocks last agreed.
    kept: Option<Offset>,
    /// Whether `agreed_offset` was adopted from peers, and this node has not computed it since.
    /// Because of message delay, the highest reported value is the most accurate.
    is_told: bool,
}

/// The agreed wall clock, expressed as an offset from the monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Agreed {
    /// The offset to add to the monotonic time in milliseconds.
    pub offset_ms: i64,
    /// Whether a majority of the nodes' clocks has agreed on this time. Until then no version
    /// expires, because an expiry takes effect in every zone.
    pub is_certain: bool,
}

impl Agreed {
    /// Returns the agreed time at the monotonic time `mono_ns`, in milliseconds since 1970.
    pub const fn wall_ms(self, mono_ns: u64) -> u64 {
        Self::reads_ms(self.offset_ms, mono_ns)
    }

    /// Returns the time, in milliseconds since 1970, of a clock with the offset `offset_ms` at the
    /// monotonic time `mono_ns`.
    pub const fn reads_ms(offset_ms: i64, mono_ns: u64) -> u64 {
        (mono_ns / MS).saturating_add_signed(offset_ms)
    }
}

impl Clocks {
    /// Creates the state of `node` for a cluster of `nodes` nodes.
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

    /// Sets the nodes of the cluster, including this one, and discards the samples of all other
    /// nodes.
    pub fn follow(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        self.nodes = nodes.len().max(1);
        self.others.retain(|node, _| nodes.contains(node));
    }

    /// Records a clock report from another node. Returns `true` if this is that node's first
    /// report, or the first report that provides the agreed clock.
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

    /// Samples the local clock and recomputes the agreed clock.
    ///
    /// Call this several times per second, so that a jump of the local clock is detected.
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

    /// Samples the local clock and returns the report to send to other nodes.
    pub fn tell(&mut self, own: Now) -> Telling {
        self.look(own);
        let agreed = |kept| Agreed::reads_ms(kept, own.mono_ns);
        Telling {
            agreed_ms: self.kept.map_or(0, agreed),
            ..self.own.map(|own| own.said()).unwrap_or_default()
        }
    }

    /// Returns the median offset of the clocks that currently count, if more than half of all
    /// clocks are close to it.
    fn said_by_most(&self, now_ns: u64) -> Option<Offset> {
        let counts = |clock: &Reading| {
            // Before the first agreement all nodes may have just started, so a clock that was never
            // set counts immediately.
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

    /// Returns the agreed offset. Before the first agreement, returns the median of all samples as
    /// an estimate.
    fn agreed(&self) -> Offset {
        let all = self.readings().map(|(_, clock)| clock.reads());
        let guess = || middle(all.collect(), self.own()).unwrap_or_default();
        self.kept.unwrap_or_else(guess)
    }

    /// Returns the offset that this node uses: that of its own clock if it is close to the agreed
    /// one, and otherwise the agreed one.
    fn goes_by(&self) -> Offset {
        let (own, agreed) = (self.own(), self.agreed());
        if own.abs_diff(agreed) <= NEAR_MS {
            own
        } else {
            agreed
        }
    }

    /// Returns the sample of every node that has reported its clock, including this node.
    fn readings(&self) -> impl Iterator<Item = (NodeId, Reading)> + '_ {
        let others = self.others.iter();
        let others = others.filter_map(|(node, clock)| Some((*node, (*clock)?)));
        self.own
            .map(|own| (self.node, own))
            .into_iter()
            .chain(others)
    }

    /// Returns how many milliseconds each node's clock is ahead of the agreed clock.
    pub fn ahead_ms(&self) -> impl Iterator<Item = (NodeId, i64)> + '_ {
        let agreed = self.goes_by();
        self.readings()
            .map(move |(node, clock)| (node, clock.reads().saturating_sub(agreed)))
    }
}

/// Returns the median. For an even number of offsets, returns the middle one that is closer to
/// `reference`.
fn middle(mut all: Vec<Offset>, to: Offset) -> Option<Offset> {
    all.sort_unstable();
    let places = [all.len().saturating_sub(1) / 2, all.len() / 2];
    let middle = places
        .into_iter()
        .filter_map(|place| all.get(place).copied());
    middle.min_by_key(|reads| reads.abs_diff(to))
}

/// The clock state that a core and its driver exchange in addition to the current time.
#[derive(Debug)]
pub(crate) struct TimeTold {
    /// Set by the driver: whether a majority of nodes has agreed on the wall clock.
    pub(crate) is_certain: bool,
    /// Read by the driver: the largest op id stamp in this core's shards (see `time::op_id_clock`).
    pub(crate) stamp_ms: u64,
    /// Set by the driver: the stamp that new op ids currently get.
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

    /// Returns the error of the agreed clock and whether it is certain, given the errors `off_ms`
    /// of the local clock (first) and of the other clocks.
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
        // The first message was delayed.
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
