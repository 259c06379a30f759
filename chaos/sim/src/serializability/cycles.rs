//! Finds cycles in the dependency graph. The transactions of a cycle cannot be put into any serial
//! order.
//!
//! The search starts with the edges that follow from values alone, and adds one `EvidenceLayer`
//! (process order, then real time) at a time. Cycle kinds are tried from the most severe down, so
//! that a reported cycle needs no more edge types than its name implies. For each strongly
//! connected component, the shortest cycle found within a budget is reported. In a component of a
//! hundred thousand transactions not every cycle is examined, but the existence of a cycle is
//! always detected.

use std::collections::VecDeque;

use super::anomaly::{CycleKind, CycleOrder};
use super::dependency_graph::{DependencyGraph, Edge, EdgeKind, EvidenceLayer, PerNodeArray};
use super::strongly_connected::find_components;

/// The maximum number of cycles that are reported. Each comes from a different strongly connected
/// component.
const CYCLES_MAX: usize = 8;
/// The maximum number of edges examined in the search for one kind of cycle in one strongly
/// connected component.
const EDGES_EXAMINED_MAX: usize = 20_000_000;
/// The number of further starting edges that are tried, once a cycle is known, to find a shorter
/// one.
const EXTRA_STARTS_MAX: usize = 256;

/// One dependency in a cycle: a path from one transaction to the next, possibly through junctions
/// (auxiliary nodes that are not transactions). The first edge gives the reason, and the last edge
/// reaches the later transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct CycleStep {
    /// The earlier transaction.
    pub(super) from: usize,
    /// The later transaction.
    pub(super) to: usize,
    /// The edge that leaves the earlier transaction.
    pub(super) first: Edge,
    /// The edge that enters the later transaction. It equals `first` if one edge connects the two
    /// transactions directly.
    pub(super) last: Edge,
    /// The most indirect kind of evidence (values, process order or real time) that any edge
    /// between the two transactions relies on.
    pub(super) layer: EvidenceLayer,
}

/// A sequence of transactions in which each must precede the next, and the last must precede the
/// first.
#[derive(Clone, Debug)]
pub(super) struct Cycle {
    /// The dependencies that form the cycle, in order.
    pub(super) steps: Vec<CycleStep>,
}

impl Cycle {
    /// Classifies the cycle by the kinds of its dependencies.
    pub(super) fn kind(&self) -> CycleKind {
        let count = |kind| {
            self.steps
                .iter()
                .filter(|step| step.first.kind == kind)
                .count()
        };
        match (count(EdgeKind::ReadWrite), count(EdgeKind::WriteRead)) {
            (0, 0) => CycleKind::G0,
            (0, _) => CycleKind::G1c,
            (1, _) => CycleKind::GSingle,
            (_, _) => CycleKind::G2,
        }
    }

    /// Returns whether the cycle follows from data dependencies alone, or also needs process order
    /// or real-time order.
    pub(super) fn order(&self) -> CycleOrder {
        let highest = self.steps.iter().map(|step| step.layer).max();
        match highest.unwrap_or(EvidenceLayer::Values) {
            EvidenceLayer::Values => CycleOrder::Dependencies,
            EvidenceLayer::Process => CycleOrder::Process,
            EvidenceLayer::Realtime | EvidenceLayer::Reads => CycleOrder::Realtime,
        }
    }
}

/// Returns dependency cycles that rely on as few kinds of evidence as possible: values alone, then
/// also process order, then also real time. The result is empty if the transactions can be put into
/// a serial order.
pub(super) fn find_cycles(graph: &DependencyGraph) -> Vec<Cycle> {
    let found = EvidenceLayer::ALL
        .into_iter()
        .map(|layer| cycles_at(graph, layer));
    found
        .into_iter()
        .find(|cycles| !cycles.is_empty())
        .unwrap_or_default()
}

fn cycles_at(graph: &DependencyGraph, layer: EvidenceLayer) -> Vec<Cycle> {
    let all = find_components(graph, |edge| edge.layer <= layer);
    if all.is_empty() {
        return Vec::new();
    }
    let mut finder = CycleFinder {
        graph,
        layer,
        covered: PerNodeArray::new(graph.node_count(), false),
        cycles: Vec::new(),
    };
    finder.search_subgraph(CycleKind::G0, EdgeKind::WriteWrite);
    finder.search_subgraph(CycleKind::G1c, EdgeKind::WriteRead);
    for component in all {
        finder.search_rw_cycles(&component);
    }
    finder.cycles
}

/// Returns whether a cycle of `cycle_kind` may contain an edge of `kind`, apart from its starting
/// edge.
const fn allows_edge(cycle_kind: CycleKind, kind: EdgeKind) -> bool {
    match kind {
        EdgeKind::WriteWrite | EdgeKind::Order | EdgeKind::PassThrough => true,
        EdgeKind::WriteRead => !matches!(cycle_kind, CycleKind::G0),
        EdgeKind::ReadWrite => matches!(cycle_kind, CycleKind::G2),
    }
}

struct CycleFinder<'a> {
    graph: &'a DependencyGraph,
    layer: EvidenceLayer,
    covered: PerNodeArray<bool>,
    cycles: Vec<Cycle>,
}

impl CycleFinder<'_> {
    /// Searches for cycles without read-write edges (G0 and G1c) that start with an edge of kind
    /// `start`. Unlike other kinds, they may contain further edges of that kind, so they lie within
    /// the strongly connected components of the subgraph of allowed edges.
    fn search_subgraph(&mut self, cycle_kind: CycleKind, start: EdgeKind) {
        let layer = self.layer;
        let accepts = |edge: &Edge| edge.layer <= layer && allows_edge(cycle_kind, edge.kind);
        for component in find_components(self.graph, accepts) {
            self.search_component(&component, cycle_kind, start);
        }
    }

    /// Searches a strongly connected component for a cycle with read-write edges, unless a more
    /// severe cycle was already found in it.
    fn search_rw_cycles(&mut self, component: &[usize]) {
        if !self.search_component(component, CycleKind::GSingle, EdgeKind::ReadWrite) {
            self.search_component(component, CycleKind::G2, EdgeKind::ReadWrite);
        }
    }

    /// Searches a strongly connected component for a cycle of `cycle_kind` that starts with an edge
    /// of kind `start`. Returns whether the component needs no further search.
    fn search_component(
        &mut self,
        component: &[usize],
        cycle_kind: CycleKind,
        start: EdgeKind,
    ) -> bool {
        if self.cycles.len() >= CYCLES_MAX
            || component.iter().any(|node| self.covered.get(*node, false))
        {
            return true;
        }
        let layer = self.layer;
        let accepts = |edge: &Edge| edge.layer <= layer && allows_edge(cycle_kind, edge.kind);
        let cycle = ShortestCycleSearch::new(self.graph, component, accepts)
            .shortest_starting_with(start, layer);
        let is_found = cycle.is_some();
        if is_found {
            for node in component {
                self.covered.set(*node, true);
            }
        }
        self.cycles.extend(cycle);
        is_found
    }
}

/// The predecessor node and the edge through which the search reached a node.
type Predecessor = Option<(usize, usize)>;

/// A search for shortest cycles within one strongly connected component of the dependency graph.
struct ShortestCycleSearch<'a, F> {
    graph: &'a DependencyGraph,
    component: &'a [usize],
    inside: PerNodeArray<bool>,
    accepts: F,
    visited_in_round: PerNodeArray<usize>,
    predecessor: PerNodeArray<Predecessor>,
    rounds: usize,
    edges_examined: usize,
}

impl<'a, F: Fn(&Edge) -> bool> ShortestCycleSearch<'a, F> {
    fn new(graph: &'a DependencyGraph, component: &'a [usize], accepts: F) -> Self {
        let nodes = graph.node_count();
        let mut inside = PerNodeArray::new(nodes, false);
        for node in component {
            inside.set(*node, true);
        }
        Self {
            graph,
            component,
            inside,
            accepts,
            visited_in_round: PerNodeArray::new(nodes, 0),
            predecessor: PerNodeArray::new(nodes, None),
            rounds: 0,
            edges_examined: 0,
        }
    }

    /// Tries the edges of `kind` as the first edge of a cycle until the search budget is spent, and
    /// returns the shortest cycle found.
    fn shortest_starting_with(&mut self, kind: EdgeKind, layer: EvidenceLayer) -> Option<Cycle> {
        let mut best: Option<Cycle> = None;
        let mut tried = 0;
        for from in self.component {
            for number in self.graph.out_edges(*from) {
                let Some(edge) = self
                    .graph
                    .edge(number)
                    .filter(|edge| edge.kind == kind && edge.layer <= layer)
                else {
                    continue;
                };
                let enough = best
                    .as_ref()
                    .is_some_and(|cycle| cycle.steps.len() <= 2 || tried >= EXTRA_STARTS_MAX);
                if enough || self.edges_examined > EDGES_EXAMINED_MAX {
                    return best;
                }
                tried += usize::from(best.is_some());
                best = shorter(best, self.close_cycle(*from, number, edge.to));
            }
        }
        best
    }

    /// Returns a shortest cycle that starts with the edge `number` from `from` to `to`.
    fn close_cycle(&mut self, from: usize, number: usize, to: usize) -> Option<Cycle> {
        if !self.inside.get(to, false) || !self.find_path(to, from) {
            return None;
        }
        let mut edges = Vec::new();
        let mut node = from;
        while node != to {
            let (before, number) = self.predecessor.get(node, None)?;
            edges.push((before, number));
            node = before;
        }
        edges.push((from, number));
        edges.reverse();
        Some(Cycle {
            steps: to_steps(self.graph, &edges),
        })
    }

    /// Returns whether there is a path from `start` to `goal`. Uses a breadth-first search in which
    /// only transactions add to a path's length, and auxiliary junction nodes do not.
    fn find_path(&mut self, start: usize, goal: usize) -> bool {
        self.rounds += 1;
        self.visited_in_round.set(start, self.rounds);
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            if node == goal {
                return true;
            }
            for number in self.graph.out_edges(node) {
                self.visit_edge(node, number, &mut queue);
            }
        }
        false
    }

    fn visit_edge(&mut self, node: usize, number: usize, queue: &mut VecDeque<usize>) {
        self.edges_examined += 1;
        let Some(edge) = self.graph.edge(number).filter(|edge| (self.accepts)(edge)) else {
            return;
        };
        if !self.inside.get(edge.to, false) || self.visited_in_round.get(edge.to, 0) == self.rounds
        {
            return;
        }
        self.visited_in_round.set(edge.to, self.rounds);
        self.predecessor.set(edge.to, Some((node, number)));
        if edge.to >= self.graph.txn_count() {
            queue.push_front(edge.to);
        } else {
            queue.push_back(edge.to);
        }
    }
}

fn shorter(best: Option<Cycle>, other: Option<Cycle>) -> Option<Cycle> {
    [best, other]
        .into_iter()
        .flatten()
        .min_by_key(|cycle| cycle.steps.len())
}

/// Converts a path of graph edges into steps from one transaction to the next, by merging the edges
/// that pass through auxiliary junction nodes. The first edge must leave a transaction.
fn to_steps(graph: &DependencyGraph, edges: &[(usize, usize)]) -> Vec<CycleStep> {
    let mut steps: Vec<CycleStep> = Vec::new();
    for (from, number) in edges {
        let Some(edge) = graph.edge(*number) else {
            continue;
        };
        match steps.last_mut().filter(|_| *from >= graph.txn_count()) {
            Some(step) => {
                step.to = edge.to;
                step.last = *edge;
                step.layer = step.layer.max(edge.layer);
            }
            None => steps.push(CycleStep {
                from: *from,
                to: edge.to,
                first: *edge,
                last: *edge,
                layer: edge.layer,
            }),
        }
    }
    steps
}
