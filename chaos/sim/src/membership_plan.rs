//! Chooses the membership changes that the simulated operator requests: which nodes are added,
//! drained, moved and removed.
//!
//! Each change is chosen based on the newest catalog, so that most changes can succeed. The cluster
//! determines whether they do.

use rand::rngs::SmallRng;

use crate::rng::RandomDraws;

/// A change of cluster membership that the simulated operator requests. Each variant holds the
/// index of the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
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
pub struct MachinesByMembership {
    /// The members that are draining.
    pub draining: Vec<usize>,
    /// The members that are not draining.
    pub active: Vec<usize>,
    /// The machines that are not members and can be added.
    pub absent: Vec<usize>,
}

/// Chooses the next membership change.
pub fn draw_membership_change(
    nodes: &MachinesByMembership,
    rng: &mut SmallRng,
) -> Option<MembershipChange> {
    let mut pick = |nodes: &[usize], change: fn(usize) -> MembershipChange| {
        rng.pick(nodes).copied().map(change)
    };
    let removed = pick(&nodes.draining, MembershipChange::Remove);
    let resumed = pick(&nodes.draining, MembershipChange::Resume);
    let added = pick(&nodes.absent, MembershipChange::Add);
    let drained = pick(&nodes.active, MembershipChange::Drain);
    let moved = pick(&nodes.active, MembershipChange::Move);
    let roll = rng.between(0, 20);
    let preferred = match roll {
        0..10 => removed.or(added),
        10..15 => added,
        15..18 => drained,
        18 => resumed,
        _ => moved,
    };
    preferred.or(drained)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::RngStreams;

    #[test]
    fn draining_nodes_are_usually_removed_and_members_are_not_added_again() {
        let nodes = MachinesByMembership {
            draining: vec![1],
            active: vec![0, 2],
            absent: vec![3],
        };
        let mut rng = RngStreams::new(3).stream("test", 0);
        let changes: Vec<MembershipChange> = (0..200)
            .filter_map(|_| draw_membership_change(&nodes, &mut rng))
            .collect();
        let removed = changes
            .iter()
            .filter(|change| **change == MembershipChange::Remove(1))
            .count();
        assert!(removed > 60, "{removed}");
        assert!(
            !changes.contains(&MembershipChange::Add(0))
                && changes.contains(&MembershipChange::Add(3))
        );
        assert_eq!(
            draw_membership_change(&MachinesByMembership::default(), &mut rng),
            None
        );
    }
}
