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
//! A node that finds no majority after a restart has only [`ClockBounds`], which suffice to expire versions
//! late, but never early.
//!
//! This does not protect against a majority of clocks that are wrong in the same way. Only TTLs and
//! displayed times depend on the agreed clock.
//!
//! The state is bounded to one sample per node of the cluster. See `time::clock_sample` and
//! `docs/internals/clocks.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::clock_sample::{CLOCK_TOLERANCE_MS, ClockOffset, ClockReport, ClockSample, offset};
use crate::ids::NodeId;
use crate::time::{MS, Now};

/// Clocks that differ by more than this do not agree, and are reported to operators.
pub const CLOCK_SKEW_MS_MAX: u64 = 5_000;

/// A node's clock counts toward the majority that agrees on the time for this long after its last
/// report was received. Nodes report their clocks once per second.
const SAMPLE_MAX_AGE_MS: u64 = 3_000;

/// A node's clock counts toward the majority that agrees on the time only after it has run for this
/// long without being set. This exceeds [`SAMPLE_MAX_AGE_MS`] by an allowance for message delay.
const STABLE_MS_MIN: u64 = 10_000;

const _: () = assert!(SAMPLE_MAX_AGE_MS < STABLE_MS_MIN);

/// One node's samples of all wall clocks in the cluster, from which it computes the agreed clock:
/// the time on which a majority of them agree.
#[derive(Clone, Debug)]
pub struct ClusterClock {
    node: NodeId,
    /// The number of nodes in the cluster, including this one.
    nodes: usize,
    local: Option<ClockSample>,
    /// The sample for each peer that has sent a report. `None` for a peer whose release does not
    /// report its clock.
    peers: BTreeMap<NodeId, Option<ClockSample>>,
    /// The wall time on which a majority of clocks last agreed, as an offset from this node's
    /// monotonic clock.
    agreed_offset: Option<ClockOffset>,
    /// Whether `agreed_offset` was adopted from the reports of peers, and this node has not
    /// computed it itself since. While this is set, the node keeps the highest reported value,
    /// because message delay makes every report too low.
    is_adopted: bool,
    /// A lower bound of the agreed offset, from the agreed time that an earlier process has stored.
    stored_offset: Option<ClockOffset>,
    /// The lowest offset that any node's clock has had since the start.
    slowest_offset: ClockOffset,
}

/// The times on which a node can rely while no majority of the clocks has agreed, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockBounds {
    /// A time that has certainly passed, or 0 if none is known.
    pub passed_ms: u64,
    /// A time that no known clock has been behind since the start. It advances with the monotonic clock.
    pub slowest_ms: u64,
}

/// The wall time on which a majority of the nodes' clocks agree, expressed as an offset from this
/// node's monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AgreedClock {
    /// The offset to add to the monotonic time in milliseconds.
    pub offset_ms: i64,
    /// Whether a majority of the nodes' clocks has agreed on this time. Until then versions expire
    /// only within [`ClusterClock::bounds`], because an expiry takes effect in every zone.
    pub is_certain: bool,
}

impl AgreedClock {
    /// Returns the agreed time at the monotonic time `mono_ns`, in milliseconds since 1970.
    pub const fn wall_ms(self, mono_ns: u64) -> u64 {
        Self::wall_ms_at(self.offset_ms, mono_ns)
    }

    /// Returns the time, in milliseconds since 1970, of a clock with the offset `offset_ms` at the
    /// monotonic time `mono_ns`.
    pub const fn wall_ms_at(offset_ms: i64, mono_ns: u64) -> u64 {
        (mono_ns / MS).saturating_add_signed(offset_ms)
    }
}

impl ClusterClock {
    /// Creates the state of `node` for a cluster of `nodes` nodes.
    pub const fn new(node: NodeId, nodes: usize) -> Self {
        Self {
            node,
            nodes,
            local: None,
            peers: BTreeMap::new(),
            agreed_offset: None,
            is_adopted: false,
            stored_offset: None,
            slowest_offset: ClockOffset::MAX,
        }
    }

    /// Returns the agreed time to store for the next start, or else its lower bound.
    pub fn time_to_store_ms(&self, mono_ns: u64) -> Option<u64> {
        let known = self.agreed_offset.or(self.stored_offset)?;
        Some(AgreedClock::wall_ms_at(known, mono_ns))
    }

    /// Continues from the result of [`Self::time_to_store_ms`] in an earlier process.
    pub fn resume_from(&mut self, mono_ns: u64, stored_ms: u64) {
        self.stored_offset = Some(offset(mono_ns, stored_ms));
    }

    /// Returns the bounds at `mono_ns`, or `None` if a majority has agreed on the time.
    pub fn bounds(&self, mono_ns: u64) -> Option<ClockBounds> {
        let at = |known| AgreedClock::wall_ms_at(known, mono_ns);
        self.agreed_offset.is_none().then(|| ClockBounds {
            passed_ms: self.stored_offset.map_or(0, at),
            slowest_ms: at(self.slowest_offset.min(self.local_offset())),
        })
    }

    /// Sets the nodes of the cluster, including this one, and discards the samples of all other
    /// nodes.
    pub fn set_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().collect();
        self.nodes = nodes.len().max(1);
        self.peers.retain(|node, _| nodes.contains(node));
    }

    /// Records a clock report from another node. Returns `true` if this is that node's first
    /// report, or the first report from which this node learns the cluster's agreed time.
    pub fn record_report(&mut self, mono_ns: u64, from: NodeId, report: ClockReport) -> bool {
        let known = self.peers.get(&from).copied();
        if from == self.node || (known.is_none() && self.peers.len() >= self.nodes) {
            return false;
        }
        let sample =
            (report.wall_ms > 0).then(|| ClockSample::next(known.flatten(), mono_ns, report));
        self.peers.insert(from, sample);
        self.record_slowest(sample);
        let had_agreement = self.agreed_offset.is_some();
        if report.agreed_ms > 0 && (self.is_adopted || !had_agreement) {
            self.agreed_offset = self
                .agreed_offset
                .max(Some(offset(mono_ns, report.agreed_ms)));
            self.is_adopted = true;
        }
        known.is_none() || had_agreement != self.agreed_offset.is_some()
    }

    /// Samples the local clock, and recomputes the time on which a majority of the nodes' clocks
    /// agree.
    ///
    /// Call this several times per second, so that a jump of the local clock is detected.
    pub fn update(&mut self, now: Now) -> AgreedClock {
        self.sample_local(now);
        let majority = self.majority_offset(now.mono_ns);
        if let Some(majority) = majority.or_else(|| self.corrected_offset(now.mono_ns)) {
            (self.agreed_offset, self.is_adopted) = (Some(majority), false);
        }
        AgreedClock {
            offset_ms: self.effective_offset(),
            is_certain: self.agreed_offset.is_some(),
        }
    }

    fn sample_local(&mut self, now: Now) {
        let report = ClockReport {
            wall_ms: now.wall_ms,
            ..ClockReport::default()
        };
        self.local = Some(ClockSample::next(self.local, now.mono_ns, report));
        self.record_slowest(self.local);
    }

    fn record_slowest(&mut self, sample: Option<ClockSample>) {
        let offsets = sample.iter().map(ClockSample::estimated_offset);
        self.slowest_offset = offsets.fold(self.slowest_offset, ClockOffset::min);
    }

    /// Samples the local clock and returns the report to send to other nodes.
    pub fn report(&mut self, own: Now) -> ClockReport {
        self.sample_local(own);
        let agreed = |kept| AgreedClock::wall_ms_at(kept, own.mono_ns);
        ClockReport {
            agreed_ms: self.agreed_offset.map_or(0, agreed),
            ..self.local.map(|own| own.last_report()).unwrap_or_default()
        }
    }

    /// Returns the median offset of the clocks that were reported recently and not set recently, if
    /// more than half of all clocks are close to it.
    fn majority_offset(&self, now_ns: u64) -> Option<ClockOffset> {
        let have_all_reported = self.peers.len() + 1 >= self.nodes;
        let is_eligible = |clock: &ClockSample| {
            // Before the first agreement all nodes may have just started, so a clock that was never
            // set counts early. A peer that has not reported yet may know the agreed time, and two
            // nodes may have started with a wrong clock one after the other.
            let is_first = self.agreed_offset.is_none()
                && !clock.last_report().was_set
                && (have_all_reported || clock.stable_ms() >= SAMPLE_MAX_AGE_MS);
            clock.age_ms(now_ns) <= SAMPLE_MAX_AGE_MS
                && (is_first || clock.stable_ms() >= STABLE_MS_MIN)
        };
        let eligible = self.samples().map(|(_, clock)| clock).filter(is_eligible);
        let mut clocks: Vec<ClockSample> = eligible.collect();
        let median_offset = median(
            clocks.iter().map(ClockSample::estimated_offset).collect(),
            self.agreed_offset.unwrap_or_else(|| self.local_offset()),
        )?;
        let is_near = |value: ClockOffset| value.abs_diff(median_offset) <= CLOCK_SKEW_MS_MAX;
        clocks.retain(|clock| is_near(clock.estimated_offset()));
        // Peers that start with a wrong clock one after the other must not overrule the local clock.
        let agreeing = if self.agreed_offset.is_none() && !is_near(self.local_offset()) {
            count_simultaneous(&clocks)
        } else {
            clocks.len()
        };
        self.is_majority(agreeing).then_some(median_offset)
    }

    /// Returns a small correction of the agreed offset by clocks that have not yet run for
    /// [`STABLE_MS_MIN`], if a majority of them, including the local one, match at the same time.
    ///
    /// Without it, the agreed clock falls behind while nodes keep restarting, because every start
    /// loses the delay of the report from which the node adopts it.
    fn corrected_offset(&self, now_ns: u64) -> Option<ClockOffset> {
        let (agreed, local) = (self.agreed_offset?, self.local?);
        let is_matching = |clock: &ClockSample| {
            let offset = clock.estimated_offset();
            !clock.last_report().was_set
                && clock.age_ms(now_ns) <= SAMPLE_MAX_AGE_MS
                && offset.abs_diff(local.estimated_offset()) <= CLOCK_TOLERANCE_MS
                && offset.abs_diff(agreed) <= CLOCK_SKEW_MS_MAX
        };
        let matching = self.samples().map(|(_, clock)| clock).filter(is_matching);
        let clocks: Vec<ClockSample> = matching.collect();
        if !is_matching(&local) || !self.is_majority(count_simultaneous(&clocks)) {
            return None;
        }
        let offsets = clocks.iter().map(ClockSample::estimated_offset);
        median(offsets.collect(), agreed)
    }

    /// Returns whether `clocks` is more than half of the nodes whose release reports its clock.
    fn is_majority(&self, clocks: usize) -> bool {
        let non_reporting = self.peers.values().filter(|clock| clock.is_none());
        clocks.saturating_mul(2) > self.nodes.saturating_sub(non_reporting.count())
    }

    fn local_offset(&self) -> ClockOffset {
        self.local.map_or(0, |own| own.estimated_offset())
    }

    /// Returns the clock offset on which a majority last agreed. Before the first agreement,
    /// returns the median of all samples as an estimate, unless that is known to be in the past.
    fn agreed_or_estimate(&self) -> ClockOffset {
        let all = self.samples().map(|(_, clock)| clock.estimated_offset());
        let guess = || median(all.collect(), self.local_offset()).unwrap_or_default();
        let earliest = self.stored_offset.unwrap_or(ClockOffset::MIN);
        self.agreed_offset.unwrap_or_else(|| guess().max(earliest))
    }

    /// Returns the wall clock offset that this node uses: that of its own clock if it is close to
    /// the majority's, and otherwise the majority's.
    fn effective_offset(&self) -> ClockOffset {
        let (local, agreed) = (self.local_offset(), self.agreed_or_estimate());
        if local.abs_diff(agreed) <= CLOCK_TOLERANCE_MS {
            local
        } else {
            agreed
        }
    }

    /// Returns the sample of every node that has reported its clock, including this node.
    fn samples(&self) -> impl Iterator<Item = (NodeId, ClockSample)> + '_ {
        let peers = self.peers.iter();
        let peers = peers.filter_map(|(node, clock)| Some((*node, (*clock)?)));
        self.local
            .map(|own| (self.node, own))
            .into_iter()
            .chain(peers)
    }

    /// Returns how many milliseconds each node's clock is ahead of the time on which the majority
    /// agrees.
    pub fn ahead_ms(&self) -> impl Iterator<Item = (NodeId, i64)> + '_ {
        let agreed = self.effective_offset();
        self.samples()
            .map(move |(node, clock)| (node, clock.estimated_offset().saturating_sub(agreed)))
    }
}

/// Returns the largest number of `clocks` whose reported periods have an instant in common.
fn count_simultaneous(clocks: &[ClockSample]) -> usize {
    let covering = |other| {
        clocks
            .iter()
            .filter(|clock| clock.covers_report_of(other))
            .count()
    };
    clocks.iter().map(covering).max().unwrap_or(0)
}

/// Returns the median. For an even number of offsets, returns the middle one that is closer to
/// `reference`.
fn median(mut all: Vec<ClockOffset>, reference: ClockOffset) -> Option<ClockOffset> {
    all.sort_unstable();
    let indexes = [all.len().saturating_sub(1) / 2, all.len() / 2];
    let candidates = indexes
        .into_iter()
        .filter_map(|index| all.get(index).copied());
    candidates.min_by_key(|value| value.abs_diff(reference))
}

/// The clock state that a core and its driver (the server or simulator that runs it) exchange in
/// addition to the current time.
#[derive(Debug, Default)]
pub(crate) struct DriverClockState {
    /// Set until a majority of nodes has agreed on the wall clock. The server or simulator sets this.
    pub(crate) unconfirmed: Option<ClockBounds>,
    /// The largest timestamp of any op id in this core's shards. The server or simulator reads this
    /// (see `time::op_id_clock`).
    pub(crate) stamp_ms: u64,
    /// The timestamp that new op ids currently get. The server or simulator sets this.
    pub(crate) issued_ms: u64,
}

impl DriverClockState {
    /// Returns whether a majority of nodes has agreed on the wall clock.
    pub(crate) const fn is_certain(&self) -> bool {
        self.unconfirmed.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::clock_sample::WALL_MS_MAX;

    const DAY_MS: i64 = 86_400_000;
    const TRUE_MS: u64 = 1_767_225_600_000;

    fn skewed_ms(off_ms: i64) -> u64 {
        TRUE_MS.saturating_add_signed(off_ms)
    }

    fn skewed_report(off_ms: i64) -> ClockReport {
        ClockReport {
            wall_ms: skewed_ms(off_ms),
            ..ClockReport::default()
        }
    }

    fn at(second: u64, off_ms: i64) -> Now {
        Now {
            mono_ns: second * 1_000 * MS,
            wall_ms: skewed_ms(off_ms) + second * 1_000,
        }
    }

    /// Returns the error of the agreed clock and whether it is certain, given the errors `off_ms`
    /// of the local clock (first) and of the other clocks.
    fn agreed_error(nodes: usize, off_ms: &[i64]) -> (i64, bool) {
        let mut clocks = ClusterClock::new(NodeId(1), nodes);
        for (node, off_ms) in (1..).zip(off_ms).skip(1) {
            clocks.record_report(0, NodeId(node), skewed_report(*off_ms));
        }
        let agreed = clocks.update(at(0, off_ms[0]));
        let off_ms = agreed.wall_ms(0).cast_signed() - TRUE_MS.cast_signed();
        (off_ms, agreed.is_certain)
    }

    #[test]
    fn one_wrong_clock_of_three_is_outvoted_on_any_node() {
        for wrong in [-400 * DAY_MS, -DAY_MS, DAY_MS, 400 * DAY_MS] {
            for clocks in [[wrong, 0, 20], [0, wrong, 20], [0, 20, wrong]] {
                let (off_ms, is_certain) = agreed_error(3, &clocks);
                assert!((0..=20).contains(&off_ms) && is_certain, "{clocks:?}");
            }
        }
    }

    #[test]
    fn local_clock_is_used_when_close_to_the_agreed_clock() {
        assert_eq!(agreed_error(3, &[900, 0, 0]), (900, true));
        assert_eq!(agreed_error(3, &[1_100, 0, 0]), (0, true));
    }

    #[test]
    fn node_without_a_majority_uses_its_own_clock_and_is_uncertain() {
        assert_eq!(agreed_error(3, &[DAY_MS]), (DAY_MS, false));
        assert_eq!(agreed_error(3, &[DAY_MS, 0]), (DAY_MS, false));
        assert_eq!(agreed_error(3, &[0, 0, 0]), (0, true));
        assert_eq!(agreed_error(1, &[DAY_MS]), (DAY_MS, true));
    }

    #[test]
    fn nodes_whose_release_reports_no_clock_are_excluded_from_the_quorum() {
        let mut clocks = ClusterClock::new(NodeId(1), 3);
        assert!(!clocks.update(at(0, 0)).is_certain);
        clocks.record_report(0, NodeId(2), ClockReport::default());
        clocks.record_report(0, NodeId(3), ClockReport::default());
        assert!(clocks.update(at(0, 0)).is_certain);
    }

    #[test]
    fn node_that_starts_with_a_wrong_clock_adopts_the_agreed_clock_of_peers() {
        let mut clocks = ClusterClock::new(NodeId(1), 2);
        clocks.update(at(0, -DAY_MS));
        let report_at = |ms| ClockReport {
            agreed_ms: skewed_ms(ms),
            ..skewed_report(DAY_MS + ms)
        };
        // The first message was delayed.
        assert!(clocks.record_report(500 * MS, NodeId(2), report_at(0)));
        assert!(!clocks.record_report(600 * MS, NodeId(2), report_at(600)));
        let agreed = clocks.update(at(1, -DAY_MS));
        assert_eq!((agreed.wall_ms(0), agreed.is_certain), (TRUE_MS, true));
    }

    #[test]
    fn agreed_clock_changes_only_after_a_majority_is_stable_at_another_time() {
        let mut clocks = ClusterClock::new(NodeId(1), 2);
        let mut agreed_at = |second, [own, other]: [i64; 2]| {
            clocks.record_report(
                second * 1_000 * MS,
                NodeId(2),
                ClockReport {
                    wall_ms: at(second, other).wall_ms,
                    ..ClockReport::default()
                },
            );
            let agreed = clocks.update(at(second, own));
            agreed.offset_ms - TRUE_MS.cast_signed()
        };
        assert_eq!(agreed_at(0, [0, 0]), 0);
        assert_eq!(agreed_at(1, [DAY_MS, 0]), 0, "no telling who is right");
        let both = (2..30).map(|second| agreed_at(second, [DAY_MS; 2]));
        let both: Vec<i64> = both.collect();
        assert_eq!((both[0], both[8], both[12]), (0, 0, DAY_MS));
    }

    #[test]
    fn stale_samples_are_listed_but_do_not_count() {
        let mut clocks = ClusterClock::new(NodeId(1), 3);
        clocks.record_report(0, NodeId(2), skewed_report(DAY_MS));
        assert!(!clocks.update(at(0, 0)).is_certain);
        assert!(!clocks.update(at(100, DAY_MS)).is_certain);
        assert_eq!(clocks.ahead_ms().count(), 2);
    }

    #[test]
    fn out_of_range_clock_is_outvoted_or_clamped() {
        assert_eq!(agreed_error(3, &[0, i64::MAX, 0]), (0, true));
        let (off_ms, _) = agreed_error(1, &[i64::MAX]);
        assert_eq!(skewed_ms(off_ms), WALL_MS_MAX);
    }
}
