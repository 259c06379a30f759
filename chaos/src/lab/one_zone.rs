//! Estimates how long acknowledged writes were stored in only one zone. Losing that zone at that
//! moment would have lost these writes.
//!
//! The estimate is derived from the experiment's partitions and node failures, and from the writes
//! that were acknowledged during them. Faults that only delay messages or drop some of them are
//! ignored.

use std::ops::Range;

use meridian_core::catalog::Mode;

use super::experiment::{Deed, Experiment, Fault, Keyspace, Place, Whom};
use super::tried::Tried;

/// The interval at which the fault schedule is sampled.
const STEP_MS: usize = 50;

/// Returns the longest period of acknowledged writes that were stored only in their own zone. The
/// load started at `begin_ns`.
pub(super) fn longest_ms(
    experiment: &Experiment,
    keyspace: &Keyspace,
    operations: &[Tried],
    begin_ns: u64,
) -> u64 {
    let at_ms = |ns: u64| ns.saturating_sub(begin_ns) / 1_000_000;
    let of_zone = |zone: usize| {
        let samples = operations.iter().map(|one| &one.sample);
        let acknowledged =
            samples.filter(|one| one.zone == zone && one.is_write && one.error.is_none());
        let writes: Vec<(u64, u64)> = acknowledged
            .map(|one| (at_ms(one.call_ns), at_ms(one.return_ns)))
            .collect();
        let alone = times_alone(experiment, zone).into_iter();
        alone.map(move |time| stretch_ms(&writes, &time)).max()
    };
    let zones = 0..experiment.place.zones.len();
    match zones.filter_map(of_zone).max().unwrap_or(0) {
        0 => 0,
        // A mirror may already be one snapshot interval behind when the partition starts.
        ms if keyspace.policy.mode == Mode::Snapshot => ms + keyspace.policy.interval_ms,
        ms => ms,
    }
}

/// Returns the time from the first call to the last acknowledgment, among the writes that were both
/// called and acknowledged within `period`.
fn stretch_ms(writes: &[(u64, u64)], time: &Range<u64>) -> u64 {
    let meant = writes
        .iter()
        .filter(|(call, told)| time.contains(call) && time.contains(told));
    let first = meant.clone().map(|(call, _)| *call).min();
    let last = meant.map(|(_, told)| *told).max();
    first
        .zip(last)
        .map_or(0, |(first, last)| last.saturating_sub(first))
}

/// Returns the periods in which no message from `zone` reaches any other zone.
fn times_alone(experiment: &Experiment, zone: usize) -> Vec<Range<u64>> {
    let Experiment {
        place,
        faults,
        length_ms,
        ..
    } = experiment;
    let others = || (0..place.zones.len()).filter(|other| *other != zone);
    let is_alone = |at_ms: &u64| {
        let is_missed = |other| {
            let mut faults = faults.iter();
            faults.any(|fault| parts(fault, place, zone, other, *at_ms))
        };
        others().count() > 0 && others().all(is_missed)
    };
    let mut times: Vec<Range<u64>> = Vec::new();
    for at_ms in (0..*length_ms).step_by(STEP_MS).filter(is_alone) {
        let end = at_ms + u64::try_from(STEP_MS).unwrap_or(0);
        match times.last_mut() {
            Some(last) if last.end == at_ms => last.end = end,
            Some(_) | None => times.push(at_ms..end),
        }
    }
    times
}

/// Returns whether `fault` keeps the messages of zone `from` from reaching zone `to` at the time
/// `at_ms`.
fn parts(fault: &Fault, place: &Place, from: usize, to: usize, at_ms: u64) -> bool {
    let Some(since_ms) = at_ms.checked_sub(fault.at_ms) else {
        return false;
    };
    let parts = match &fault.deed {
        Deed::Cut(links, None) => links.contains(&(from, to)),
        Deed::Cut(links, Some(each_ms)) => {
            links.contains(&(from, to)) && (since_ms / each_ms.max(&1)).is_multiple_of(2)
        }
        Deed::Kill(Whom::Nodes(nodes))
        | Deed::Pause(Whom::Nodes(nodes))
        | Deed::LoseDisk(Whom::Nodes(nodes)) => {
            place.nodes_of(to).all(|node| nodes.contains(&node))
        }
        Deed::Kill(Whom::Leader)
        | Deed::Pause(Whom::Leader)
        | Deed::LoseDisk(Whom::Leader)
        | Deed::Loss(_)
        | Deed::Slow(..)
        | Deed::Restart(_)
        | Deed::FillDisk(_)
        | Deed::SetClock(..)
        | Deed::Alter(_)
        | Deed::Promote(_) => false,
    };
    parts && since_ms < fault.for_ms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histories::samples::Sample;
    use crate::lab::file::read;

    /// Returns the longest unreplicated period under `faults`, if `zone` acknowledges one write
    /// every 100 ms for 20 s.
    fn longest_of(zone: usize, faults: &str) -> u64 {
        let text = format!("about = \"\"\nlength = \"20s\"\n{faults}");
        let write = |n: u64| Tried {
            kind: None,
            sample: Sample {
                zone,
                is_write: true,
                call_ns: n * 100_000_000,
                return_ns: n * 100_000_000 + 1_000_000,
                error: None,
                conflict: false,
            },
        };
        let writes: Vec<Tried> = (0..200).map(write).collect();
        let experiment = read("", &text).unwrap();
        longest_ms(&experiment, &experiment.keyspaces[0], &writes, 0)
    }

    #[test]
    fn what_a_zone_takes_while_it_is_cut_off_stands_there_alone() {
        let cut = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nfor = \"10s\"";
        assert_eq!(longest_of(0, cut), 9_901);
        assert_eq!(longest_of(1, cut), 0, "b and c have each other");
        assert_eq!(longest_of(0, ""), 0);
    }

    #[test]
    fn a_zone_that_reaches_one_other_is_not_alone() {
        let cut = "[[fault]]\nat = \"5s\"\ncut = [\"a\", \"b\"]\nfor = \"10s\"";
        assert_eq!(longest_of(0, cut), 0);
        let killed = format!("{cut}\n[[fault]]\nat = \"8s\"\nkill = \"c\"\nfor = \"2s\"");
        assert_eq!(longest_of(0, &killed), 1_901, "until c is back");
    }

    #[test]
    fn mirrors_lack_an_interval_more() {
        let home = "[[keyspace]]\nmode = \"snapshot\"\ninterval = \"500ms\"";
        let cut = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nfor = \"10s\"";
        assert_eq!(longest_of(0, &format!("{home}\n{cut}")), 10_401);
    }

    #[test]
    fn links_that_come_and_go_take_the_writes_along_each_time() {
        let flap = "[[fault]]\nat = \"5s\"\ncut = [\"a\"]\nflap = \"1s\"\nfor = \"10s\"";
        assert_eq!(longest_of(0, flap), 901);
    }
}
