//! Rolling upgrades: some nodes start with the previous release, are upgraded one at a time during
//! the run, and are occasionally downgraded again.
//!
//! An old node supports only the first feature level, and treats data of a later level as
//! corruption. A node is downgraded only while another node is still old. After that, the cluster
//! may raise its feature level, which cannot be undone.

use meridian_core::Input;
use meridian_core::catalog::level::{Announcement, Level};
use meridian_core::shard::load_meta;

use super::World;
use super::queued::Event;
use crate::sim::node::SimNode;
use crate::sim::rng::{Draw, MS, SEC, Streams};
use crate::sim::violation::Checked;

/// Fraction of nodes that start with the previous release.
const OLD_SHARE: f64 = 0.7;
/// Fraction of upgrades that are temporarily rolled back.
const PUT_BACK_SHARE: f64 = 0.4;

impl World {
    /// Chooses the nodes that start with the previous release, and schedules their upgrades.
    pub(super) fn plan_releases(&mut self) {
        if !self.scenario.mixed_releases {
            return;
        }
        let mut rng = Streams::new(self.scenario.seed).stream("releases", 0);
        let last = self.scenario.duration_ns.saturating_sub(5 * SEC);
        let always = rng.index(self.nodes.len());
        let absent = &self.absent;
        let there = |(node, _): &(usize, &mut SimNode)| !absent.contains(node);
        for (node, machine) in self.nodes.iter_mut().enumerate().filter(there) {
            if rng.chance(OLD_SHARE) || node == always {
                machine.set_level(Level::FIRST);
                let at = rng.between(3 * SEC, last.max(4 * SEC));
                self.queue.at(at, Event::Release { node });
            }
        }
    }

    /// Restarts `node` with the other release: upgrades an old node, or temporarily downgrades a
    /// new one.
    pub(super) fn change_release(&mut self, node: usize) {
        if self.healing {
            return;
        }
        let is_old = |machine: &SimNode| machine.level() == Level::FIRST;
        let others = self.nodes.iter().enumerate();
        let another_is_old = others
            .filter(|(other, _)| *other != node)
            .any(|(_, machine)| is_old(machine));
        let Some(machine) = self.nodes.get(node) else {
            return;
        };
        let upgrades = is_old(machine);
        if !upgrades && !another_is_old {
            return;
        }
        let down_ns = self.rng.between(20, 2_000) * MS;
        self.crash(node, down_ns);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.set_level(if upgrades {
                Level::NEWEST
            } else {
                Level::FIRST
            });
        }
        if !upgrades || self.rng.chance(PUT_BACK_SHARE) {
            let after = self.rng.between(1_000, 10_000) * MS;
            self.queue.after(after, Event::Release { node });
        }
    }

    /// Restarts every remaining old node with the new release.
    pub(super) fn finish_releases(&mut self) {
        for node in 0..self.nodes.len() {
            let old = self.nodes.get(node);
            if old.is_some_and(|machine| machine.level() < Level::NEWEST) {
                self.crash(node, MS);
                if let Some(machine) = self.nodes.get_mut(node) {
                    machine.set_level(Level::NEWEST);
                }
            }
        }
    }

    /// Simulates the connection of a newly started node to its peers: both ends of each link
    /// announce their feature level.
    pub(super) fn announce(&mut self, node: usize) -> Checked {
        for other in 0..self.nodes.len() {
            let is_up = self.nodes.get(other).is_some_and(SimNode::is_up);
            if other != node && is_up {
                self.tell_release(other, node)?;
                self.tell_release(node, other)?;
            }
        }
        Ok(())
    }

    fn tell_release(&mut self, to: usize, of: usize) -> Checked {
        let level = self.nodes.get(of).map(SimNode::level);
        let said = level.map(|level| Announcement {
            level,
            by_hand: false,
        });
        let node = self.id_of(of);
        self.input(to, 0, Input::Announced { node, said })
    }

    /// Notifies all running nodes that their links to the crashed `node` are closed.
    pub(super) fn hang_up(&mut self, node: usize) {
        let gone = Input::Announced {
            node: self.id_of(node),
            said: None,
        };
        for machine in self.nodes.iter_mut().filter(|machine| machine.is_up()) {
            // The core processes this together with its next input.
            machine.push(0, gone.clone());
        }
    }

    /// Describes a node or group that has not reached the newest feature level, if there is one.
    /// Called after all nodes have been upgraded.
    pub(super) fn still_rising(&self) -> Option<String> {
        let there = self.nodes.iter().enumerate();
        for (node, machine) in there.filter(|(node, _)| self.is_there(*node)) {
            let catalog = machine.catalog()?;
            if catalog.level < Level::NEWEST {
                let level = catalog.level;
                return Some(format!(
                    "n{} has not finished upgrading: it is still at cluster version {level}",
                    node + 1
                ));
            }
            let groups = catalog
                .open_keyspaces()
                .flat_map(|keyspace| &keyspace.groups);
            for group in groups {
                let meta = load_meta(machine.disk.engine().as_ref(), group.id);
                let meta = meta.ok().flatten();
                if let Some(meta) = meta.filter(|meta| meta.level < Level::NEWEST) {
                    let (id, level) = (group.id, meta.level);
                    return Some(format!(
                        "n{}: Raft group {id} has not finished upgrading: it is still at cluster version {level}",
                        node + 1
                    ));
                }
            }
        }
        None
    }
}
