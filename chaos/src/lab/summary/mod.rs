//! Summarizes the results for one keyspace in a single sentence, for readers who skip the rest of
//! the report.
//!
//! Invariants:
//!
//! * The summary claims only facts that the run demonstrated.
//! * A broken guarantee comes first, and the summary then does not claim that the zones had no
//!   outage.
//! * The summary states that no write was lost only if the guarantee `durable` held.
//! * A number that the run did not measure is omitted.

mod unserved;

use super::outcome::{Held, Kind, Run, ZoneSeries};
use super::promise::Promise;
use unserved::unserved;

/// The shortest period of unreplicated writes that the summary mentions.
const ONE_ZONE_MS_MIN: u64 = 1_000;

/// Returns the summary sentence for `run`, without the keyspace's name.
pub(super) fn of(run: &Run) -> String {
    let parts = [broken(run), served(run), exposed(run), untried(run)];
    let parts = parts.iter().filter(|part| !part.is_empty());
    let parts: Vec<String> = parts.map(|part| part.join(", ")).collect();
    format!("{}.", parts.join("; "))
}

/// Joins `words` into a list such as "a, b and c", with `conjunction` before the last word.
fn list(words: &[&str], last: &str) -> String {
    match words {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [first @ .., end] => format!("{} {last} {end}", first.join(", ")),
    }
}

/// Formats zone names as "zone a" or "zones a and b".
fn zone_list(names: &[&str]) -> String {
    let noun = if names.len() == 1 { "zone" } else { "zones" };
    format!("{noun} {}", list(names, "and"))
}

/// Formats a duration in seconds, such as "15 s" or "1.4 s".
fn seconds(ms: u64) -> String {
    let tenths = (ms + 50) / 100;
    if tenths < 100 && !tenths.is_multiple_of(10) {
        format!("{}.{} s", tenths / 10, tenths % 10)
    } else {
        format!("{} s", (ms + 500) / 1_000)
    }
}

fn is_any(run: &Run, held: Held) -> bool {
    run.verdicts.iter().any(|one| one.verdict == held)
}

fn broken(run: &Run) -> Vec<String> {
    let broken = run.verdicts.iter();
    let broken = broken.filter(|one| one.verdict == Held::Broken);
    let told = broken.map(|one| {
        let what = match Promise::named(&one.promise) {
            Some(promise) => promise.broken(),
            None => &one.promise,
        };
        format!("BROKEN: {what}")
    });
    told.collect()
}

fn durable(run: &Run) -> Held {
    let mut verdicts = run.verdicts.iter();
    let durable = verdicts.find(|one| one.promise == Promise::Durable.name());
    durable.map_or(Held::NotTried, |one| one.verdict)
}

/// Returns the phrases about outages, and about whether acknowledged writes survived.
fn served(run: &Run) -> Vec<String> {
    let mut parts = unserved(&run.zones);
    let was_asked = run.zones.iter().any(|zone| !zone.outages.is_empty());
    if parts.is_empty() && was_asked && !is_any(run, Held::Broken) {
        parts.push("no zone had an outage".to_owned());
    }
    if durable(run) == Held::Held {
        parts.push("no acknowledged write was lost".to_owned());
    }
    parts
}

/// Returns the phrases about writes that the loss of a zone would have lost, and about conflicts
/// that need to be resolved.
fn exposed(run: &Run) -> Vec<String> {
    let alone = run.one_zone_only_ms.filter(|ms| *ms >= ONE_ZONE_MS_MIN);
    let alone = alone.map(|ms| {
        format!(
            "acknowledged writes were stored in only one zone for up to {}",
            seconds(ms)
        )
    });
    let conflicts = run.keys_in_conflict.filter(|count| *count > 0);
    let conflicts = conflicts.map(|count| match count {
        1 => "1 key had conflicting values".to_owned(),
        _ => format!("{count} keys had conflicting values"),
    });
    alone.into_iter().chain(conflicts).collect()
}

fn untried(run: &Run) -> Vec<String> {
    if is_any(run, Held::Broken) && !is_any(run, Held::Held) {
        // The simulator stops at the first broken guarantee.
        return vec!["checks of the other guarantees were not tried".to_owned()];
    }
    let mut parts = Vec::new();
    if durable(run) == Held::NotTried {
        parts.push("durability was not tried".to_owned());
    }
    let others = run.untried().map(|one| one.promise.as_str());
    let others: Vec<&str> = others
        .filter(|one| *one != Promise::Durable.name())
        .collect();
    if !others.is_empty() {
        parts.push(format!("not tried: {}", others.join(", ")));
    }
    let readers = run.zones.iter().filter(|zone| is_only_read(zone));
    let readers: Vec<&str> = readers.map(|zone| zone.zone.as_str()).collect();
    if !readers.is_empty() {
        parts.push(format!(
            "writes were not tried in {}, which received only reads",
            zone_list(&readers)
        ));
    }
    parts
}

fn is_only_read(zone: &ZoneSeries) -> bool {
    let writes = [Kind::Writes, Kind::Transactions];
    !zone.outages.is_empty() && !zone.outages.iter().any(|one| writes.contains(&one.of))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::outcome::{Gap, Outages, Verdict};

    const ALL: [Kind; 3] = [Kind::Writes, Kind::Linearizable, Kind::Eventual];

    /// Creates a zone that received operations of the kinds `sent`, and had the outages in
    /// `unavailable`, each given as a kind and a duration.
    fn zone(name: &str, asked: &[Kind], unserved: &[(Kind, u64)]) -> ZoneSeries {
        let outages = asked.iter().map(|kind| {
            let times = unserved.iter().filter(|(of, _)| of == kind);
            let times = times.map(|(_, ms)| Gap {
                from_ms: 5_000,
                to_ms: 5_000 + ms,
            });
            Outages {
                of: *kind,
                times: times.collect(),
            }
        });
        ZoneSeries {
            zone: name.to_owned(),
            outages: outages.collect(),
            ..ZoneSeries::default()
        }
    }

    fn verdicts(all: &[(Promise, Held)]) -> Vec<Verdict> {
        let verdicts = all.iter().map(|(promise, verdict)| Verdict {
            promise: promise.name().to_owned(),
            verdict: *verdict,
            asked: Some(true),
            ..Verdict::default()
        });
        verdicts.collect()
    }

    fn run(zones: Vec<ZoneSeries>, durable: Held) -> Run {
        Run {
            zones,
            verdicts: verdicts(&[(Promise::Durable, durable)]),
            ..Run::default()
        }
    }

    #[test]
    fn a_zone_that_is_cut_off_cannot_write_and_nothing_is_lost() {
        let cut = [(Kind::Writes, 15_200), (Kind::Linearizable, 14_900)];
        let zones = vec![zone("a", &ALL, &cut), zone("b", &ALL, &[])];
        let said = of(&run(zones, Held::Held));
        assert_eq!(
            said,
            "zone a could not write or read the latest value for 15 s, no acknowledged write was lost."
        );
    }

    #[test]
    fn zones_that_go_on_apart_have_writes_that_no_other_has_and_conflicts() {
        let run = Run {
            one_zone_only_ms: Some(14_980),
            keys_in_conflict: Some(12),
            ..run(vec![zone("a", &ALL, &[])], Held::Held)
        };
        let said = "no zone had an outage, no acknowledged write was lost; \
                    acknowledged writes were stored in only one zone for up to 15 s, 12 keys had conflicting values.";
        assert_eq!(of(&run), said);
    }

    #[test]
    fn what_was_not_tried_is_not_said_to_hold() {
        let said = of(&run(
            vec![zone("a", &[Kind::Transactions], &[])],
            Held::NotTried,
        ));
        assert_eq!(said, "no zone had an outage; durability was not tried.");
        let nothing = of(&run(vec![ZoneSeries::default()], Held::NotTried));
        assert_eq!(nothing, "durability was not tried.");
    }

    #[test]
    fn a_broken_promise_comes_first_and_nobody_is_said_to_go_on() {
        let broken = verdicts(&[
            (Promise::Durable, Held::Broken),
            (Promise::Siblings, Held::NotTried),
        ]);
        let run = Run {
            verdicts: broken,
            ..run(vec![zone("a", &ALL, &[])], Held::Held)
        };
        assert_eq!(
            of(&run),
            "BROKEN: acknowledged writes were lost; checks of the other guarantees were not tried."
        );
    }

    #[test]
    fn zones_that_were_only_read_are_named() {
        let mirror = zone("b", &[Kind::Eventual], &[]);
        let said = of(&run(vec![zone("a", &ALL, &[]), mirror], Held::Held));
        assert_eq!(
            said,
            "no zone had an outage, no acknowledged write was lost; writes were not tried in zone b, which received only reads."
        );
    }
}
