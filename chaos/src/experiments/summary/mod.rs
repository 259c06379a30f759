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

mod unavailability;

use super::guarantee::Guarantee;
use super::outcome::{GuaranteeStatus, KeyspaceRun, OpKind, ZoneSeries};
use unavailability::describe_outages;

/// The summary mentions that writes were stored in only one zone if that lasted at least this long.
const UNREPLICATED_MS_MIN: u64 = 1_000;

/// Returns one sentence that summarizes an experiment's results for one keyspace, without the
/// keyspace's name.
pub(super) fn summarize(run: &KeyspaceRun) -> String {
    let parts = [
        violation_phrases(run),
        availability_phrases(run),
        risk_phrases(run),
        unexercised_phrases(run),
    ];
    let parts = parts.iter().filter(|part| !part.is_empty());
    let parts: Vec<String> = parts.map(|part| part.join(", ")).collect();
    format!("{}.", parts.join("; "))
}

/// Joins `words` into a list such as "a, b and c", with `conjunction` before the last word.
fn join_words(words: &[&str], conjunction: &str) -> String {
    match words {
        [] => String::new(),
        [word] => (*word).to_owned(),
        [first @ .., last_word] => format!("{} {conjunction} {last_word}", first.join(", ")),
    }
}

/// Formats zone names as "zone a" or "zones a and b".
fn zone_list(names: &[&str]) -> String {
    let noun = if names.len() == 1 { "zone" } else { "zones" };
    format!("{noun} {}", join_words(names, "and"))
}

/// Formats a duration in seconds, such as "15 s" or "1.4 s".
fn format_seconds(ms: u64) -> String {
    let tenths = (ms + 50) / 100;
    if tenths < 100 && !tenths.is_multiple_of(10) {
        format!("{}.{} s", tenths / 10, tenths % 10)
    } else {
        format!("{} s", (ms + 500) / 1_000)
    }
}

fn has_status(run: &KeyspaceRun, status: GuaranteeStatus) -> bool {
    run.verdicts.iter().any(|result| result.verdict == status)
}

fn violation_phrases(run: &KeyspaceRun) -> Vec<String> {
    let broken = run.verdicts.iter();
    let broken = broken.filter(|result| result.verdict == GuaranteeStatus::Broken);
    let phrases = broken.map(|result| {
        let description = match Guarantee::from_name(&result.promise) {
            Some(guarantee) => guarantee.describe_violation(),
            None => &result.promise,
        };
        format!("BROKEN: {description}")
    });
    phrases.collect()
}

fn durability_status(run: &KeyspaceRun) -> GuaranteeStatus {
    let mut verdicts = run.verdicts.iter();
    let durable = verdicts.find(|result| result.promise == Guarantee::Durable.name());
    durable.map_or(GuaranteeStatus::NotTried, |result| result.verdict)
}

/// Returns the parts of the summary sentence that describe outages, and whether acknowledged writes
/// survived.
fn availability_phrases(run: &KeyspaceRun) -> Vec<String> {
    let mut parts = describe_outages(&run.zones);
    let has_operations = run.zones.iter().any(|zone| !zone.outages.is_empty());
    if parts.is_empty() && has_operations && !has_status(run, GuaranteeStatus::Broken) {
        parts.push("no zone had an outage".to_owned());
    }
    if durability_status(run) == GuaranteeStatus::Held {
        parts.push("no acknowledged write was lost".to_owned());
    }
    parts
}

/// Returns the parts of the summary sentence that describe risks: how long writes were stored in
/// only one zone, and how many keys had conflicting values.
fn risk_phrases(run: &KeyspaceRun) -> Vec<String> {
    let unreplicated = run.one_zone_only_ms.filter(|ms| *ms >= UNREPLICATED_MS_MIN);
    let unreplicated = unreplicated.map(|ms| {
        format!(
            "acknowledged writes were stored in only one zone for up to {}",
            format_seconds(ms)
        )
    });
    let conflicts = run.keys_in_conflict.filter(|count| *count > 0);
    let conflicts = conflicts.map(|count| match count {
        1 => "1 key had conflicting values".to_owned(),
        _ => format!("{count} keys had conflicting values"),
    });
    unreplicated.into_iter().chain(conflicts).collect()
}

fn unexercised_phrases(run: &KeyspaceRun) -> Vec<String> {
    if has_status(run, GuaranteeStatus::Broken) && !has_status(run, GuaranteeStatus::Held) {
        // The simulator stops at the first broken guarantee.
        return vec!["checks of the other guarantees were not tried".to_owned()];
    }
    let mut parts = Vec::new();
    if durability_status(run) == GuaranteeStatus::NotTried {
        parts.push("durability was not tried".to_owned());
    }
    let others = run.unexercised().map(|result| result.promise.as_str());
    let others: Vec<&str> = others
        .filter(|result| *result != Guarantee::Durable.name())
        .collect();
    if !others.is_empty() {
        parts.push(format!("not tried: {}", others.join(", ")));
    }
    let read_only = run.zones.iter().filter(|zone| has_only_reads(zone));
    let read_only: Vec<&str> = read_only.map(|zone| zone.zone.as_str()).collect();
    if !read_only.is_empty() {
        parts.push(format!(
            "writes were not tried in {}, which received only reads",
            zone_list(&read_only)
        ));
    }
    parts
}

fn has_only_reads(zone: &ZoneSeries) -> bool {
    let writes = [OpKind::Writes, OpKind::Transactions];
    !zone.outages.is_empty()
        && !zone
            .outages
            .iter()
            .any(|outages| writes.contains(&outages.of))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::outcome::{GuaranteeVerdict, Outages, TimeInterval};

    const ALL_KINDS: [OpKind; 3] = [OpKind::Writes, OpKind::Linearizable, OpKind::Eventual];

    /// Creates a zone that received operations of the kinds `sent`, and had the outages in
    /// `unavailable`, each given as a kind and a duration.
    fn zone(name: &str, sent: &[OpKind], unavailable: &[(OpKind, u64)]) -> ZoneSeries {
        let outages = sent.iter().map(|kind| {
            let times = unavailable.iter().filter(|(of, _)| of == kind);
            let times = times.map(|(_, ms)| TimeInterval {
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

    fn verdicts(all: &[(Guarantee, GuaranteeStatus)]) -> Vec<GuaranteeVerdict> {
        let verdicts = all.iter().map(|(guarantee, verdict)| GuaranteeVerdict {
            promise: guarantee.name().to_owned(),
            verdict: *verdict,
            asked: Some(true),
            ..GuaranteeVerdict::default()
        });
        verdicts.collect()
    }

    fn run(zones: Vec<ZoneSeries>, durable: GuaranteeStatus) -> KeyspaceRun {
        KeyspaceRun {
            zones,
            verdicts: verdicts(&[(Guarantee::Durable, durable)]),
            ..KeyspaceRun::default()
        }
    }

    #[test]
    fn partitioned_zone_cannot_write_and_no_write_is_lost() {
        let cut = [(OpKind::Writes, 15_200), (OpKind::Linearizable, 14_900)];
        let zones = vec![zone("a", &ALL_KINDS, &cut), zone("b", &ALL_KINDS, &[])];
        let summary = summarize(&run(zones, GuaranteeStatus::Held));
        assert_eq!(
            summary,
            "zone a could not write or read the latest value for 15 s, no acknowledged write was lost."
        );
    }

    #[test]
    fn unreplicated_writes_and_conflicts_are_reported() {
        let run = KeyspaceRun {
            one_zone_only_ms: Some(14_980),
            keys_in_conflict: Some(12),
            ..run(vec![zone("a", &ALL_KINDS, &[])], GuaranteeStatus::Held)
        };
        let summary = "no zone had an outage, no acknowledged write was lost; \
                    acknowledged writes were stored in only one zone for up to 15 s, 12 keys had conflicting values.";
        assert_eq!(summarize(&run), summary);
    }

    #[test]
    fn unexercised_guarantee_is_not_reported_as_held() {
        let summary = summarize(&run(
            vec![zone("a", &[OpKind::Transactions], &[])],
            GuaranteeStatus::NotTried,
        ));
        assert_eq!(summary, "no zone had an outage; durability was not tried.");
        let nothing = summarize(&run(vec![ZoneSeries::default()], GuaranteeStatus::NotTried));
        assert_eq!(nothing, "durability was not tried.");
    }

    #[test]
    fn broken_guarantee_comes_first_and_availability_is_not_claimed() {
        let broken = verdicts(&[
            (Guarantee::Durable, GuaranteeStatus::Broken),
            (Guarantee::Siblings, GuaranteeStatus::NotTried),
        ]);
        let run = KeyspaceRun {
            verdicts: broken,
            ..run(vec![zone("a", &ALL_KINDS, &[])], GuaranteeStatus::Held)
        };
        assert_eq!(
            summarize(&run),
            "BROKEN: acknowledged writes were lost; checks of the other guarantees were not tried."
        );
    }

    #[test]
    fn zones_that_received_only_reads_are_listed() {
        let mirror = zone("b", &[OpKind::Eventual], &[]);
        let summary = summarize(&run(
            vec![zone("a", &ALL_KINDS, &[]), mirror],
            GuaranteeStatus::Held,
        ));
        assert_eq!(
            summary,
            "no zone had an outage, no acknowledged write was lost; writes were not tried in zone b, which received only reads."
        );
    }
}
