//! The dependency graph, whose edges state which transactions must precede which others.
//!
//! A node is either a transaction, numbered as in the history, or a *junction*. A junction is an
//! auxiliary node that represents everything after a version of a key or after a point in time.
//! With a junction, ordering m transactions before n others takes m + n edges instead of m × n.
//!
//! A path from one transaction to the next starts with an edge that gives the reason for the
//! dependency, and continues through junctions along pass-through edges. A junction is entered only
//! from transactions or other junctions, and never leads to a transaction that precedes it by
//! definition. Every cycle therefore contains at least two transactions.

/// The reason why the source of an edge precedes its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EdgeKind {
    /// Write-write dependency: the target's write followed the source's write.
    WriteWrite,
    /// Write-read dependency: the target read the source's write.
    WriteRead,
    /// Read-write dependency (anti-dependency): the target replaced the version that the source
    /// read.
    ReadWrite,
    /// The source completed before the target started, either in the same client process or in real
    /// time.
    Order,
    /// An edge that leaves a junction (an auxiliary node between transactions) and only continues a
    /// dependency. The edge that entered the junction gives the reason.
    PassThrough,
}

/// The kind of evidence from which a dependency edge is inferred, ordered from the most direct
/// (values) to the most indirect (the timing of reads). A cycle of edges from the lower layers
/// proves an anomaly without relying on any higher layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EvidenceLayer {
    /// Inferred only from the values that were read and written.
    Values,
    /// Inferred from the order of one process's transactions.
    Process,
    /// Inferred from real-time order.
    Realtime,
    /// Inferred from the real-time order of reads of a register.
    Reads,
}

impl EvidenceLayer {
    /// All kinds of evidence, in the order in which the cycle search adds their edges.
    pub(super) const ALL: [Self; 4] = [Self::Values, Self::Process, Self::Realtime, Self::Reads];
}

/// The key and values from which an edge was inferred. Fields that do not apply are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EdgeLabel {
    /// The key that both ends of the edge accessed.
    pub(super) key: Option<u64>,
    /// The value that the edge's source wrote or read.
    pub(super) from: Option<u64>,
    /// The value that the edge's target wrote.
    pub(super) to: Option<u64>,
}

/// A directed edge of the dependency graph, which states that its source must precede its target.
/// It is stored with its source node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Edge {
    /// The target node.
    pub(super) to: usize,
    /// The kind of dependency.
    pub(super) kind: EdgeKind,
    /// The evidence from which the edge was inferred.
    pub(super) layer: EvidenceLayer,
    /// The key and values that explain the edge.
    pub(super) label: EdgeLabel,
}

/// An array with one value for each node of the graph.
#[derive(Clone, Debug)]
pub(super) struct PerNodeArray<T>(Vec<T>);

impl<T: Copy> PerNodeArray<T> {
    /// Creates an array in which every node has `value`.
    pub(super) fn new(nodes: usize, value: T) -> Self {
        Self(vec![value; nodes])
    }

    /// Returns the value of `node`, or `default` if the node does not exist.
    pub(super) fn get(&self, node: usize, default: T) -> T {
        self.0.get(node).copied().unwrap_or(default)
    }

    /// Sets the value of `node`.
    pub(super) fn set(&mut self, node: usize, value: T) {
        if let Some(slot) = self.0.get_mut(node) {
            *slot = value;
        }
    }
}

/// A dependency graph under construction.
#[derive(Debug)]
pub(super) struct GraphBuilder {
    txns: usize,
    nodes: usize,
    edges: Vec<(usize, Edge)>,
}

impl GraphBuilder {
    /// Creates a graph with `txns` transactions and no edges.
    pub(super) const fn new(txns: usize) -> Self {
        Self {
            txns,
            nodes: txns,
            edges: Vec::new(),
        }
    }

    /// Adds a junction and returns its node number. A junction is an auxiliary node through which m
    /// transactions are ordered before n others with only m + n edges.
    pub(super) const fn add_junction(&mut self) -> usize {
        self.nodes += 1;
        self.nodes - 1
    }

    /// Adds an edge that leaves `from`. An edge from a node to itself is ignored.
    pub(super) fn add_edge(&mut self, from: usize, edge: Edge) {
        if from != edge.to {
            self.edges.push((from, edge));
        }
    }

    /// Groups the edges by source node and returns the finished graph.
    pub(super) fn build(mut self) -> DependencyGraph {
        self.edges.sort_by_key(|(from, _)| *from);
        let mut starts = vec![0; self.nodes + 1];
        for (from, _) in &self.edges {
            if let Some(start) = starts.get_mut(from + 1) {
                *start += 1;
            }
        }
        let mut sum = 0;
        for start in &mut starts {
            sum += *start;
            *start = sum;
        }
        DependencyGraph {
            txns: self.txns,
            starts,
            edges: self.edges.into_iter().map(|(_, edge)| edge).collect(),
        }
    }
}

/// An immutable dependency graph, with its edges grouped by source node.
#[derive(Debug)]
pub(super) struct DependencyGraph {
    txns: usize,
    starts: Vec<usize>,
    edges: Vec<Edge>,
}

impl DependencyGraph {
    /// Returns the number of nodes: the transactions and the auxiliary junction nodes between them.
    pub(super) const fn node_count(&self) -> usize {
        self.starts.len().saturating_sub(1)
    }

    /// Returns the number of transactions. They have the lowest node numbers.
    pub(super) const fn txn_count(&self) -> usize {
        self.txns
    }

    /// Returns the numbers of the edges that leave `node`.
    pub(super) fn out_edges(&self, node: usize) -> std::ops::Range<usize> {
        let start = |at: usize| self.starts.get(at).copied().unwrap_or_default();
        start(node)..start(node + 1)
    }

    /// Returns the edge with the given number.
    pub(super) fn edge(&self, number: usize) -> Option<&Edge> {
        self.edges.get(number)
    }
}
