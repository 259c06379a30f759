//! Finds the strongly connected components of the dependency graph: the sets of nodes in which
//! every node is reachable from every other.
//!
//! Source: Tarjan, "Depth-first search and linear graph algorithms" (1972). This implementation
//! uses an explicit stack instead of recursion.

use super::graph::{Graph, Link, PerNode};

/// The discovery index of a node that has not been visited yet.
const NEW: usize = usize::MAX;

struct Search<'a, F> {
    graph: &'a Graph,
    takes: F,
    order: PerNode<usize>,
    lowest: PerNode<usize>,
    open: PerNode<bool>,
    met: usize,
    stack: Vec<usize>,
    found: Vec<Vec<usize>>,
}

/// Returns the strongly connected components with more than one node, using only the edges that
/// `accepts` selects. The nodes of each component are sorted.
pub(super) fn components(graph: &Graph, takes: impl Fn(&Link) -> bool) -> Vec<Vec<usize>> {
    let nodes = graph.nodes();
    let mut search = Search {
        graph,
        takes,
        order: PerNode::new(nodes, NEW),
        lowest: PerNode::new(nodes, NEW),
        open: PerNode::new(nodes, false),
        met: 0,
        stack: Vec::new(),
        found: Vec::new(),
    };
    for node in 0..nodes {
        if search.order.get(node, 0) == NEW {
            search.visit(node);
        }
    }
    search.found
}

impl<F: Fn(&Link) -> bool> Search<'_, F> {
    fn visit(&mut self, root: usize) {
        let mut path = vec![self.enter(root)];
        while let Some((node, mut rest)) = path.pop() {
            let Some(number) = rest.next() else {
                self.leave(node);
                if let Some((parent, _)) = path.last() {
                    self.lower(*parent, self.lowest.get(node, NEW));
                }
                continue;
            };
            path.push((node, rest));
            if let Some(next) = self.follow(node, number) {
                path.push(self.enter(next));
            }
        }
    }

    fn enter(&mut self, node: usize) -> (usize, std::ops::Range<usize>) {
        self.order.set(node, self.met);
        self.lowest.set(node, self.met);
        self.open.set(node, true);
        self.met += 1;
        self.stack.push(node);
        (node, self.graph.out(node))
    }

    /// Follows the edge `number` from `node`. Returns the edge's target if it has not been visited
    /// yet.
    fn follow(&mut self, node: usize, number: usize) -> Option<usize> {
        let link = self.graph.link(number).filter(|link| (self.takes)(link))?;
        let order = self.order.get(link.to, 0);
        if order == NEW {
            return Some(link.to);
        }
        if self.open.get(link.to, false) {
            self.lower(node, order);
        }
        None
    }

    fn lower(&mut self, node: usize, to: usize) {
        let lowest = self.lowest.get(node, NEW).min(to);
        self.lowest.set(node, lowest);
    }

    /// Finishes the visit of `node`. If the node reaches no node that was discovered before it, it
    /// is the root of a component, which is popped from the stack.
    fn leave(&mut self, node: usize) {
        if self.lowest.get(node, 0) != self.order.get(node, 1) {
            return;
        }
        let place = self.stack.iter().rposition(|open| *open == node);
        let mut component = self.stack.split_off(place.unwrap_or_default());
        for node in &component {
            self.open.set(*node, false);
        }
        if component.len() > 1 {
            component.sort_unstable();
            self.found.push(component);
        }
    }
}
