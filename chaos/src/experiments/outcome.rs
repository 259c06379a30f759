//! The results of an experiment: the verdicts and each zone's metrics over time. Both the report
//! and the JSON output are built from these types.
//!
//! Times are in milliseconds since the start of the load. Each time series has one entry for every
//! `step_ms` milliseconds.

use serde::{Deserialize, Serialize};

use super::summary;

/// The version of the JSON format, by which later readers recognize the layout.
pub const FORMAT: u32 = 1;

/// The results of one execution of an experiment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExperimentOutcome {
    /// The format version, [`FORMAT`].
    pub format: u32,
    /// The experiment's name.
    pub name: String,
    /// The experiment's one-line description.
    pub about: String,
    /// The backend that ran the experiment: `sim`, `local` or `docker`.
    pub on: String,
    /// The random seed.
    pub seed: u64,
    /// The version of Meridian.
    pub version: String,
    /// The Git commit of Meridian.
    pub commit: String,
    /// The command line that reproduces this outcome.
    pub repeat: String,
    /// The contents of the experiment file.
    pub experiment: String,
    /// The overall verdict. It is `Held` if, in every keyspace, all required guarantees were
    /// exercised and held.
    #[serde(default)]
    pub verdict: GuaranteeStatus,
    /// The results for each keyspace.
    pub runs: Vec<KeyspaceRun>,
}

/// The results of an experiment for one keyspace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyspaceRun {
    /// The name of the keyspace in the report.
    pub label: String,
    /// The keyspace's replication mode.
    pub mode: String,
    /// A human-readable description of the keyspace's settings.
    pub settings: String,
    /// A human-readable description of the client workload.
    pub load: String,
    /// A summary of a named workload's operations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<String>,
    /// The duration of the load and the fault schedule.
    pub length_ms: u64,
    /// The duration that one entry of a time series covers.
    pub step_ms: u64,
    /// A one-sentence summary of the results. Empty in the output of older releases.
    #[serde(default)]
    pub summary: String,
    /// The longest period during which a zone acknowledged writes that it could not replicate to
    /// any other zone. `None` in the output of older releases.
    #[serde(default)]
    pub one_zone_only_ms: Option<u64>,
    /// The number of keys for which clients read concurrent versions from different zones. `None`
    /// if it was not measured.
    #[serde(default)]
    pub keys_in_conflict: Option<u64>,
    /// The faults that were injected.
    pub faults: Vec<FaultSummary>,
    /// The verdict for each guarantee.
    pub verdicts: Vec<GuaranteeVerdict>,
    /// The metrics of each zone over time.
    pub zones: Vec<ZoneSeries>,
}

/// An injected fault, as the report displays it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultSummary {
    /// A human-readable description of the fault.
    pub what: String,
    /// The start time of the fault.
    pub from_ms: u64,
    /// The end time of the fault.
    pub to_ms: u64,
    /// The zones that the fault affected.
    pub zones: Vec<String>,
}

/// Whether a guarantee held in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuaranteeStatus {
    /// The run exercised the guarantee and found no violation.
    #[serde(rename = "held")]
    Held,
    /// The run found a violation.
    #[serde(rename = "broken")]
    Broken,
    /// The run did not exercise the guarantee, so it provides no evidence either way.
    #[default]
    #[serde(rename = "not tried")]
    NotTried,
}

/// The result of checking one guarantee.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GuaranteeVerdict {
    /// The name of the guarantee.
    pub promise: String,
    /// The statement of the guarantee, as one sentence.
    pub says: String,
    /// Whether the guarantee held.
    pub verdict: GuaranteeStatus,
    /// Whether the experiment requires the guarantee, in which case the exit code depends on it.
    /// `None` in the output of older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked: Option<bool>,
    /// The evidence for the verdict, or the reason why the guarantee was not exercised.
    pub why: String,
    /// The excerpt of the history that demonstrates a violation.
    pub proof: Vec<String>,
    /// The command line that reproduces the violation, if it differs from that of the experiment.
    pub repeat: Option<String>,
}

/// A kind of client operation. In the same zone, one kind may fail while another succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OpKind {
    /// Puts and deletes.
    #[serde(rename = "writes")]
    Writes,
    /// Transactions, whether they write or not.
    #[serde(rename = "transactions")]
    Transactions,
    /// Linearizable reads, which return the latest value.
    #[serde(rename = "linearizable reads")]
    Linearizable,
    /// Eventual reads, which return the zone's value, however old it is.
    #[serde(rename = "eventual reads")]
    Eventual,
}

/// The periods in which a zone did not serve one kind of operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outages {
    /// The kind of operation.
    pub of: OpKind,
    /// The outages in chronological order. Empty if the zone served this kind throughout the run.
    pub times: Vec<TimeInterval>,
}

/// The metrics of one zone over time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ZoneSeries {
    /// The name of the zone.
    pub zone: String,
    /// The writes of the zone's clients.
    pub writes: OpSeries,
    /// The reads of the zone's clients.
    pub reads: OpSeries,
    /// The outages, with one entry for each kind of operation that the zone's clients sent.
    #[serde(default)]
    pub outages: Vec<Outages>,
    /// The latencies of each kind of operation, including failures.
    #[serde(default)]
    pub latencies: Vec<LatencySeries>,
    /// The replication lag: the age of the oldest change from another zone that this zone has not
    /// received. For a mirror, the age of its snapshot.
    pub lag_ms: Vec<Option<u64>>,
    /// The number of reads that returned conflicting values, in each interval of the time series.
    pub conflicts: Vec<u64>,
}

/// The latency of one kind of operation over time.
///
/// A failure counts as at least the clients' timeout, in every interval in which it was pending. Otherwise
/// an unavailable zone would appear fast.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LatencySeries {
    /// The kind of operation.
    pub of: OpKind,
    /// The median.
    pub p50_ms: Vec<Option<f64>>,
    /// The 99th percentile.
    pub p99_ms: Vec<Option<f64>>,
}

/// The metrics of a zone's reads, or of its writes, over time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OpSeries {
    /// The number of operations that succeeded, in each interval of the time series.
    pub ok: Vec<u64>,
    /// The median latency of the successful operations.
    pub p50_ms: Vec<Option<f64>>,
    /// The 99th percentile latency of the successful operations.
    pub p99_ms: Vec<Option<f64>>,
    /// The number of operations that failed, by error reason.
    pub errors: std::collections::BTreeMap<String, Vec<u64>>,
    /// The part of `errors` that a healthy zone returns too, such as failed conditions.
    #[serde(default)]
    pub expected_errors: std::collections::BTreeMap<String, Vec<u64>>,
    /// The longest outage; for reads, the longest at any read level. [`ZoneSeries::outages`] lists
    /// all outages.
    pub longest_gap: Option<TimeInterval>,
}

/// A period of time, such as an outage as the `outages` module defines it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeInterval {
    /// The start time.
    pub from_ms: u64,
    /// The end time. For an outage that did not end earlier, this is the end of the run.
    pub to_ms: u64,
}

impl TimeInterval {
    /// Returns the length of the interval.
    pub const fn duration_ms(self) -> u64 {
        self.to_ms.saturating_sub(self.from_ms)
    }
}

impl OpKind {
    /// Returns the name that the JSON output uses for this kind.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Transactions => "transactions",
            Self::Linearizable => "linearizable reads",
            Self::Eventual => "eventual reads",
        }
    }
}

impl Outages {
    /// Returns the longest outage, if there is any.
    pub fn longest(&self) -> Option<TimeInterval> {
        self.times
            .iter()
            .copied()
            .max_by_key(|outage| outage.duration_ms())
    }
}

impl ZoneSeries {
    /// Returns the outages of `kind`, or `None` if the zone's clients sent no such operation.
    pub fn outages_of(&self, kind: OpKind) -> Option<&Outages> {
        self.outages.iter().find(|outages| outages.of == kind)
    }

    /// Fills in `outages` in results that were saved by an older release of `kv-chaos`. Those
    /// recorded only the longest period without a successful write, and the longest without a
    /// successful read.
    #[must_use]
    pub fn with_legacy_outages(mut self) -> Self {
        if self.outages.is_empty() {
            let by_kind = [
                (OpKind::Writes, &self.writes),
                (OpKind::Linearizable, &self.reads),
            ];
            let active = by_kind
                .into_iter()
                .filter(|(_, series)| series.has_operations());
            let outages = active.map(|(of, series)| Outages {
                of,
                times: series.longest_gap.into_iter().collect(),
            });
            self.outages = outages.collect();
        }
        self
    }
}

impl OpSeries {
    fn has_operations(&self) -> bool {
        !self.errors.is_empty() || self.ok.iter().any(|count| *count > 0)
    }
}

impl ExperimentOutcome {
    /// Returns this outcome with the overall verdict and the summary sentence of each run filled
    /// in.
    #[must_use]
    pub fn with_verdict_and_summaries(mut self) -> Self {
        let statuses: Vec<GuaranteeStatus> = self.runs.iter().map(KeyspaceRun::verdict).collect();
        for run in &mut self.runs {
            run.summary = summary::summarize(run);
        }
        Self {
            verdict: GuaranteeStatus::combine(&statuses),
            ..self
        }
    }
}

impl KeyspaceRun {
    /// Returns the combined verdict of all required guarantees. A broken guarantee counts even if
    /// it is not required.
    pub fn verdict(&self) -> GuaranteeStatus {
        let is_relevant = |result: &&GuaranteeVerdict| {
            result.is_required() || result.verdict == GuaranteeStatus::Broken
        };
        let statuses: Vec<GuaranteeStatus> = self
            .verdicts
            .iter()
            .filter(is_relevant)
            .map(|result| result.verdict)
            .collect();
        GuaranteeStatus::combine(&statuses)
    }

    /// Returns the verdicts of the required guarantees that were not exercised.
    pub fn unexercised(&self) -> impl Iterator<Item = &GuaranteeVerdict> {
        let verdicts = self.verdicts.iter();
        verdicts
            .filter(|result| result.is_required() && result.verdict == GuaranteeStatus::NotTried)
    }
}

impl GuaranteeVerdict {
    /// Returns whether the guarantee is required. In the output of older releases, every guarantee
    /// that held or was broken counts as required.
    fn is_required(&self) -> bool {
        self.asked
            .unwrap_or(self.verdict != GuaranteeStatus::NotTried)
    }
}

impl GuaranteeStatus {
    /// Combines several statuses: `Broken` if any is broken, `Held` if there is at least one and
    /// all held, and `NotTried` otherwise.
    fn combine(statuses: &[Self]) -> Self {
        if statuses.contains(&Self::Broken) {
            Self::Broken
        } else if statuses.is_empty() || statuses.contains(&Self::NotTried) {
            Self::NotTried
        } else {
            Self::Held
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overall_verdict(verdicts: &[(GuaranteeStatus, Option<bool>)]) -> GuaranteeStatus {
        let verdict = |(verdict, required): &(GuaranteeStatus, Option<bool>)| GuaranteeVerdict {
            verdict: *verdict,
            asked: *required,
            ..GuaranteeVerdict::default()
        };
        let run = KeyspaceRun {
            verdicts: verdicts.iter().map(verdict).collect(),
            ..KeyspaceRun::default()
        };
        run.verdict()
    }

    #[test]
    fn longest_gap_from_an_older_release_becomes_an_outage() {
        let gap = TimeInterval {
            from_ms: 5_000,
            to_ms: 9_000,
        };
        let writes = OpSeries {
            ok: vec![3, 0, 4],
            longest_gap: Some(gap),
            ..OpSeries::default()
        };
        let zone = ZoneSeries {
            writes,
            ..ZoneSeries::default()
        };
        let outages = zone.with_legacy_outages().outages;
        let expected = Outages {
            of: OpKind::Writes,
            times: vec![gap],
        };
        assert_eq!(outages, [expected]);
    }

    #[test]
    fn run_holds_if_every_required_guarantee_was_exercised_and_held() {
        use GuaranteeStatus::{Broken, Held, NotTried};
        let (required, optional) = (Some(true), Some(false));
        assert_eq!(
            overall_verdict(&[(Held, required), (NotTried, optional)]),
            Held
        );
        assert_eq!(
            overall_verdict(&[(Held, required), (NotTried, required)]),
            NotTried
        );
        assert_eq!(
            overall_verdict(&[(NotTried, required), (Broken, optional)]),
            Broken
        );
        assert_eq!(overall_verdict(&[]), NotTried, "nothing is asked for");
        assert_eq!(
            overall_verdict(&[(Held, None), (NotTried, None)]),
            Held,
            "as older releases say it"
        );
    }
}
