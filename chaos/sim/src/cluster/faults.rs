//! Applies the faults that the nemesis chooses, and ends them again.

use meridian_core::api::node_condition::NodeCondition;
use meridian_core::catalog::Mode;

use super::Cluster;
use super::event::{Event, FaultStep};
use super::partial_partition::CutPlanner;
use crate::event_queue::EventQueue;
use crate::nemesis::{FaultAction, FaultKind};
use crate::network::Network;
use crate::node::SimNode;
use crate::rng::{MS, RandomDraws};
use crate::violation::CheckerResult;

/// The simulated time between two one-hour clock advances of a `SkipHours` fault. It is long enough
/// for nodes to read their clocks and notice what has expired.
const SIMULATED_NS_PER_HOUR: u64 = 400 * MS;

/// How long clients are blocked from a node before it loses its disk, so that its acknowledged
/// writes can replicate to the other zones.
const DRAIN_NS: u64 = 1_500 * MS;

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
            FaultAction::WrongClocks { steps } => {
                self.clocks_wrong_until = schedule_clock_shifts(&mut self.queue, steps);
            }
            FaultAction::Pause { nodes, for_ns } => {
                let until = self.now() + for_ns;
                self.paused
                    .extend(nodes.into_iter().map(|node| (node, until)));
            }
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
            FaultAction::SkipHours { hours } => (0..u64::from(hours)).for_each(|hour| {
                self.queue
                    .after(hour * SIMULATED_NS_PER_HOUR, Event::SkipHour);
            }),
            FaultAction::ClockJump { node, .. }
            | FaultAction::ShiftClock { node, .. }
            | FaultAction::StallDisk { node, .. }
            | FaultAction::FailWrite { node }
            | FaultAction::SlowDisk { node, .. }
            | FaultAction::FillDisk { node, .. } => {
                if let Some(machine) = self.nodes.get_mut(node) {
                    disturb_machine(machine, &mut self.queue, &fault);
                }
            }
            FaultAction::Wipe { node, down_ns } => self.wipe(node, down_ns),
            FaultAction::StaleDisk {
                node,
                after_ns,
                for_ns,
            } => {
                self.client_requests
                    .block(node, self.queue.now() + DRAIN_NS);
                schedule_stale_disk(&mut self.queue, node, after_ns, for_ns);
            }
            FaultAction::WipeZone { nodes } => nodes
                .into_iter()
                .for_each(|(node, down_ns)| self.wipe(node, down_ns)),
        }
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

    /// Returns whether the nemesis may still start faults.
    pub(crate) const fn has_new_faults(&self) -> bool {
        !self.is_healing && self.aimed.last_victim.is_none()
    }

    pub(crate) fn is_paused(&self, node: usize) -> bool {
        self.paused
            .get(&node)
            .is_some_and(|until| *until > self.now())
    }

    /// Stops `node` until it is removed from `powered_off` and started.
    pub(crate) fn power_off(&mut self, node: usize) {
        self.powered_off.insert(node);
        self.crash(node, 0);
    }

    pub(crate) fn remove_disk(&mut self, node: usize) {
        let down_ns = self.rng.between(20, 500) * MS;
        self.wipe(node, down_ns);
    }

    /// Restarts `node` with its stale disk if `use_stale` is set, or else with its newer disk. Does
    /// nothing if that disk is already installed.
    pub(crate) fn swap_disk(&mut self, node: usize, use_stale: bool) {
        let has_stale = |machine: &SimNode| machine.has_stale_disk();
        if self
            .nodes
            .get(node)
            .is_none_or(|machine| has_stale(machine) == use_stale)
        {
            return;
        }
        self.crash(node, 20 * MS);
        if let Some(machine) = self.nodes.get_mut(node) {
            machine.swap_disks();
            if has_stale(machine) == use_stale {
                self.observer.record_disk_swap(node, use_stale);
            }
        }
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
            FaultStep::Crash(node, down_ns) => self.crash(node, down_ns),
            FaultStep::ShutDown(node) => self.remove_machine(node),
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
                    if let Some(fault) = self.aimed.draw_cold_start(&self.scenario.faults, node) {
                        self.apply_fault(fault);
                    }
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

        for machine in self.nodes.iter_mut() {
            machine.disk_slowdown = 1;
            machine.stall_ns = 0;
            machine.widen_snapshot_pages();
        }

        for node in 0..self.nodes.len() {
            self.swap_disk(node, false);
            self.start_node(node)?;
            self.set_disk_condition(node, NodeCondition::Healthy)?;
        }

        let cut = CutPlanner { cluster: self }.draw();
        self.note(format_args!("stays cut: {:?}", cut.links));
        self.for_links(&cut.links, Network::block);
        self.lasting_cut = cut;

        Ok(())
    }
}

/// Applies a fault that changes only one machine.
fn disturb_machine(machine: &mut SimNode, queue: &mut EventQueue<Event>, fault: &FaultAction) {
    let now = queue.now();
    match *fault {
        FaultAction::ClockJump { max_ms, .. } => machine.clock.jump(now, max_ms),
        FaultAction::ShiftClock { by_ms, .. } => machine.clock.shift_by(now, by_ms),
        FaultAction::SlowDisk {
            node,
            factor,
            for_ns,
        } => {
            machine.disk_slowdown = factor;
            queue.after(for_ns, Event::Fault(FaultStep::EndSlowDisk(node)));
        }
        FaultAction::FillDisk {
            node,
            condition,
            for_ns,
        } => {
            queue.after(0, Event::Fault(FaultStep::SetSpace(node, condition)));
            queue.after(
                for_ns,
                Event::Fault(FaultStep::SetSpace(node, NodeCondition::Healthy)),
            );
        }
        FaultAction::StallDisk { for_ns, .. } => machine.stall_ns = for_ns,
        FaultAction::FailWrite { .. } if machine.is_up() => machine.fail_next_write(),
        FaultAction::FailWrite { .. }
        | FaultAction::Partition { .. }
        | FaultAction::LossyLinks { .. }
        | FaultAction::Crash { .. }
        | FaultAction::WrongClocks { .. }
        | FaultAction::Pause { .. }
        | FaultAction::Delay { .. }
        | FaultAction::SkipHours { .. }
        | FaultAction::Wipe { .. }
        | FaultAction::StaleDisk { .. }
        | FaultAction::WipeZone { .. } => {}
    }
}

/// Makes one clock after the other wrong, and returns the time at which the last one is corrected.
fn schedule_clock_shifts(queue: &mut EventQueue<Event>, shifts: Vec<(usize, i64, u64)>) -> u64 {
    let mut at_ns = queue.now();
    for (node, by_ms, for_ns) in shifts {
        queue.at(at_ns, Event::Fault(FaultStep::ShiftClock(node, by_ms)));
        at_ns += for_ns;
        queue.at(at_ns, Event::Fault(FaultStep::ShiftClock(node, -by_ms)));
    }
    at_ns
}

/// Replaces the disk of `node` once it is drained. After `after_ns` more, the original disk is reinstalled for `for_ns`.
fn schedule_stale_disk(queue: &mut EventQueue<Event>, node: usize, after_ns: u64, for_ns: u64) {
    queue.after(DRAIN_NS, Event::Fault(FaultStep::RemoveDisk(node)));
    for (delay_ns, use_stale) in [(after_ns, true), (after_ns + for_ns, false)] {
        queue.after(
            DRAIN_NS + delay_ns,
            Event::Fault(FaultStep::SwapDisk { node, use_stale }),
        );
    }
}
