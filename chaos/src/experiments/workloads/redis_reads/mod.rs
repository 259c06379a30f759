//! Checks that Redis reads of several keys return only states that have existed.
//!
//! Clients in the first zone move tokens between two keys, and clients in every zone read both keys (`pairs`).
//! Values change back all the time, which a validation by value would miss. Meanwhile the keyspace may be split
//! and change its mode. No other fault is injected, so no command may fail.

mod checker;
mod clients;
mod pairs;

use std::sync::atomic::Ordering;
use std::time::Instant;

use az::SaturatingAs;
use meridian_core::catalog::Mode;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Deserialize;
use tokio::task::JoinSet;

use super::stage::{ModeEvent, Stage};
use super::workload::{CLIENTS, Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use checker::Guarantee as ReadGuarantee;
use clients::{PairClient, PairProgress};
use pairs::Pair;

/// The workload `redis-reads`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RedisReads {
    /// The number of pairs of keys. Each has a writer, and a reader in every zone.
    pub pairs: u64,
}

impl Default for RedisReads {
    fn default() -> Self {
        Self { pairs: 12 }
    }
}

impl Workload for RedisReads {
    fn profile(&self) -> Result<Profile, String> {
        check_range("pairs", self.pairs, CLIENTS)?;
        Ok(Profile {
            uses_redis: true,
            only_alters: true,
            ..Profile::new(Guarantee::Serializable, &[Mode::Sync])
        })
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(self.run_on(stage))
    }
}

impl RedisReads {
    async fn run_on(&self, stage: &Stage) -> Result<Findings, String> {
        let pairs: Vec<_> = (0..self.pairs.saturating_as())
            .map(Pair)
            .map(PairProgress::new)
            .collect();
        let (mut writers, mut readers) = (JoinSet::new(), JoinSet::new());
        let (mut rng, start) = (SmallRng::seed_from_u64(stage.seed()), Instant::now());
        for pair in &pairs {
            let mut writer = PairClient::open(stage, 0, pair, rng.random()).await?;
            writer.create_token().await?;
            writers.spawn(writer.keep_moving());
            for zone in 0..stage.zones.len() {
                readers.spawn(
                    PairClient::open(stage, zone, pair, rng.random())
                        .await?
                        .keep_reading(),
                );
            }
        }
        stage.begin();

        let failures = writers.join_all().await.into_iter().filter_map(Result::err);
        let (mut violations, mut reads): (Vec<_>, Vec<_>) = (failures.collect(), Vec::new());
        for (finished, failure) in readers.join_all().await {
            reads.extend(finished);
            violations.extend(failure);
        }

        let timeline = timeline(start, &stage.signals.mode_events.lock());
        violations.extend(reads.iter().filter_map(|read| read.violation(&timeline)));
        let count = |guarantee| {
            reads
                .iter()
                .filter(|read| read.guarantee(&timeline) == guarantee)
                .count()
        };
        let (strict, on_mirrors) = (
            count(ReadGuarantee::StrictlySerializable),
            count(ReadGuarantee::Snapshot),
        );
        let moves: u64 = pairs
            .iter()
            .map(|pair| pair.acknowledged.load(Ordering::SeqCst))
            .sum();
        Ok(Findings {
            summary: format!(
                "{moves} moves; {strict} reads were checked for strict serializability, and {on_mirrors} on mirrors"
            ),
            violations,
            is_exercised: moves > 0 && strict > 0,
        })
    }
}

/// Returns the guarantees outside the first zone. During a change of the mode, the weaker one applies.
fn timeline(start: Instant, events: &[ModeEvent]) -> Vec<(Instant, ReadGuarantee)> {
    let mut current = ReadGuarantee::StrictlySerializable;
    let mut timeline = vec![(start, current)];
    for event in events {
        let next = match event.mode {
            Mode::Async => ReadGuarantee::None,
            Mode::Snapshot => ReadGuarantee::Snapshot,
            Mode::Sync => ReadGuarantee::StrictlySerializable,
        };
        current = if event.is_finished {
            next
        } else {
            current.min(next)
        };
        timeline.push((event.at, current));
    }
    timeline
}
