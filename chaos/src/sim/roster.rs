//! Chooses the membership changes that the simulated operator requests: which nodes are added,
//! drained, moved and removed.
//!
//! Each change is chosen based on the newest catalog, so that most changes can succeed. The cluster
//! determines whether they do.

use rand::rngs::SmallRng;

use crate::sim::rng::Draw;

/// A requested change for the machine with the given index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Adds the node to the cluster.
    Add(usize),
    /// Moves all replicas off the node.
    Drain(usize),
    /// Cancels the drain, so that the node stays.
    Resume(usize),
    /// Removes the node from the cluster.
    Remove(usize),
    /// Changes the node's address.
    Move(usize),
}

/// The indexes of all machines, grouped by their membership status.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// The members that are draining.
    pub draining: Vec<usize>,
    /// The members that are not draining.
    pub staying: Vec<usize>,
    /// The machines that are not members and can be added.
    pub absent: Vec<usize>,
}

/// Chooses the next membership change.
pub fn wish(nodes: &Standing, rng: &mut SmallRng) -> Option<Wish> {
    let mut of = |nodes: &[usize], wish: fn(usize) -> Wish| rng.pick(nodes).copied().map(wish);
    let removed = of(&nodes.draining, Wish::Remove);
    let resumed = of(&nodes.draining, Wish::Resume);
    let added = of(&nodes.absent, Wish::Add);
    let drained = of(&nodes.staying, Wish::Drain);
    let moved = of(&nodes.staying, Wish::Move);
    let drawn = rng.between(0, 20);
    let first = match drawn {
        0..10 => removed.or(added),
        10..15 => added,
        15..18 => drained,
        18 => resumed,
        _ => moved,
    };
    first.or(drained)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::rng::Streams;

    #[test]
    fn what_drains_is_mostly_removed_and_nobody_comes_twice() {
        let nodes = Standing {
            draining: vec![1],
            staying: vec![0, 2],
            absent: vec![3],
        };
        let mut rng = Streams::new(3).stream("test", 0);
        let wishes: Vec<Wish> = (0..200).filter_map(|_| wish(&nodes, &mut rng)).collect();
        let removed = wishes.iter().filter(|one| **one == Wish::Remove(1)).count();
        assert!(removed > 60, "{removed}");
        assert!(!wishes.contains(&Wish::Add(0)) && wishes.contains(&Wish::Add(3)));
        assert_eq!(wish(&Standing::default(), &mut rng), None);
    }
}
