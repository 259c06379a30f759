//! Converts faults into a chronological list of the steps that start and end them.
//!
//! This module has no side effects. The `live_cluster` module applies the steps to the nodes.

use crate::lab::experiment::{Deed, Fault, Whom};
use crate::lab::file::RESTART_EVERY_MS;

/// The downtime of each node in a rolling restart.
const RESTART_MS: u64 = 500;

/// One action in the fault schedule. A `usize` argument is the index of the fault, under which the
/// affected nodes are recorded.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    Cut(Vec<(usize, usize)>, bool),
    Loss(Vec<(usize, usize)>, bool),
    Slow(Vec<(usize, usize)>, u64),
    Kill(usize, Whom),
    /// Restarts the nodes that the fault killed.
    Start(usize),
    /// Restarts the nodes that the fault killed, with empty disks.
    Replace(usize),
    Stop(usize, Whom),
    Continue(usize),
    Alter(meridian_core::catalog::Mode),
}

/// Returns the steps of all faults with their times in milliseconds, sorted by time. Fails if a
/// fault is supported only by the simulator.
pub(super) fn steps(faults: &[Fault]) -> Result<Vec<(u64, Step)>, String> {
    let mut steps = Vec::new();
    for (number, fault) in faults.iter().enumerate() {
        steps.extend(of_fault(number, fault)?);
    }
    steps.sort_by_key(|(at, _)| *at);
    Ok(steps)
}

fn of_fault(number: usize, fault: &Fault) -> Result<Vec<(u64, Step)>, String> {
    let (begin, end) = (fault.at_ms, fault.at_ms + fault.for_ms);
    let both = |first: Step, last: Step| vec![(begin, first), (end, last)];
    Ok(match &fault.deed {
        Deed::Cut(links, None) => both(
            Step::Cut(links.clone(), true),
            Step::Cut(links.clone(), false),
        ),
        Deed::Cut(links, Some(each_ms)) => flaps(links, *each_ms, begin, end),
        Deed::Loss(links) => both(
            Step::Loss(links.clone(), true),
            Step::Loss(links.clone(), false),
        ),
        Deed::Slow(links, by_ms) => both(
            Step::Slow(links.clone(), *by_ms),
            Step::Slow(links.clone(), 0),
        ),
        Deed::Kill(whom) => both(Step::Kill(number, whom.clone()), Step::Start(number)),
        Deed::Pause(whom) => both(Step::Stop(number, whom.clone()), Step::Continue(number)),
        Deed::LoseDisk(whom) => both(Step::Kill(number, whom.clone()), Step::Replace(number)),
        Deed::Restart(nodes) => {
            let one = |(nth, node): (u64, &usize)| {
                let at = begin + nth * RESTART_EVERY_MS;
                let whom = Whom::Nodes(vec![*node]);
                [
                    (at, Step::Kill(number, whom)),
                    (at + RESTART_MS, Step::Start(number)),
                ]
            };
            (0..).zip(nodes).flat_map(one).collect()
        }
        Deed::Alter(mode) => vec![(begin, Step::Alter(*mode))],
        Deed::FillDisk(_) | Deed::SetClock(..) | Deed::Promote(_) => {
            let what = "the faults fill-disk, clock and promote are supported only by the simulator; use --on sim";
            return Err(what.to_owned());
        }
    })
}

fn flaps(links: &[(usize, usize)], each_ms: u64, begin: u64, end: u64) -> Vec<(u64, Step)> {
    let each = usize::try_from(each_ms.max(1)).unwrap_or(usize::MAX);
    let mut steps: Vec<(u64, Step)> = (begin..end)
        .step_by(each)
        .zip([true, false].into_iter().cycle())
        .map(|(at, cut)| (at, Step::Cut(links.to_vec(), cut)))
        .collect();
    if steps.len() % 2 == 1 {
        steps.push((end, Step::Cut(links.to_vec(), false)));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_link_is_whole_in_the_end() {
        for (each, end) in [(100, 1_000), (100, 900), (3_000, 500)] {
            let steps = flaps(&[(0, 1)], each, 0, end);
            let is_cut = |step: &Step| matches!(step, Step::Cut(_, true));
            let cuts = steps.iter().filter(|(_, step)| is_cut(step)).count();
            assert_eq!(steps.len(), cuts * 2, "{each} {end}");
            assert!(!is_cut(&steps.last().unwrap().1));
        }
    }

    #[test]
    fn what_only_the_simulator_can_do_is_refused() {
        let fault = Fault {
            at_ms: 0,
            for_ms: 0,
            deed: Deed::SetClock(vec![0], 5),
        };
        assert!(steps(&[fault]).unwrap_err().contains("--on sim"));
    }
}
