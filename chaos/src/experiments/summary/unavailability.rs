//! Describes which zones could not serve which operations, and for how long. Zones with similar
//! outages share one phrase.

use super::{format_seconds, join_words, zone_list};
use crate::experiments::outcome::{OpKind, Outages, TimeInterval, ZoneSeries};

/// The longest outage that clients wait out. They experience such an outage as a delay and not as a
/// failure.
const STALL_MS_MAX: u64 = 5_000;

/// The operations that a group of zones could not serve, and for how long.
struct Unavailability<'a> {
    zones: Vec<&'a str>,
    /// The unavailable operations as verbs, such as "write". Empty if clients were only delayed.
    verbs: Vec<&'static str>,
    /// The durations of the shortest and the longest outage in these zones, in milliseconds.
    range_ms: (u64, u64),
}

/// Describes the zones' outages for an experiment's summary sentence. Returns one phrase, such as
/// "zone a could not write for 15 s", for each group of zones with similar outages, in zone order.
pub(super) fn describe_outages(zones: &[ZoneSeries]) -> Vec<String> {
    let mut groups: Vec<Unavailability<'_>> = Vec::new();
    for entry in zones.iter().filter_map(zone_unavailability) {
        match groups.iter_mut().find(|other| other.is_similar(&entry)) {
            Some(other) => {
                other.zones.extend(entry.zones);
                other.range_ms = merge_ranges([other.range_ms, entry.range_ms]);
            }
            None => groups.push(entry),
        }
    }
    groups
        .iter()
        .map(|entry| entry.describe(zones.len()))
        .collect()
}

fn zone_unavailability(zone: &ZoneSeries) -> Option<Unavailability<'_>> {
    let build = |times: Vec<u64>, verbs| {
        let range_ms = (times.iter().copied().min()?, times.iter().copied().max()?);
        Some(Unavailability {
            zones: vec![&zone.zone],
            verbs,
            range_ms,
        })
    };
    let unavailable = unavailable_operations(zone);
    if unavailable.is_empty() {
        let stalls = zone.outages.iter().flat_map(|item| &item.times);
        return build(stalls.map(|item| item.duration_ms()).collect(), Vec::new());
    }
    let (verbs, outages): (Vec<_>, Vec<_>) = unavailable.into_iter().unzip();
    let times = outages.iter().flat_map(|item| &item.times);
    build(times.map(|item| item.duration_ms()).collect(), verbs)
}

/// Returns the operations that were unavailable for longer than clients wait, as verbs with their
/// outages.
///
/// Implied outages are omitted: transactions are not mentioned if writes failed, and reads of the
/// latest value are not mentioned if all reads failed.
fn unavailable_operations(zone: &ZoneSeries) -> Vec<(&'static str, &Outages)> {
    let long_outages = |kind| {
        let outages = zone.outages_of(kind)?;
        let longest = outages.longest().map_or(0, TimeInterval::duration_ms);
        (longest > STALL_MS_MAX).then_some(outages)
    };
    let write = long_outages(OpKind::Writes).map(|found| ("write", found));
    let transact = long_outages(OpKind::Transactions).map(|found| ("run transactions", found));
    let unavailable = [write.or(transact), unavailable_reads(zone, long_outages)];
    unavailable.into_iter().flatten().collect()
}

/// Returns a zone's long read outages, with the verb that describes them in the summary. The verb
/// is "read the latest value" if eventual reads were still served, and a plain "read" only if
/// neither linearizable nor eventual reads were.
fn unavailable_reads<'a>(
    zone: &'a ZoneSeries,
    long_outages: impl Fn(OpKind) -> Option<&'a Outages>,
) -> Option<(&'static str, &'a Outages)> {
    let was_sent = |kind| zone.outages_of(kind).is_some();
    let (linearizable, eventual) = (
        long_outages(OpKind::Linearizable),
        long_outages(OpKind::Eventual),
    );
    match (linearizable, eventual) {
        (Some(linearizable), None) if was_sent(OpKind::Eventual) => {
            Some(("read the latest value", linearizable))
        }
        (Some(both), _) => Some(("read", both)),
        (None, Some(eventual)) if !was_sent(OpKind::Linearizable) => Some(("read", eventual)),
        (None, _) => None,
    }
}

fn merge_ranges(ranges: [(u64, u64); 2]) -> (u64, u64) {
    let [(from, to), (other_from, other_to)] = ranges;
    (from.min(other_from), to.max(other_to))
}

impl Unavailability<'_> {
    /// Returns whether `self` and `other` have the same unavailable operations for about the same
    /// time, within one second or 10%. Stalls (outages that only delayed clients) are all similar,
    /// regardless of their duration.
    fn is_similar(&self, other: &Self) -> bool {
        let (own_ms, other_ms) = (self.range_ms.1, other.range_ms.1);
        let has_similar_duration =
            own_ms.abs_diff(other_ms) <= (own_ms.max(other_ms) / 10).max(1_000);
        self.verbs == other.verbs && (has_similar_duration || self.verbs.is_empty())
    }

    fn describe(&self, zone_count: usize) -> String {
        let is_all = zone_count > 1 && self.zones.len() == zone_count;
        let zones = zone_list(&self.zones);
        let phrase = match (self.verbs.as_slice(), is_all) {
            ([], true) => "all zones stalled".to_owned(),
            ([], false) => format!("{zones} stalled"),
            (verbs, true) => format!("no zone could {}", join_words(verbs, "or")),
            (verbs, false) => format!("{zones} could not {}", join_words(verbs, "or")),
        };
        let [shortest, longest] = [self.range_ms.0, self.range_ms.1].map(format_seconds);
        let up_to = if shortest == longest { "" } else { "up to " };
        format!("{phrase} for {up_to}{longest}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(name: &str, outages: &[(OpKind, &[u64])]) -> ZoneSeries {
        let time = |ms: &u64| TimeInterval {
            from_ms: 0,
            to_ms: *ms,
        };
        let outages = outages.iter().map(|(of, times)| Outages {
            of: *of,
            times: times.iter().map(time).collect(),
        });
        ZoneSeries {
            zone: name.to_owned(),
            outages: outages.collect(),
            ..ZoneSeries::default()
        }
    }

    #[test]
    fn similar_zones_share_a_phrase_and_short_outages_are_stalls() {
        let zones = [
            zone("a", &[(OpKind::Writes, &[15_000])]),
            zone("b", &[(OpKind::Writes, &[1_100])]),
            zone("c", &[(OpKind::Transactions, &[2_900])]),
        ];
        let expected = [
            "zone a could not write for 15 s",
            "zones b and c stalled for up to 2.9 s",
        ];
        assert_eq!(describe_outages(&zones), expected);
    }

    #[test]
    fn outage_of_all_zones_is_reported_as_no_zone() {
        let down: &[(OpKind, &[u64])] = &[
            (OpKind::Writes, &[8_000, 8_200]),
            (OpKind::Linearizable, &[8_100]),
            (OpKind::Eventual, &[7_600]),
        ];
        let expected = ["no zone could write or read for up to 8.2 s"];
        assert_eq!(
            describe_outages(&[zone("a", down), zone("b", down)]),
            expected
        );
    }

    #[test]
    fn read_outage_phrase_depends_on_the_read_levels_that_failed() {
        let linearizable = (OpKind::Linearizable, [9_000].as_slice());
        let both = [zone("a", &[linearizable, (OpKind::Eventual, &[])])];
        assert_eq!(
            describe_outages(&both),
            ["zone a could not read the latest value for 9 s"]
        );
        assert_eq!(
            describe_outages(&[zone("a", &[linearizable])]),
            ["zone a could not read for 9 s"]
        );
        let eventual = (OpKind::Eventual, [9_000].as_slice());
        let other = [zone("a", &[(OpKind::Linearizable, &[]), eventual])];
        assert_eq!(describe_outages(&other), ["zone a stalled for 9 s"]);
    }

    #[test]
    fn transaction_outage_is_reported_only_if_single_writes_succeed() {
        let transactions = (OpKind::Transactions, [9_000].as_slice());
        let zones = [zone("a", &[(OpKind::Writes, &[]), transactions])];
        assert_eq!(
            describe_outages(&zones),
            ["zone a could not run transactions for 9 s"]
        );
        let both = [zone("a", &[(OpKind::Writes, &[9_100]), transactions])];
        assert_eq!(
            describe_outages(&both),
            ["zone a could not write for 9.1 s"]
        );
    }

    #[test]
    fn zone_without_outages_is_not_mentioned() {
        let served = zone("a", &[(OpKind::Writes, &[]), (OpKind::Eventual, &[])]);
        assert!(describe_outages(&[served]).is_empty());
        assert!(describe_outages(&[]).is_empty());
    }
}
