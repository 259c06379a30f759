//! `kv import --create`, which loads a file into a new keyspace in the way of a restore.
//!
//! ```text
//! RestoreBegin: create a hidden keyspace, which checks the options and determines the shards
//!   -> parse the records (`record_sorter`), and write them to disk as sorted runs (`run_file`)
//!   -> merge the runs of each shard (`run_merger`), reduce the records of each key to its
//!      final state (`key_state`), and send that state to the cluster
//!   -> RestoreEnd: publish the keyspace under its name
//! ```
//!
//! Invariant: the keyspace appears only with the contents that an import by puts would have given
//! it. After any other outcome, it does not exist.

mod key_state;
mod record_sorter;
mod run_file;
mod run_merger;
mod sort_record;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_client::DEFAULT_KEYSPACE;
use serde_json::Map;

use self::key_state::{ShardEntries, WriteOrigin};
use self::record_sorter::{RecordSorter, SortOutcome};
use self::run_file::{RunWriter, Sharding, SortFile, SortedRuns};
use super::import_stats::{ImportStats, ImportUnit, StopReason};
use super::source::ImportSource;
use crate::app::App;
use crate::args::{ImportArgs, NewKeyspaceArgs};
use crate::backup::{
    HiddenKeyspace, KeyspaceLoader, LoadOptions, RestoredSettings, TargetCluster, TtlPolicy,
    explain_abandoned, report_pauses,
};
use crate::commands::keyspaces::await_keyspace;
use crate::commands::signals::SignalListener;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;
use crate::output_streams::OutputStreams;

/// The directory for large temporary files. Unlike `/tmp`, it is not in memory.
const SORT_DIR_DEFAULT: &str = "/var/tmp";

/// The memory in which records are sorted before they are written as a run.
const RUN_BYTES: usize = 64 << 20;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// A first import whose name and directory have been checked.
pub(super) struct FirstImport {
    target: TargetCluster,
    name: String,
    file: SortFile,
}

impl FirstImport {
    /// Makes the checks that need no input, because validating a large file takes minutes.
    pub(super) async fn prepare(app: &mut App<'_>, args: &ImportArgs) -> Result<Self, Failure> {
        let directory = args
            .creation
            .sort_dir
            .clone()
            .unwrap_or_else(default_sort_dir);
        let file = SortFile::create(&directory)?;

        let target = TargetCluster::connect(app).await?;
        let name = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        if target.has_keyspace(name) {
            return Err(Failure::other(format!(
                "cannot create keyspace {name} because it already exists; name a new one with -k, or omit --create to import into \
                 the existing keyspace"
            )));
        }
        Ok(Self {
            target,
            name: name.to_owned(),
            file,
        })
    }

    pub(super) async fn run(
        self,
        app: &mut App<'_>,
        args: &ImportArgs,
        source: ImportSource,
    ) -> CommandResult {
        let Self { target, name, file } = self;
        let options = &args.creation.keyspace;
        let mut signals = SignalListener::listen()?;
        let mut policy = options.policy.to_wire();
        // No earlier keyspace has issued fencing tokens that this one must exceed.
        policy.epoch = u64::MAX;
        let settings = RestoredSettings {
            requested: options.named_settings(),
            ..RestoredSettings::default()
        };
        let hidden =
            target.begin_restore(&name, options.hash_tags, options.shards, &policy, &settings);
        let hidden = Box::pin(hidden).await?;

        let fill = async {
            target.check_reachable(&hidden)?;
            let (runs, stats) = sort(app.out, args, source, file, hidden.shards).await?;
            check_quota(&runs, options)?;
            Ok((
                stats,
                Box::pin(load(app.out, &target, &hidden, &runs)).await?,
            ))
        };
        let filled = tokio::select! {
            filled = Box::pin(fill) => filled,
            signal = signals.next() => Err(Failure::signalled(signal)),
        };
        let published = match filled {
            Ok(counts) => Box::pin(target.publish(&hidden))
                .await
                .map(|()| counts)
                .map_err(Failure::from),
            Err(failure) => Err(failure),
        };
        let (stats, keys) = match published {
            Ok(counts) => counts,
            Err(failure) => {
                target.abort_restore(app, hidden.id).await;
                return Err(explain_abandoned(failure, "import"));
            }
        };

        let admin = target.client.admin();
        await_keyspace(app, &admin, &name).await;
        report(app.out, &name, &stats, keys)
    }
}

fn default_sort_dir() -> PathBuf {
    let chosen = std::env::var_os("TMPDIR").filter(|directory| !directory.is_empty());
    chosen.map_or_else(|| SORT_DIR_DEFAULT.into(), PathBuf::from)
}

/// Stops the sorting thread when the import is interrupted, because `kv shell` keeps running.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Parses and sorts all records on another thread, and reports those that have failed.
async fn sort(
    out: &mut OutputStreams,
    args: &ImportArgs,
    source: ImportSource,
    file: SortFile,
    shards: u32,
) -> Result<(SortedRuns, ImportStats), Failure> {
    let sharding = Sharding {
        shards,
        has_hash_tags: args.creation.keyspace.hash_tags,
    };
    let unit = ImportUnit::Record {
        position: source.format.position_unit(),
    };
    let sorter = RecordSorter::new(
        RunWriter::new(file, sharding, RUN_BYTES),
        unit,
        args.max_failures,
    );

    let input_bytes = std::fs::metadata(&args.file).map(|metadata| metadata.len());
    let bar = super::progress_bar(out, input_bytes.ok().filter(|bytes| *bytes > 0));
    let bar = bar
        .with_message("sorting")
        .with_finish(indicatif::ProgressFinish::AndClear);

    let reader = source.into_reader()?;
    let (position, cancel) = (reader.position(), CancelOnDrop(Arc::default()));
    let is_cancelled = Arc::clone(&cancel.0);
    let mut task =
        tokio::task::spawn_blocking(move || sorter.sort(|sink| reader.read(sink), &is_cancelled));
    let SortOutcome {
        runs,
        stats,
        failures,
    } = loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut task).await {
            Ok(outcome) => break outcome.map_err(|error| Failure::other(error.to_string()))?,
            Err(_elapsed) => bar.set_position(position.load(Ordering::Relaxed)),
        }
    };

    bar.finish_and_clear();
    for failure in failures {
        failure.print(out);
    }
    Ok((runs?, stats))
}

/// Rejects records that exceed the quota, which nodes enforce only for the writes of clients.
fn check_quota(runs: &SortedRuns, options: &NewKeyspaceArgs) -> Result<(), Failure> {
    let bytes = runs.content_bytes();
    let Some(quota) = options
        .settings
        .max_size
        .filter(|quota| (1..bytes).contains(quota))
    else {
        return Ok(());
    };
    let [bytes, quota] = [bytes, quota].map(human_format::bytes);
    Err(Failure::other(format!(
        "nothing was imported because the records have {bytes}, which exceeds the quota of {quota}; raise --max-size"
    )))
}

/// Loads the sorted records into `keyspace`, and returns the number of its keys.
async fn load(
    out: &mut OutputStreams,
    target: &TargetCluster,
    keyspace: &HiddenKeyspace,
    runs: &SortedRuns,
) -> Result<u64, Failure> {
    let bar = super::key_progress_bar(out, runs.records());
    let bar = bar
        .with_message("loading")
        .with_finish(indicatif::ProgressFinish::AndClear);
    let options = LoadOptions {
        operation: "import",
        ttl_policy: TtlPolicy::SkipExpired,
        has_digests: false,
    };
    let loader = KeyspaceLoader::prepare(target, keyspace, options, &bar).await?;

    // The writes of a `sync` keyspace belong to no zone.
    let zones = keyspace.receiving_zones(&target.client.zone());
    let zone = zones
        .into_iter()
        .next()
        .filter(|_| keyspace.policy.mode != "sync");
    let origin = WriteOrigin {
        zone: zone.unwrap_or_default(),
        time_ms: loader.started_at_ms(),
    };

    let admin = target.client.admin();
    tokio::select! {
        never = Box::pin(report_pauses(out, &bar, &admin, keyspace.policy.zones.clone())) => match never {},
        stats = loader.load(|shard| ShardEntries::open(runs, shard, &origin)) => Ok(stats?.keys),
    }
}

fn report(out: &mut OutputStreams, name: &str, stats: &ImportStats, keys: u64) -> CommandResult {
    out.hint(&format!(
        "created keyspace {name} with {}",
        human_format::keys(keys)
    ));
    let details = [
        ("keyspace".to_owned(), name.into()),
        ("keys".to_owned(), keys.into()),
    ];
    let printed = stats.report(out, &StopReason::Complete, Map::from_iter(details));

    let outcome = match stats.failed {
        0 => Ok(CommandStatus::Success),
        _ => Err(Failure::some_failed()),
    };
    crate::backup::conclude(printed, outcome)
}
