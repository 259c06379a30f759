//! Adds the dependency edges that follow from timing and not from values: the order of each client
//! process's transactions, and real-time order.
//!
//! Real time is represented by a chain of junctions (auxiliary graph nodes), one for each
//! completion of a transaction. A transaction has an edge to the junction of its completion, each
//! junction has an edge to the next, and the last junction before a transaction's start has an edge
//! to that transaction. This is equivalent to an edge from every transaction to every later one,
//! but its size is linear in the history.

use std::collections::BTreeMap;

use super::dependency_graph::{Edge, EdgeKind, EdgeLabel, EvidenceLayer, GraphBuilder};
use super::write_index::WriteIndex;

/// Represents real time in the dependency graph as a chain of junctions: auxiliary nodes, one for
/// each point in time, that precede everything that started later.
#[derive(Debug, Default)]
pub(super) struct JunctionTimeline {
    chain: Vec<(u64, usize)>,
}

impl JunctionTimeline {
    /// Adds a junction to `graph` for each of `times`, which must be sorted, and an edge from each
    /// junction to the next.
    pub(super) fn new(
        graph: &mut GraphBuilder,
        times: impl Iterator<Item = u64>,
        layer: EvidenceLayer,
    ) -> Self {
        let chain: Vec<(u64, usize)> = times.map(|time| (time, graph.add_junction())).collect();
        for ((_, earlier), (_, later)) in chain.iter().zip(chain.iter().skip(1)) {
            graph.add_edge(*earlier, pass_through(*later, layer, EdgeLabel::default()));
        }
        Self { chain }
    }

    /// Iterates over the graph nodes that represent the points in time, earliest first.
    pub(super) fn junctions(&self) -> impl Iterator<Item = usize> {
        self.chain.iter().map(|(_, junction)| *junction)
    }

    /// Returns the graph node that represents the last point in time before `time`.
    pub(super) fn junction_before(&self, time: u64) -> Option<usize> {
        let later = self.chain.partition_point(|(at, _)| *at < time);
        let position = later.checked_sub(1)?;
        self.chain.get(position).map(|(_, junction)| *junction)
    }
}

/// Creates an edge that leaves a junction. It only continues the dependency that entered the
/// junction.
pub(super) const fn pass_through(to: usize, layer: EvidenceLayer, label: EdgeLabel) -> Edge {
    Edge {
        to,
        kind: EdgeKind::PassThrough,
        layer,
        label,
    }
}

/// Adds edges that order the consecutive transactions of each client process.
pub(super) fn add_process_edges(index: &WriteIndex<'_>, graph: &mut GraphBuilder) {
    let mut processes: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (number, txn) in index.effective_txns() {
        processes.entry(txn.process).or_default().push(number);
    }
    for numbers in processes.values_mut() {
        numbers.sort_by_key(|number| index.invoked_ns(*number));
        for (earlier, later) in numbers.iter().zip(numbers.iter().skip(1)) {
            let end = index.ended_ns(*earlier);
            if end.is_some_and(|end| end <= index.invoked_ns(*later)) {
                graph.add_edge(*earlier, order_edge(*later, EvidenceLayer::Process));
            }
        }
    }
}

/// Adds edges that order each completed transaction before all transactions that started later.
pub(super) fn add_real_time_edges(index: &WriteIndex<'_>, graph: &mut GraphBuilder) {
    let ended = index
        .effective_txns()
        .filter_map(|(number, txn)| Some((txn.ended_ns()?, number)));
    let mut ends: Vec<(u64, usize)> = ended.collect();
    ends.sort_unstable();
    let timeline = JunctionTimeline::new(
        graph,
        ends.iter().map(|(end, _)| *end),
        EvidenceLayer::Realtime,
    );
    for ((_, number), junction) in ends.iter().zip(timeline.junctions()) {
        graph.add_edge(*number, order_edge(junction, EvidenceLayer::Realtime));
    }
    for (number, txn) in index.effective_txns() {
        if let Some(junction) = timeline.junction_before(txn.invoke_ns) {
            graph.add_edge(
                junction,
                pass_through(number, EvidenceLayer::Realtime, EdgeLabel::default()),
            );
        }
    }
}

fn order_edge(to: usize, layer: EvidenceLayer) -> Edge {
    Edge {
        to,
        kind: EdgeKind::Order,
        layer,
        label: EdgeLabel::default(),
    }
}
