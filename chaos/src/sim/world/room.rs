//! The disk-full fault, and the propagation of a node's condition to its own cores and to its
//! peers.

use meridian_core::Input;
use meridian_core::api::fitness::Fitness;

use super::World;
use crate::sim::violation::Checked;

impl World {
    /// Sets the free-space condition of the disk of `node`, and notifies the node's cores if it
    /// changed.
    pub(super) fn fill(&mut self, node: usize, fitness: Fitness) -> Checked {
        let Some(machine) = self.nodes.get_mut(node) else {
            return Ok(());
        };
        if std::mem::replace(&mut machine.fitness, fitness) == fitness {
            return Ok(());
        }
        self.tell_fitness(node, node, self.advertised_fitness(node))
    }

    /// Reports the condition of a newly started node to its cores, which initially assume that the
    /// disk has free space.
    pub(super) fn look_at_disk(&mut self, node: usize) -> Checked {
        match self.advertised_fitness(node) {
            Fitness::Fit => Ok(()),
            fitness @ (Fitness::Low | Fitness::Full | Fitness::Stopping | Fitness::Damaged) => {
                self.tell_fitness(node, node, fitness)
            }
        }
    }

    /// Updates the condition that node `to` has recorded for node `from`. Every message carries the
    /// condition of its sender.
    pub(super) fn hear_fitness(&mut self, from: usize, to: usize) -> Checked {
        let fitness = self.advertised_fitness(from);
        let Some(machine) = self.nodes.get_mut(to).filter(|_| from != to) else {
            return Ok(());
        };
        if machine.heard.insert(from, fitness).unwrap_or_default() == fitness {
            return Ok(());
        }
        self.tell_fitness(to, from, fitness)
    }

    /// Notifies all cores of machine `to` of the condition of `node`, which may be the same
    /// machine.
    pub(super) fn tell_fitness(&mut self, to: usize, node: usize, fitness: Fitness) -> Checked {
        let cores = self
            .nodes
            .get(to)
            .map_or(0, crate::sim::node::SimNode::cores);
        let node = self.id_of(node);
        (0..cores).try_for_each(|core| self.input(to, core, Input::Fitness { node, fitness }))
    }

    /// Returns the condition that `node` reports. A shortage of disk space takes precedence over
    /// corruption.
    pub(super) fn advertised_fitness(&self, node: usize) -> Fitness {
        let disk = self.fitness_of(node);
        if disk == Fitness::Fit && self.corruption.is_reported_by(node) {
            Fitness::Damaged
        } else {
            disk
        }
    }

    fn fitness_of(&self, node: usize) -> Fitness {
        let machine = self.nodes.get(node);
        machine.map_or(Fitness::Fit, |machine| machine.fitness)
    }

    pub(super) fn is_any_full_in_zone_of(&self, node: usize) -> bool {
        let topology = self.scenario.topology;
        let mut nodes = topology.nodes_of(topology.zone_of(node));
        nodes.any(|node| self.fitness_of(node) != Fitness::Fit)
    }
}
