//! Finds the strongly connected components of the dependency graph: the sets of nodes in which
//! every node is reachable from every other.
//!
//! Source: Tarjan, "Depth-first search and linear graph algorithms" (1972). This implementation
//! uses an explicit stack instead of recursion.

use super::dependency_graph::{DependencyGraph, Edge, PerNodeArray};

/// The discovery index of a node that has not been visited yet.
const UNVISITED: usize = usize::MAX;

struct TarjanSearch<'a, F> {
    graph: &'a DependencyGraph,
    accepts: F,
    discovery: PerNodeArray<usize>,
    low_link: PerNodeArray<usize>,
    on_stack: PerNodeArray<bool>,
    visited: usize,
    stack: Vec<usize>,
    components: Vec<Vec<usize>>,
}

/// Returns the strongly connected components with more than one node, using only the edges that
/// `accepts` selects. The nodes of each component are sorted.
pub(super) fn find_components(
    graph: &DependencyGraph,
    accepts: impl Fn(&Edge) -> bool,
) -> Vec<Vec<usize>> {
    let nodes = graph.node_count();
    let mut search = TarjanSearch {
        graph,
        accepts,
        discovery: PerNodeArray::new(nodes, UNVISITED),
        low_link: PerNodeArray::new(nodes, UNVISITED),
        on_stack: PerNodeArray::new(nodes, false),
        visited: 0,
        stack: Vec::new(),
        components: Vec::new(),
    };
    for node in 0..nodes {
        if search.discovery.get(node, 0) == UNVISITED {
            search.visit(node);
        }
    }
    search.components
}

impl<F: Fn(&Edge) -> bool> TarjanSearch<'_, F> {
    fn visit(&mut self, root: usize) {
        let mut path = vec![self.enter(root)];
        while let Some((node, mut rest)) = path.pop() {
            let Some(number) = rest.next() else {
                self.leave(node);
                if let Some((parent, _)) = path.last() {
                    self.update_low_link(*parent, self.low_link.get(node, UNVISITED));
                }
                continue;
            };
            path.push((node, rest));
            if let Some(next) = self.follow_edge(node, number) {
                path.push(self.enter(next));
            }
        }
    }

    fn enter(&mut self, node: usize) -> (usize, std::ops::Range<usize>) {
        self.discovery.set(node, self.visited);
        self.low_link.set(node, self.visited);
        self.on_stack.set(node, true);
        self.visited += 1;
        self.stack.push(node);
        (node, self.graph.out_edges(node))
    }

    /// Follows the edge `number` from `node`. Returns the edge's target if it has not been visited
    /// yet.
    fn follow_edge(&mut self, node: usize, number: usize) -> Option<usize> {
        let edge = self
            .graph
            .edge(number)
            .filter(|edge| (self.accepts)(edge))?;
        let discovery = self.discovery.get(edge.to, 0);
        if discovery == UNVISITED {
            return Some(edge.to);
        }
        if self.on_stack.get(edge.to, false) {
            self.update_low_link(node, discovery);
        }
        None
    }

    fn update_low_link(&mut self, node: usize, to: usize) {
        let low_link = self.low_link.get(node, UNVISITED).min(to);
        self.low_link.set(node, low_link);
    }

    /// Finishes the visit of `node`. If the node reaches no node that was discovered before it, it
    /// is the root of a component, which is popped from the stack.
    fn leave(&mut self, node: usize) {
        if self.low_link.get(node, 0) != self.discovery.get(node, 1) {
            return;
        }
        let position = self.stack.iter().rposition(|other| *other == node);
        let mut component = self.stack.split_off(position.unwrap_or_default());
        for node in &component {
            self.on_stack.set(*node, false);
        }
        if component.len() > 1 {
            component.sort_unstable();
            self.components.push(component);
        }
    }
}
