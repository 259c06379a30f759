//! Describes which zones could not serve which operations, and for how long. Zones with similar
//! outages share one phrase.

use super::{list, seconds, zone_list};
use crate::lab::outcome::{Gap, Kind, Outages, ZoneSeries};

/// The longest outage that clients wait out. They experience such an outage as a delay and not as a
/// failure.
const WAIT_MS_MAX: u64 = 5_000;

/// The operations that a group of zones could not serve, and for how long.
struct Unserved<'a> {
    zones: Vec<&'a str>,
    /// The unavailable operations as verbs, such as "write". Empty if clients were only delayed.
    verbs: Vec<&'static str>,
    /// The durations of the shortest and the longest of these outages.
    times_ms: (u64, u64),
}

/// Returns one phrase for each group of zones with similar outages, in zone order.
pub(super) fn unserved(zones: &[ZoneSeries]) -> Vec<String> {
    let mut all: Vec<Unserved<'_>> = Vec::new();
    for one in zones.iter().filter_map(of_zone) {
        match all.iter_mut().find(|other| other.is_like(&one)) {
            Some(other) => {
                other.zones.extend(one.zones);
                other.times_ms = spanned([other.times_ms, one.times_ms]);
            }
            None => all.push(one),
        }
    }
    all.iter().map(|one| one.told(zones.len())).collect()
}

fn of_zone(zone: &ZoneSeries) -> Option<Unserved<'_>> {
    let unserved = |times: Vec<u64>, verbs| {
        let times_ms = (times.iter().copied().min()?, times.iter().copied().max()?);
        Some(Unserved {
            zones: vec![&zone.zone],
            verbs,
            times_ms,
        })
    };
    let refused = refused(zone);
    if refused.is_empty() {
        let waited = zone.outages.iter().flat_map(|one| &one.times);
        return unserved(waited.map(|one| one.ms()).collect(), Vec::new());
    }
    let (verbs, outages): (Vec<_>, Vec<_>) = refused.into_iter().unzip();
    let times = outages.iter().flat_map(|one| &one.times);
    unserved(times.map(|one| one.ms()).collect(), verbs)
}

/// Returns the operations that were unavailable for longer than clients wait, as verbs with their
/// outages.
///
/// Implied outages are omitted: transactions are not mentioned if writes failed, and reads of the
/// latest value are not mentioned if all reads failed.
fn refused(zone: &ZoneSeries) -> Vec<(&'static str, &Outages)> {
    let long = |kind| {
        let outages = zone.outages_of(kind)?;
        let longest = outages.longest().map_or(0, Gap::ms);
        (longest > WAIT_MS_MAX).then_some(outages)
    };
    let write = long(Kind::Writes).map(|one| ("write", one));
    let transact = long(Kind::Transactions).map(|one| ("run transactions", one));
    let refused = [write.or(transact), unread(zone, long)];
    refused.into_iter().flatten().collect()
}

/// Returns the verb and the outages for unavailable reads. The verb is a plain "read" only if
/// neither of the two read levels was still served.
fn unread<'a>(
    zone: &'a ZoneSeries,
    long: impl Fn(Kind) -> Option<&'a Outages>,
) -> Option<(&'static str, &'a Outages)> {
    let was_asked = |kind| zone.outages_of(kind).is_some();
    let (newest, eventual) = (long(Kind::Linearizable), long(Kind::Eventual));
    match (newest, eventual) {
        (Some(newest), None) if was_asked(Kind::Eventual) => {
            Some(("read the latest value", newest))
        }
        (Some(both), _) => Some(("read", both)),
        (None, Some(eventual)) if !was_asked(Kind::Linearizable) => Some(("read", eventual)),
        (None, _) => None,
    }
}

fn spanned(times_ms: [(u64, u64); 2]) -> (u64, u64) {
    let [(from, to), (other_from, other_to)] = times_ms;
    (from.min(other_from), to.max(other_to))
}

impl Unserved<'_> {
    /// Returns whether both have the same unavailable operations for about the same time, within
    /// one second or 10%. All stalls are similar, regardless of their duration.
    fn is_like(&self, other: &Self) -> bool {
        let (own_ms, other_ms) = (self.times_ms.1, other.times_ms.1);
        let is_as_long = own_ms.abs_diff(other_ms) <= (own_ms.max(other_ms) / 10).max(1_000);
        self.verbs == other.verbs && (is_as_long || self.verbs.is_empty())
    }

    fn told(&self, zone_count: usize) -> String {
        let is_all = zone_count > 1 && self.zones.len() == zone_count;
        let zones = zone_list(&self.zones);
        let what = match (self.verbs.as_slice(), is_all) {
            ([], true) => "all zones stalled".to_owned(),
            ([], false) => format!("{zones} stalled"),
            (verbs, true) => format!("no zone could {}", list(verbs, "or")),
            (verbs, false) => format!("{zones} could not {}", list(verbs, "or")),
        };
        let [shortest, longest] = [self.times_ms.0, self.times_ms.1].map(seconds);
        let up_to = if shortest == longest { "" } else { "up to " };
        format!("{what} for {up_to}{longest}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(name: &str, outages: &[(Kind, &[u64])]) -> ZoneSeries {
        let time = |ms: &u64| Gap {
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
    fn zones_that_fare_alike_are_told_together_and_short_outages_as_delays() {
        let zones = [
            zone("a", &[(Kind::Writes, &[15_000])]),
            zone("b", &[(Kind::Writes, &[1_100])]),
            zone("c", &[(Kind::Transactions, &[2_900])]),
        ];
        let said = [
            "zone a could not write for 15 s",
            "zones b and c stalled for up to 2.9 s",
        ];
        assert_eq!(unserved(&zones), said);
    }

    #[test]
    fn where_all_zones_are_down_nobody_can_do_anything() {
        let down: &[(Kind, &[u64])] = &[
            (Kind::Writes, &[8_000, 8_200]),
            (Kind::Linearizable, &[8_100]),
            (Kind::Eventual, &[7_600]),
        ];
        let said = ["no zone could write or read for up to 8.2 s"];
        assert_eq!(unserved(&[zone("a", down), zone("b", down)]), said);
    }

    #[test]
    fn eventual_reads_go_on_where_only_the_newest_cannot_be_read() {
        let newest = (Kind::Linearizable, [9_000].as_slice());
        let both = [zone("a", &[newest, (Kind::Eventual, &[])])];
        assert_eq!(
            unserved(&both),
            ["zone a could not read the latest value for 9 s"]
        );
        assert_eq!(
            unserved(&[zone("a", &[newest])]),
            ["zone a could not read for 9 s"]
        );
        let eventual = (Kind::Eventual, [9_000].as_slice());
        let other = [zone("a", &[(Kind::Linearizable, &[]), eventual])];
        assert_eq!(unserved(&other), ["zone a stalled for 9 s"]);
    }

    #[test]
    fn transactions_are_told_where_they_fail_and_single_writes_succeed() {
        let transactions = (Kind::Transactions, [9_000].as_slice());
        let zones = [zone("a", &[(Kind::Writes, &[]), transactions])];
        assert_eq!(
            unserved(&zones),
            ["zone a could not run transactions for 9 s"]
        );
        let both = [zone("a", &[(Kind::Writes, &[9_100]), transactions])];
        assert_eq!(unserved(&both), ["zone a could not write for 9.1 s"]);
    }

    #[test]
    fn who_was_served_throughout_is_not_told() {
        let served = zone("a", &[(Kind::Writes, &[]), (Kind::Eventual, &[])]);
        assert!(unserved(&[served]).is_empty());
        assert!(unserved(&[]).is_empty());
    }
}
