//! Checks that a mirror never returns a mixture of two snapshots. All mirrors are scanned completely in a loop, whenever their nodes
//! respond. The workload also notifies the runner when the first mirror is receiving a snapshot, so that a fault can strike then.
//!
//! Two kinds of writers make a mixture of snapshots detectable:
//! * A *chain* writer writes one number to each of its keys in order, one key at a time, and then
//!   continues with the next number.
//! * A *batch* writer runs transactions that write the same number to one key in every shard.
//!
//! It is also a violation if a mirror returns different contents for the same generation, returns
//! an older generation than before, or does not eventually return the final data of the home zone.
//!
//! `writers` and `readers` generate the load, and `consistency` defines which contents are valid at
//! a single point in time.

mod consistency;
mod readers;
mod writers;

use std::sync::atomic::Ordering;
use std::time::Duration;

use az::SaturatingAs;
use meridian_client::Admin;
use meridian_client::proto::admin::v1 as admin;
use meridian_core::catalog::Mode;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::stage::{KEYSPACE, POLL_INTERVAL, Stage, error_text};
use super::workload::{CLIENTS, Findings, Profile, Workload, WorkloadRun, check_range};
use crate::experiments::guarantee::Guarantee;
use readers::MirrorReaders;
use writers::{HomeZoneWriters, WriteSummary};

/// The maximum random delay before a transfer is announced, so that faults strike at all of its stages.
const ANNOUNCE_DELAY_MS_MAX: u64 = 80;
/// The time within which the mirrors must return the final writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);

/// The workload `mirrors`.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Mirrors {
    /// The number of chain writers.
    pub chains: u64,
    /// The number of keys per chain writer.
    pub keys: u64,
    /// The number of batch writers.
    pub batches: u64,
    /// The size of each value.
    pub value_bytes: u64,
}

impl Default for Mirrors {
    fn default() -> Self {
        Self {
            chains: 4,
            keys: 48,
            batches: 2,
            value_bytes: 60_000,
        }
    }
}

impl Workload for Mirrors {
    fn profile(&self) -> Result<Profile, String> {
        check_range("chains", self.chains, 0..=*CLIENTS.end())?;
        check_range("keys", self.keys, 1..=9_999)?;
        check_range("batches", self.batches, 0..=*CLIENTS.end())?;
        check_range("value-bytes", self.value_bytes, 0..=1_000_000)?;
        Ok(Profile::new(Guarantee::Mirrors, &[Mode::Snapshot]))
    }

    fn run<'a>(&'a self, stage: &'a Stage) -> WorkloadRun<'a> {
        Box::pin(run_on(self, stage))
    }
}

async fn run_on(settings: &Mirrors, stage: &Stage) -> Result<Findings, String> {
    let home = &stage.zone(stage.home)?.client;
    let first_mirror = &stage.zone(usize::from(stage.home == 0))?.name;
    let counts = (
        settings.chains,
        settings.keys.saturating_as(),
        settings.batches,
    );
    let writers = HomeZoneWriters::start(stage, home, counts, settings.value_bytes.saturating_as());
    let readers = MirrorReaders::start(stage, settings.keys.saturating_as());
    stage.begin();

    let admin = home.admin();
    tokio::select! {
        () = stage.stopped() => {}
        () = announce_transfers(stage, &admin, &readers, first_mirror) => {}
    }
    let written = writers.finish().await?;
    let stuck = wait_for_final_writes(&admin, &readers, &written)
        .await
        .err();
    let readers = readers.finish().await?;

    let reads: u64 = readers.iter().map(|reader| reader.reads).sum();
    let generations: u64 = readers.iter().map(|reader| reader.generations).sum();
    Ok(Findings {
        summary: format!(
            "{} puts and {} transactions in the home zone; the mirrors served {reads} complete reads of {generations} snapshots",
            written.puts, written.transactions
        ),
        is_exercised: readers.iter().all(|reader| reader.generations > 1),
        violations: readers
            .into_iter()
            .flat_map(|reader| reader.violations)
            .chain(stuck)
            .collect(),
    })
}

/// Signals each time that `zone` has served a new snapshot and is receiving another one.
async fn announce_transfers(stage: &Stage, admin: &Admin, readers: &MirrorReaders, zone: &str) {
    let mut rng = SmallRng::seed_from_u64(stage.seed());
    while !stage.is_stopped() {
        let before = readers.generations_read(zone);
        while readers.generations_read(zone) == before || !is_receiving(admin, zone).await {
            sleep(POLL_INTERVAL).await;
        }

        sleep(Duration::from_millis(
            rng.random_range(0..=ANNOUNCE_DELAY_MS_MAX),
        ))
        .await;
        stage.signals.transfers.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the status of the mirrors. With `now`, also requests a snapshot.
async fn mirror_status(admin: &Admin, now: bool) -> Result<Vec<admin::ZoneMirror>, String> {
    let response = admin.any_node(|node| async move {
        let keyspace = KEYSPACE.to_owned();
        node.mirror(admin::MirrorRequest { keyspace, now }).await
    });
    Ok(Box::pin(response).await.map_err(error_text)?.zones)
}

async fn is_receiving(admin: &Admin, zone: &str) -> bool {
    let mirrors = mirror_status(admin, false).await.unwrap_or_default();
    mirrors
        .iter()
        .any(|mirror| mirror.zone == zone && mirror.heard && mirror.receiving)
}

async fn wait_for_final_writes(
    admin: &Admin,
    readers: &MirrorReaders,
    written: &WriteSummary,
) -> Result<(), String> {
    mirror_status(admin, true).await?;
    let caught_up = async {
        while !readers.have_all_read(&written.last) {
            sleep(POLL_INTERVAL).await;
        }
    };

    let stuck = |_elapsed| {
        "timed out waiting for the read-only mirrors to serve the final writes".to_owned()
    };
    timeout(CATCH_UP_TIMEOUT, caught_up).await.map_err(stuck)
}
