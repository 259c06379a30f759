//! Converts faults into a chronological list of the steps that start and end them.
//!
//! This module has no side effects. The `live_cluster` module applies the steps to the nodes.

use az::SaturatingAs;

use crate::experiments::fault::{Fault, FaultTarget, FaultType};
use crate::experiments::file::RESTART_EVERY_MS;

/// The downtime of each node in a rolling restart.
const RESTART_DOWNTIME_MS: u64 = 500;

/// One action in the fault schedule, which starts or ends a fault. A lone `usize` argument is the
/// index of the fault in the experiment, so that the step that ends the fault can find the affected
/// nodes.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum TimelineStep {
    Partition(Vec<(usize, usize)>, bool),
    /// Partitions the zone of the target from all others.
    Isolate(usize, FaultTarget),
    Reconnect(usize),
    MessageLoss(Vec<(usize, usize)>, bool),
    Delay(Vec<(usize, usize)>, u64),
    Kill(usize, FaultTarget),
    /// Restarts the nodes that the fault killed.
    Start(usize),
    /// Restarts the nodes that the fault killed, with empty disks.
    StartEmpty(usize),
    Pause(usize, FaultTarget),
    Resume(usize),
    ChangeMode(meridian_core::catalog::Mode),
    Split(u32),
}

/// Returns the steps of all faults with their times in milliseconds, sorted by time. Fails if a
/// fault is supported only by the simulator.
pub(super) fn schedule_steps(faults: &[Fault]) -> Result<Vec<(u64, TimelineStep)>, String> {
    let mut steps = Vec::new();
    for (index, fault) in faults.iter().enumerate() {
        steps.extend(fault_steps(index, fault)?);
    }
    steps.sort_by_key(|(at, _)| *at);
    Ok(steps)
}

pub(super) fn fault_steps(index: usize, fault: &Fault) -> Result<Vec<(u64, TimelineStep)>, String> {
    let (begin, end) = (fault.at_ms, fault.at_ms + fault.for_ms);
    let both = |first: TimelineStep, last: TimelineStep| vec![(begin, first), (end, last)];
    Ok(match &fault.kind {
        FaultType::Partition(links, None) => both(
            TimelineStep::Partition(links.clone(), true),
            TimelineStep::Partition(links.clone(), false),
        ),
        FaultType::Partition(links, Some(flap_ms)) => flap_steps(links, *flap_ms, begin, end),
        FaultType::Isolate(target) => both(
            TimelineStep::Isolate(index, target.clone()),
            TimelineStep::Reconnect(index),
        ),
        FaultType::MessageLoss(links) => both(
            TimelineStep::MessageLoss(links.clone(), true),
            TimelineStep::MessageLoss(links.clone(), false),
        ),
        FaultType::Delay(links, by_ms) => both(
            TimelineStep::Delay(links.clone(), *by_ms),
            TimelineStep::Delay(links.clone(), 0),
        ),
        FaultType::Kill(target) => both(
            TimelineStep::Kill(index, target.clone()),
            TimelineStep::Start(index),
        ),
        FaultType::Pause(target) => both(
            TimelineStep::Pause(index, target.clone()),
            TimelineStep::Resume(index),
        ),
        FaultType::LoseDisk(target) => both(
            TimelineStep::Kill(index, target.clone()),
            TimelineStep::StartEmpty(index),
        ),
        FaultType::Restart(nodes) => {
            let restart = |(nth, node): (u64, &usize)| {
                let at = begin + nth * RESTART_EVERY_MS;
                let target = FaultTarget::Nodes(vec![*node]);
                [
                    (at, TimelineStep::Kill(index, target)),
                    (at + RESTART_DOWNTIME_MS, TimelineStep::Start(index)),
                ]
            };
            (0..).zip(nodes).flat_map(restart).collect()
        }
        FaultType::ChangeMode(mode) => vec![(begin, TimelineStep::ChangeMode(*mode))],
        FaultType::Split(shards) => vec![(begin, TimelineStep::Split(*shards))],
        FaultType::FillDisk(_)
        | FaultType::SlowDisk(_)
        | FaultType::SetClock(..)
        | FaultType::Promote(_) => {
            let message = "the faults fill-disk, slow-disk, clock and promote are supported only by the simulator; use --on sim";
            return Err(message.to_owned());
        }
    })
}

fn flap_steps(
    links: &[(usize, usize)],
    flap_ms: u64,
    begin: u64,
    end: u64,
) -> Vec<(u64, TimelineStep)> {
    let interval = flap_ms.max(1).saturating_as::<usize>();
    let mut steps: Vec<(u64, TimelineStep)> = (begin..end)
        .step_by(interval)
        .zip([true, false].into_iter().cycle())
        .map(|(at, cut)| (at, TimelineStep::Partition(links.to_vec(), cut)))
        .collect();
    if steps.len() % 2 == 1 {
        steps.push((end, TimelineStep::Partition(links.to_vec(), false)));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_link_ends_up_connected() {
        for (interval, end) in [(100, 1_000), (100, 900), (3_000, 500)] {
            let steps = flap_steps(&[(0, 1)], interval, 0, end);
            let is_cut = |step: &TimelineStep| matches!(step, TimelineStep::Partition(_, true));
            let cuts = steps.iter().filter(|(_, step)| is_cut(step)).count();
            assert_eq!(steps.len(), cuts * 2, "{interval} {end}");
            assert!(!is_cut(&steps.last().unwrap().1));
        }
    }

    #[test]
    fn simulator_only_fault_is_rejected() {
        let fault = Fault {
            at_ms: 0,
            after: None,
            for_ms: 0,
            kind: FaultType::SetClock(vec![0], 5),
        };
        assert!(schedule_steps(&[fault]).unwrap_err().contains("--on sim"));
    }
}
