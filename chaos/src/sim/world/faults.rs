//! Applies the faults that the nemesis chooses, and ends them again.

use meridian_core::api::fitness::Fitness;
use meridian_core::catalog::Mode;

use super::World;
use super::queued::Event;
use crate::sim::nemesis::Act;
use crate::sim::network::Network;
use crate::sim::node::SimNode;
use crate::sim::rng::MS;
use crate::sim::times::Times;
use crate::sim::violation::Checked;

/// The time that is simulated for each skipped hour. It is long enough for nodes to read their
/// clocks and notice what has expired.
const HOUR_TAKES_NS: u64 = 400 * MS;

/// A scheduled step of a fault. Most steps end the fault.
#[derive(Clone, Debug)]
pub(super) enum Undo {
    /// Reconnects these links.
    Mend(Vec<(usize, usize)>),
    /// Stops disturbing the messages on these links.
    Calm(Vec<(usize, usize)>),
    /// Removes the added delay from these links.
    Speed(Vec<(usize, usize)>),
    /// Restarts a crashed node, unless it has been started since.
    Start {
        /// The index of the node.
        node: usize,
        /// The node's boot number when it crashed.
        boot: u64,
    },
    /// Returns this node's disk to normal speed.
    Fast(usize),
    /// Sets the free-space condition of this node's disk, which may be better or worse than before.
    Fill(usize, Fitness),
    /// Replaces this node's disk with an empty one.
    Unplug(usize),
    /// Wipes the disk of a zone's only node, provided that other zones receive its data before a
    /// deadline.
    LoseOnlyDisk {
        /// The index of the node.
        node: usize,
        /// The deadline. It is `None` in the first step, before clients are blocked from the node.
        until: Option<u64>,
    },
    /// Installs the original or the newest disk in a node whose disk was replaced.
    PutBack {
        /// The index of the node.
        node: usize,
        /// Whether to install the original, now stale, disk.
        is_old: bool,
    },
    /// Shifts this node's wall clock by a number of milliseconds, either to make it wrong or to
    /// correct it.
    SetClock(usize, i64),
}

impl World {
    pub(super) fn strike(&mut self) {
        if self.healing {
            return;
        }
        let (strike, pause) = self.nemesis.strike();
        self.queue.after(pause, Event::Strike);
        let Some((kind, act)) = strike else {
            return;
        };
        if self.trace.on() {
            self.trace.line(
                self.queue.now(),
                format_args!("fault {} {act:?}", kind.name()),
            );
        }
        let takes_disk = matches!(
            act,
            Act::Wipe { .. } | Act::WipeZone { .. } | Act::PutBack { .. }
        );
        if takes_disk && !self.wiped.is_empty() {
            return;
        }
        if let Act::WipeZone { nodes } = &act
            && !self.survives_the_loss_of(nodes.first().map(|(node, _)| *node))
        {
            return;
        }
        if let Act::Wipe { node, .. } | Act::PutBack { node, .. } = &act
            && !self.members_survive_the_loss_of_disk(*node)
        {
            return;
        }
        if matches!(act, Act::WrongClocks { .. }) && self.clocks_wrong_until > self.queue.now() {
            // Only one wrong-clock fault may be active at a time.
            return;
        }
        if let Act::Fill { node, .. } = &act
            && self.is_any_full_in_zone_of(*node)
        {
            return;
        }
        *self.stats.faults.entry(kind).or_default() += 1;
        self.act(act);
    }

    /// Applies a fault and schedules its remaining steps.
    pub(super) fn act(&mut self, act: Act) {
        match act {
            Act::Cut { links, for_ns } => {
                self.on_links(&links, Network::cut);
                self.queue.after(for_ns, Event::Undo(Undo::Mend(links)));
            }
            Act::Disturb { links, for_ns } => {
                self.on_links(&links, Network::disturb);
                self.queue.after(for_ns, Event::Undo(Undo::Calm(links)));
            }
            Act::Crash { nodes } => nodes
                .into_iter()
                .for_each(|(node, down_ns)| self.crash(node, down_ns)),
            Act::Jump { node, most_ms } => {
                self.on_clock(node, |clock, now| clock.jump(now, most_ms));
            }
            Act::SetClock { node, by_ms } => {
                self.on_clock(node, |clock, now| clock.set_by(now, by_ms));
            }
            Act::WrongClocks { turns } => self.set_clocks_wrong(turns),
            Act::Pause { nodes, for_ns } => self.pause(&nodes, for_ns),
            Act::Delay {
                links,
                by_ns,
                for_ns,
            } => {
                self.on_links(&links, |network, from, to| {
                    network.slow_down(from, to, by_ns);
                });
                self.queue.after(for_ns, Event::Undo(Undo::Speed(links)));
            }
            Act::Pass { hours } => {
                for hour in 0..u64::from(hours) {
                    self.queue.after(hour * HOUR_TAKES_NS, Event::HourPasses);
                }
            }
            Act::Slow {
                node,
                factor,
                for_ns,
            } => {
                self.on_machine(node, |machine| machine.slow = factor);
                self.queue.after(for_ns, Event::Undo(Undo::Fast(node)));
            }
            Act::Stall { node, for_ns } => {
                self.on_machine(node, |machine| machine.stall_ns = for_ns);
            }
            Act::Fill {
                node,
                fitness,
                for_ns,
            } => {
                self.queue.after(0, Event::Undo(Undo::Fill(node, fitness)));
                let empty = Undo::Fill(node, Fitness::Fit);
                self.queue.after(for_ns, Event::Undo(empty));
            }
            Act::Wipe { node, down_ns } => self.wipe(node, down_ns),
            Act::PutBack {
                node,
                after_ns,
                for_ns,
            } => self.plan_old_disk(node, after_ns, for_ns),
            Act::WipeZone { nodes } => nodes
                .into_iter()
                .for_each(|(node, down_ns)| self.wipe(node, down_ns)),
            Act::FailWrite { node } => {
                if let Some(machine) = self.nodes.get_mut(node).filter(|machine| machine.is_up()) {
                    machine.fail_next_write();
                }
            }
        }
    }

    fn set_clocks_wrong(&mut self, turns: Vec<(usize, i64, u64)>) {
        let mut after_ns = 0;
        for (node, by_ms, for_ns) in turns {
            let [wrong, right] = [by_ms, -by_ms].map(|by_ms| Undo::SetClock(node, by_ms));
            self.queue.after(after_ns, Event::Undo(wrong));
            after_ns += for_ns;
            self.queue.after(after_ns, Event::Undo(right));
        }
        self.clocks_wrong_until = self.queue.now() + after_ns;
    }

    pub(super) fn on_links(
        &mut self,
        links: &[(usize, usize)],
        act: impl Fn(&mut Network, usize, usize),
    ) {
        for (from, to) in links {
            act(&mut self.network, *from, *to);
        }
    }

    fn on_machine(&mut self, node: usize, act: impl FnOnce(&mut SimNode)) {
        if let Some(machine) = self.nodes.get_mut(node) {
            act(machine);
        }
    }

    fn on_clock(&mut self, node: usize, act: impl FnOnce(&mut Times, u64)) {
        let now = self.queue.now();
        self.on_machine(node, |machine| act(&mut machine.clock, now));
    }

    /// Cuts the power of a node and schedules its restart after `down_ns`.
    pub(super) fn crash(&mut self, node: usize, down_ns: u64) {
        let Some(machine) = self.nodes.get_mut(node).filter(|machine| machine.is_up()) else {
            return;
        };
        let lost = machine.crash();
        let boot = machine.boot;
        self.stats.batches_lost += u64::try_from(lost).unwrap_or(0);
        if self.trace.on() {
            self.trace.line(
                self.queue.now(),
                format_args!("crash n{} loses {lost} batches", node + 1),
            );
        }
        self.queue
            .after(down_ns, Event::Undo(Undo::Start { node, boot }));
        self.hang_up(node);
    }

    /// Returns whether the data survives the loss of all disks in the zone of `node`.
    ///
    /// This requires that every write is stored in two zones, and that the zone is not the home
    /// zone to which the keyspace is being moved. The newest catalog is enough to decide this,
    /// because no client writes to the successor keyspace until some node has a newer one.
    fn survives_the_loss_of(&self, node: Option<usize>) -> bool {
        let lineage = self.observer.lineage();
        let zone = node
            .and_then(|node| self.nodes.get(node))
            .map(|machine| machine.zone);
        let successor = lineage.under_way().map(|alter| alter.successor);
        let home = successor.and_then(|successor| {
            let policy = lineage.policy(successor)?;
            policy.home.filter(|_| policy.mode == Mode::Snapshot)
        });
        lineage.serving_policy().mode == Mode::Sync
            && (home.is_none() || home != zone)
            && zone.is_none_or(|zone| self.members_survive_the_loss_of(zone))
    }

    /// Crashes a node and replaces its disk with an empty one.
    ///
    /// Losing a second disk could destroy the last replica of some data. Callers therefore wipe
    /// more disks only together with their entire zone, or after the cluster has reported that
    /// every replica is complete (`disk_replacement`).
    pub(super) fn wipe(&mut self, node: usize, down_ns: u64) {
        self.crash(node, down_ns);
        if let Some(machine) = self.nodes.get_mut(node).filter(|machine| !machine.is_up()) {
            machine.lose_disk(&self.newest);
            self.wiped.push(node);
            self.observer.wiped(node);
            if self.scenario.topology.nodes_per_zone == 1
                && self.scenario.policy.mode == Mode::Async
            {
                self.observer.zone_emptied(node);
            }
        }
    }

    pub(super) fn undo(&mut self, undo: Undo) -> Checked {
        match undo {
            // All links are already healed, except those of the partial partition, which must stay
            // cut.
            Undo::Mend(_) if self.healing => {}
            Undo::Mend(links) => self.on_links(&links, Network::mend),
            Undo::Calm(links) => self.on_links(&links, Network::calm),
            Undo::Speed(links) => {
                self.on_links(&links, |network, from, to| network.slow_down(from, to, 0));
            }
            Undo::SetClock(node, by_ms) => self.act(Act::SetClock { node, by_ms }),
            Undo::Fill(_, fitness) if self.healing && fitness != Fitness::Fit => {}
            Undo::Fill(node, fitness) => return self.fill(node, fitness),
            Undo::Unplug(node) if self.wiped.is_empty() && !self.healing => self.unplug(node),
            Undo::PutBack { node, is_old } if !self.healing => self.put_back(node, is_old),
            Undo::Unplug(_) | Undo::PutBack { .. } => {}
            Undo::LoseOnlyDisk { node, until } => self.lose_only_disk(node, until),
            Undo::Fast(node) => {
                if let Some(machine) = self.nodes.get_mut(node) {
                    machine.slow = 1;
                }
            }
            Undo::Start { node, boot } => {
                if self
                    .nodes
                    .get(node)
                    .is_some_and(|machine| machine.boot == boot)
                {
                    return self.start(node);
                }
            }
        }
        Ok(())
    }

    /// Ends the safety phase: heals the network, returns all disks to normal and starts all
    /// machines.
    pub(super) fn heal(&mut self) -> Checked {
        self.healing = true;
        self.settle.begun_at = self.queue.now();
        self.network.heal_all();
        self.restore_value_files();
        for machine in &mut self.nodes {
            machine.slow = 1;
            machine.stall_ns = 0;
        }
        self.finish_releases();
        for node in 0..self.nodes.len() {
            self.put_back(node, false);
            self.start(node)?;
            self.fill(node, Fitness::Fit)?;
        }
        self.cut_off_one();
        if self.backups.is_some() {
            self.queue.after(0, Event::BackUp);
        }
        self.queue.after(super::settle::POLL_NS, Event::Poll);
        Ok(())
    }
}
