//! Reads through a client-side cache in the last zone while other clients write.
//!
//! * For a `sync` keyspace, the writers are in the home zone, and can continue while the cache's zone is partitioned. Its node then
//!   keeps running but receives no writes, so a cache that trusts an open connection would become stale.
//! * For an `async` keyspace, the writers are in the cache's zone, because the staleness bound applies only within one zone.
//!
//! The writers write increasing numbers to each key. The staleness of a read is the time from the acknowledgment of the next number
//! to the start of the read. It is measured on this process's clock, and does not rely on any age that the cache reports.

mod load;
mod report;

use std::time::Duration;

use meridian_core::catalog::Mode;
use serde::Deserialize;

use super::stage::{KEYSPACE, Stage, error_text};
use super::workload::{Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use load::CacheLoad;

const CACHE_BYTES: usize = 16 << 20;

/// The workload `cache`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct CachedReads {
    /// The number of keys.
    pub keys: u64,
    /// The staleness that the cache allows.
    pub max_age_ms: u64,
}

impl Default for CachedReads {
    fn default() -> Self {
        Self {
            keys: 1_000,
            max_age_ms: 1_000,
        }
    }
}

impl Workload for CachedReads {
    fn profile(&self) -> Result<Profile, String> {
        check_range("keys", self.keys, 1..=10_000)?;
        check_range("max-age-ms", self.max_age_ms, 1..=60_000)?;
        Ok(Profile::new(
            Guarantee::Staleness,
            &[Mode::Async, Mode::Sync],
        ))
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(self.run_on(stage))
    }
}

impl CachedReads {
    async fn run_on(&self, stage: &Stage) -> Result<Findings, String> {
        let (max_age, cache_zone) = (
            Duration::from_millis(self.max_age_ms),
            stage.zones.len() - 1,
        );
        let reader = stage.zone(cache_zone)?.client.open(KEYSPACE);
        let cache = reader
            .cached(CACHE_BYTES, max_age)
            .await
            .map_err(error_text)?;

        let writer_zone = if stage.mode == Mode::Sync {
            stage.home
        } else {
            cache_zone
        };
        let load = CacheLoad::start(stage, writer_zone, cache, self.keys).await?;
        stage.begin();

        let seconds = tokio::spawn(load.run(stage.clone()))
            .await
            .map_err(error_text)?;
        Ok(report::check(&seconds, max_age))
    }
}
