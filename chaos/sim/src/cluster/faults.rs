//! Applies the faults that the nemesis chooses, and ends them again.

use meridian_core::api::node_condition::NodeCondition;
use meridian_core::catalog::Mode;

use super::Cluster;
use super::event::Event;
use super::lost_tail::TailLoss;
use crate::cluster_clock::SimClusterClock;
use crate::nemesis::{FaultAction, FaultKind};
use crate::network::Network;
use crate::node::SimNode;
use crate::rng::MS;
use crate::violation::CheckerResult;

/// The simulated time between two one-hour clock advances of a `SkipHours` fault. It is long enough
/// for nodes to read their clocks and notice what has expired.
const SIMULATED_NS_PER_HOUR: u64 = 400 * MS;

/// A scheduled step of a fault. Most steps end the fault.
#[derive(Clone, Debug)]
pub(crate) enum FaultStep {
    /// Reconnects these links.
    Reconnect(Vec<(usize, usize)>),
    /// Stops dropping and duplicating messages on these links.
    Stabilize(Vec<(usize, usize)>),
    /// Removes the added delay from these links.
    EndDelay(Vec<(usize, usize)>),
    /// Restarts a crashed node, unless it has been started since.
    Restart {
        /// The index of the node.
        node: usize,
        /// How many times the node had started when it crashed.
        boot: u64,
    },
    /// Returns this node's disk to normal speed.
    EndSlowDisk(usize),
    /// Sets the free-space condition of this node's disk, which may be better or worse than before.
    SetSpace(usize, NodeCondition),
    /// Replaces this node's disk with an empty one.
    RemoveDisk(usize),
    /// Wipes the disk of a zone's only node, provided that other zones receive its data before a
    /// deadline.
    LoseOnlyDisk {
        /// The index of the node.
        node: usize,
        /// The time by which other zones must have the node's data, or else the fault is abandoned.
        /// It is `None` in the first step, before clients are blocked from the node.
        deadline: Option<u64>,
    },
    /// Runs the first step of `lost_tail`.
    BeginTail,
    /// Runs its last step.
    LoseTail(Box<TailLoss>),
    /// Installs the original or the newest disk in a node whose disk was replaced.
    SwapDisk {
        /// The index of the node.
        node: usize,
        /// Whether to install the original, now stale, disk.
        use_stale: bool,
    },
    /// Shifts this node's wall clock by a number of milliseconds, either to make it wrong or to
    /// correct it.
    ShiftClock(usize, i64),
    /// Runs the next step of `wan_faults`.
    Wan,
    /// Runs the next step of `node_deaths`.
    Death,
    /// Runs the next step of `rebuilds`.
    Scrub,
    /// Makes a node that was granted a rebuild discard its store.
    DiscardStore {
        /// The index of the node.
        node: usize,
        /// How many times the node had started when it requested the rebuild.
        boot: u64,
    },
}

impl Cluster {
    pub(crate) fn inject_random_fault(&mut self) {
        if !self.has_new_faults() {
            return;
        }
        let (chosen, pause) = self.nemesis.next_fault();
        let is_aimed = self.scenario.faults.is_aimed;
        self.queue
            .after(pause << u32::from(is_aimed), Event::Nemesis);

        // A run can lose only one disk, so it first gives the aimed faults a chance.
        let is_reserved = is_aimed && self.queue.now() < self.scenario.duration_ns / 2;
        if let Some((kind, fault)) =
            chosen.filter(|(kind, _)| !(is_reserved && *kind == FaultKind::Wipe))
        {
            self.inject_if_safe(kind, fault);
        }
    }

    /// Applies a fault, unless it could destroy the last copy of data together with the earlier ones.
    pub(crate) fn inject_if_safe(&mut self, kind: FaultKind, fault: FaultAction) {
        self.note(format_args!("fault {} {fault:?}", kind.name()));
        if !self.loss_budget().allows(&fault) {
            return;
        }
        if matches!(fault, FaultAction::WrongClocks { .. })
            && self.clocks_wrong_until > self.queue.now()
        {
            // Only one wrong-clock fault may be active at a time.
            return;
        }
        if let FaultAction::FillDisk { node, .. } = &fault
            && self.nodes.has_full_disk_in_zone(*node)
        {
            return;
        }
        *self.stats.faults.entry(kind).or_default() += 1;
        self.apply_fault(fault);
    }

    /// Applies a fault and schedules its remaining steps.
    pub(crate) fn apply_fault(&mut self, fault: FaultAction) {
        match fault {
            FaultAction::Partition { links, for_ns } => {
                self.for_links(&links, Network::block);
                self.queue
                    .after(for_ns, Event::Fault(FaultStep::Reconnect(links)));
            }
            FaultAction::LossyLinks { links, for_ns } => {
                self.for_links(&links, Network::start_burst);
                self.queue
                    .after(for_ns, Event::Fault(FaultStep::Stabilize(links)));
            }
            FaultAction::Crash { nodes } => {
                for (node, down_ns) in nodes {
                    self.crash(node, down_ns);
                }
            }
            FaultAction::ClockJump { node, max_ms } => {
                self.with_clock(node, |clock, now| clock.jump(now, max_ms));
            }
            FaultAction::ShiftClock { node, by_ms } => {
                self.with_clock(node, |clock, now| clock.shift_by(now, by_ms));
            }
            FaultAction::WrongClocks { steps: shifts } => self.schedule_clock_shifts(shifts),
            FaultAction::Pause { nodes, for_ns } => self.pause_nodes(&nodes, for_ns),
            FaultAction::Delay {
                links,
                by_ns,
                for_ns,
            } => {
                self.for_links(&links, |network, from, to| {
                    network.slow_down(from, to, by_ns);
                });
                self.queue
                    .after(for_ns, Event::Fault(FaultStep::EndDelay(links)));
            }
            FaultAction::SkipHours { hours } => self.schedule_skipped_hours(hours),
            FaultAction::SlowDisk {
                node,
                factor,
                for_ns,
            } => {
                self.with_machine(node, |machine| machine.disk_slowdown = factor);
                self.queue
                    .after(for_ns, Event::Fault(FaultStep::EndSlowDisk(node)));
            }
            FaultAction::StallDisk { node, for_ns } => {
                self.with_machine(node, |machine| machine.stall_ns = for_ns);
            }
            FaultAction::FillDisk {
                node,
                condition,
                for_ns,
            } => self.schedule_full_disk(node, condition, for_ns),
            FaultAction::Wipe { node, down_ns } => self.wipe(node, down_ns),
            FaultAction::StaleDisk {
                node,
                after_ns,
                for_ns,
            } => self.schedule_stale_disk(node, after_ns, for_ns),
            FaultAction::WipeZone { nodes } => nodes
                .into_iter()
                .for_each(|(node, down_ns)| self.wipe(node, down_ns)),
            FaultAction::FailWrite { node } => {
                if let Some(machine) = self.nodes.get_mut(node).filter(|machine| machine.is_up()) {
                    machine.fail_next_write();
                }
            }
        }
    }

    fn schedule_skipped_hours(&mut self, hours: u32) {
        for hour in 0..u64::from(hours) {
            self.queue
                .after(hour * SIMULATED_NS_PER_HOUR, Event::SkipHour);
        }
    }

    fn schedule_full_disk(&mut self, node: usize, condition: NodeCondition, for_ns: u64) {
        self.queue
            .after(0, Event::Fault(FaultStep::SetSpace(node, condition)));
        let reset = FaultStep::SetSpace(node, NodeCondition::Healthy);
        self.queue.after(for_ns, Event::Fault(reset));
    }

    fn schedule_clock_shifts(&mut self, shifts: Vec<(usize, i64, u64)>) {
        let mut after_ns = 0;
        for (node, by_ms, for_ns) in shifts {
            let [wrong, right] = [by_ms, -by_ms].map(|by_ms| FaultStep::ShiftClock(node, by_ms));
            self.queue.after(after_ns, Event::Fault(wrong));
            after_ns += for_ns;
            self.queue.after(after_ns, Event::Fault(right));
        }
        self.clocks_wrong_until = self.queue.now() + after_ns;
    }

    pub(crate) fn for_links(
        &mut self,
        links: &[(usize, usize)],
        apply: impl Fn(&mut Network, usize, usize),
    ) {
        for (from, to) in links {
            apply(&mut self.network, *from, *to);
        }
    }

    fn with_machine(&mut self, node: usize, apply: impl FnOnce(&mut SimNode)) {
        if let Some(machine) = self.nodes.get_mut(node) {
            apply(machine);
        }
    }

    fn with_clock(&mut self, node: usize, apply: impl FnOnce(&mut SimClusterClock, u64)) {
        let now = self.queue.now();
        self.with_machine(node, |machine| apply(&mut machine.clock, now));
    }

    /// Cuts the power of a node and schedules its restart after `down_ns`.
    pub(crate) fn crash(&mut self, node: usize, down_ns: u64) {
        let Some(machine) = self.nodes.get_mut(node).filter(|machine| machine.is_up()) else {
            return;
        };
        let lost = machine.crash();
        let boot = machine.boot;
        self.stats.batches_lost += u64::try_from(lost).unwrap_or(0);
        self.note(format_args!("crash n{} loses {lost} batches", node + 1));
        self.queue
            .after(down_ns, Event::Fault(FaultStep::Restart { node, boot }));
        self.nodes.disconnect(node);
    }

    /// Crashes a node and replaces its disk with an empty one.
    ///
    /// Losing a second disk could destroy the last replica of some data. Callers therefore wipe
    /// more disks only together with their entire zone, or after the cluster has reported that
    /// every replica is complete (`disk_replacement`).
    pub(crate) fn wipe(&mut self, node: usize, down_ns: u64) {
        self.crash(node, down_ns);
        if let Some(machine) = self.nodes.get_mut(node).filter(|machine| !machine.is_up()) {
            machine.lose_disk(&self.latest_catalog);
            self.losses.wiped.push(node);
            self.observer.record_disk_loss(node);
            if self.scenario.topology.nodes_per_zone == 1
                && self.scenario.policy.mode == Mode::Async
            {
                self.observer.record_zone_wipe(node);
            }
        }
    }

    pub(crate) fn apply_fault_step(&mut self, step: FaultStep) -> CheckerResult {
        match step {
            // All links are already healed, except those of the partial partition, which must stay
            // cut.
            FaultStep::Reconnect(_) if self.is_healing => {}
            FaultStep::Reconnect(links) => self.for_links(&links, Network::unblock),
            FaultStep::Stabilize(links) => self.for_links(&links, Network::end_burst),
            FaultStep::Wan => return self.run_wan_step(),
            FaultStep::Death => return self.run_death_step(),
            FaultStep::Scrub => return self.run_scrub_step(),
            FaultStep::DiscardStore { node, boot } => self.discard_store(node, boot),
            FaultStep::EndDelay(links) => {
                self.for_links(&links, |network, from, to| network.slow_down(from, to, 0));
            }
            FaultStep::ShiftClock(node, by_ms) => {
                self.apply_fault(FaultAction::ShiftClock { node, by_ms });
            }
            FaultStep::SetSpace(_, condition)
                if self.is_healing && condition != NodeCondition::Healthy => {}
            FaultStep::SetSpace(node, condition) => {
                return self.set_disk_condition(node, condition);
            }
            FaultStep::RemoveDisk(node) if self.losses.wiped.is_empty() && !self.is_healing => {
                self.remove_disk(node);
            }
            FaultStep::SwapDisk { node, use_stale } if !self.is_healing => {
                self.swap_disk(node, use_stale);
            }
            FaultStep::RemoveDisk(_) | FaultStep::SwapDisk { .. } => {}
            FaultStep::LoseOnlyDisk { node, deadline } => self.lose_only_disk(node, deadline),
            FaultStep::BeginTail => self.begin_tail(),
            FaultStep::LoseTail(loss) => self.lose_tail(*loss),
            FaultStep::EndSlowDisk(node) => {
                if let Some(machine) = self.nodes.get_mut(node) {
                    machine.disk_slowdown = 1;
                }
            }
            FaultStep::Restart { node, boot } => {
                if self
                    .nodes
                    .get(node)
                    .is_some_and(|machine| machine.boot == boot)
                {
                    self.draw_cold_start(node);
                    return self.start_node(node);
                }
            }
        }
        Ok(())
    }

    /// Ends the phase of load and faults: heals the network, returns all disks to normal and starts
    /// all machines.
    pub(crate) fn heal(&mut self) -> CheckerResult {
        self.healed_at_ns = self.now();
        self.network.heal_all();
        self.restore_value_files();
        for machine in self.nodes.iter_mut() {
            machine.disk_slowdown = 1;
            machine.stall_ns = 0;
            machine.widen_snapshot_pages();
        }
        self.finish_upgrades();
        for node in 0..self.nodes.len() {
            self.swap_disk(node, false);
            self.start_node(node)?;
            self.set_disk_condition(node, NodeCondition::Healthy)?;
        }
        self.start_partial_partition();

        Ok(())
    }
}
