//! Estimates how long acknowledged writes were stored in only one zone. Losing that zone at that
//! moment would have lost these writes.
//!
//! The estimate is derived from the experiment's partitions and node failures, and from the writes
//! that were acknowledged during them. Faults that only delay messages or drop some of them are
//! ignored.

use std::ops::Range;

use meridian_core::catalog::Mode;

use super::experiment::{Experiment, ExperimentKeyspace};
use super::fault::{Fault, FaultTarget, FaultType};
use super::recorded_op::RecordedOp;
use super::topology::ClusterTopology;

/// The interval at which the fault schedule is sampled, to find the periods in which a zone is
/// isolated.
const STEP_MS: usize = 50;

/// Returns the longest period during which a zone acknowledged writes that it could not replicate
/// to any other zone. The load started at `begin_ns`.
pub(super) fn longest_period_ms(
    experiment: &Experiment,
    keyspace: &ExperimentKeyspace,
    operations: &[RecordedOp],
    begin_ns: u64,
) -> u64 {
    let at_ms = |ns: u64| ns.saturating_sub(begin_ns) / 1_000_000;
    let longest_in_zone = |zone: usize| {
        let samples = operations.iter().map(|op| &op.sample);
        let acknowledged =
            samples.filter(|op| op.zone == zone && op.is_write && op.error.is_none());
        let writes: Vec<(u64, u64)> = acknowledged
            .map(|op| (at_ms(op.call_ns), at_ms(op.return_ns)))
            .collect();
        let isolated = isolated_periods(experiment, zone).into_iter();
        isolated
            .map(move |period| write_span_ms(&writes, &period))
            .max()
    };
    let zones = 0..experiment.topology.zones.len();
    match zones.filter_map(longest_in_zone).max().unwrap_or(0) {
        0 => 0,
        // A mirror may already be one snapshot interval behind when the partition starts.
        ms if keyspace.policy.mode == Mode::Snapshot => ms + keyspace.policy.interval_ms,
        ms => ms,
    }
}

/// Returns the time from the first call to the last acknowledgment, among the writes that were both
/// called and acknowledged within `period`.
fn write_span_ms(writes: &[(u64, u64)], period: &Range<u64>) -> u64 {
    let in_period = writes
        .iter()
        .filter(|(call, ack)| period.contains(call) && period.contains(ack));
    let first = in_period.clone().map(|(call, _)| *call).min();
    let last = in_period.map(|(_, ack)| *ack).max();
    first
        .zip(last)
        .map_or(0, |(first, last)| last.saturating_sub(first))
}

/// Returns the periods in which no message from `zone` reaches any other zone.
fn isolated_periods(experiment: &Experiment, zone: usize) -> Vec<Range<u64>> {
    let Experiment {
        topology,
        faults,
        length_ms,
        ..
    } = experiment;
    let others = || (0..topology.zones.len()).filter(|other| *other != zone);
    let is_isolated = |at_ms: &u64| {
        let is_unreachable = |other| {
            let mut faults = faults.iter();
            faults.any(|fault| blocks_link(fault, topology, zone, other, *at_ms))
        };
        others().count() > 0 && others().all(is_unreachable)
    };
    let mut periods: Vec<Range<u64>> = Vec::new();
    for at_ms in (0..*length_ms).step_by(STEP_MS).filter(is_isolated) {
        let end = at_ms + u64::try_from(STEP_MS).unwrap_or(0);
        match periods.last_mut() {
            Some(last) if last.end == at_ms => last.end = end,
            Some(_) | None => periods.push(at_ms..end),
        }
    }
    periods
}

/// Returns whether `fault` keeps the messages of zone `from` from reaching zone `to` at the time
/// `at_ms`.
fn blocks_link(
    fault: &Fault,
    topology: &ClusterTopology,
    from: usize,
    to: usize,
    at_ms: u64,
) -> bool {
    let Some(since_ms) = at_ms.checked_sub(fault.at_ms) else {
        return false;
    };
    let is_blocked = match &fault.kind {
        FaultType::Partition(links, None) => links.contains(&(from, to)),
        FaultType::Partition(links, Some(flap_ms)) => {
            links.contains(&(from, to)) && (since_ms / flap_ms.max(&1)).is_multiple_of(2)
        }
        FaultType::Kill(FaultTarget::Nodes(nodes))
        | FaultType::Pause(FaultTarget::Nodes(nodes))
        | FaultType::LoseDisk(FaultTarget::Nodes(nodes)) => {
            topology.zone_nodes(to).all(|node| nodes.contains(&node))
        }
        FaultType::Kill(_)
        | FaultType::Pause(_)
        | FaultType::LoseDisk(_)
        | FaultType::Isolate(_)
        | FaultType::Split(_)
        | FaultType::MessageLoss(_)
        | FaultType::Delay(..)
        | FaultType::Restart(_)
        | FaultType::FillDisk(_)
        | FaultType::SlowDisk(_)
        | FaultType::SetClock(..)
        | FaultType::ChangeMode(_)
        | FaultType::Promote(_) => false,
    };
    is_blocked && since_ms < fault.for_ms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::file::parse;
    use crate::histories::operation_sample::OperationSample;

    /// Returns how long, at most, the writes of `zone` stay unreplicated under `faults`, if the
    /// zone acknowledges one write every 100 ms for 20 s.
    fn unreplicated_ms(zone: usize, faults: &str) -> u64 {
        let text = format!("about = \"\"\nlength = \"20s\"\n{faults}");
        let write = |n: u64| RecordedOp {
            kind: None,
            sample: OperationSample {
                zone,
                is_write: true,
                call_ns: n * 100_000_000,
                return_ns: n * 100_000_000 + 1_000_000,
                error: None,
                conflict: false,
            },
        };
        let writes: Vec<RecordedOp> = (0..200).map(write).collect();
        let experiment = parse("", &text).unwrap();
        longest_period_ms(&experiment, &experiment.keyspaces[0], &writes, 0)
    }

    #[test]
    fn writes_in_an_isolated_zone_are_unreplicated() {
        let cut = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nfor = \"10s\"";
        assert_eq!(unreplicated_ms(0, cut), 9_901);
        assert_eq!(unreplicated_ms(1, cut), 0, "b and c have each other");
        assert_eq!(unreplicated_ms(0, ""), 0);
    }

    #[test]
    fn zone_that_reaches_another_zone_is_not_isolated() {
        let cut = "[[fault]]\nat = \"5s\"\ncut = [\"a\", \"b\"]\nfor = \"10s\"";
        assert_eq!(unreplicated_ms(0, cut), 0);
        let killed = format!("{cut}\n[[fault]]\nat = \"8s\"\nkill = \"c\"\nfor = \"2s\"");
        assert_eq!(unreplicated_ms(0, &killed), 1_901, "until c is back");
    }

    #[test]
    fn snapshot_mode_adds_one_interval() {
        let home = "[[keyspace]]\nmode = \"snapshot\"\ninterval = \"500ms\"";
        let cut = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nfor = \"10s\"";
        assert_eq!(unreplicated_ms(0, &format!("{home}\n{cut}")), 10_401);
    }

    #[test]
    fn flapping_link_replicates_writes_each_time_it_is_up() {
        let flap = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nflap = \"1s\"\nfor = \"10s\"";
        assert_eq!(unreplicated_ms(0, flap), 901);
    }
}
