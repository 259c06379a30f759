//! The `kv backup create` command, which copies a point-in-time snapshot of each keyspace to a
//! backup destination.
//!
//! ```text
//! write running.json
//!   -> for each keyspace: BackupBegin, wait for all zones, open a view, copy its shards
//!   -> write manifest.json
//!   -> BackupDone
//! ```

mod all_keyspaces;
pub(super) mod await_zones;
mod backup_done;
mod cut_copier;
mod keyspace;
mod layer_merging;
mod layer_writer;
mod new_destination;
mod report;
mod schedule;
mod shard_copier;
mod start_backup;

use std::time::Instant;

use meridian_backup::{Manifest, paths};

use self::all_keyspaces::CopiedKeyspaces;
use self::keyspace::BackupContext;
use self::start_backup::{BackupSpec, StartedBackup};
use super::cluster::ClusterOverview;
use super::dest::BackupDestination;
use super::known_destinations;
use super::zone_nodes;
use crate::app::App;
use crate::args::{BackupCreateArgs, BackupPruneArgs, ConfirmArgs};
use crate::commands::signals::SignalListener;
use crate::exit::{CommandResult, CommandStatus, Failure};

pub(crate) async fn run(app: &mut App<'_>, args: BackupCreateArgs) -> CommandResult {
    let mut signals = SignalListener::listen()?;
    match args.every {
        Some(interval) => Box::pin(schedule::repeat(app, &args, interval, &mut signals)).await,
        None => create_one(app, &args, &mut signals).await,
    }
}

async fn create_one(
    app: &mut App<'_>,
    args: &BackupCreateArgs,
    signals: &mut SignalListener,
) -> CommandResult {
    let started_at = Instant::now();
    let client = app.client().await?;
    let cluster = ClusterOverview::fetch(&client.admin()).await?;
    let has_users = super::access_rule::fetch_status(&client.admin())
        .await?
        .has_users;
    let keyspaces = cluster.select_keyspaces(&args.keyspaces)?;
    if keyspaces.is_empty() {
        return Err(Failure::other(
            "no backup was created because the cluster has no keyspaces",
        ));
    }

    let location = &args.dest.place;
    let last_ms = known_destinations::last_backup_ms(location).filter(|_| !args.anew);
    let dest = BackupDestination::open_for_write(&args.dest, last_ms.is_some()).await?;
    let spec = BackupSpec {
        cluster: &cluster,
        incremental: if args.full { &[] } else { &keyspaces },
        now_ms: client.time_ms().await?,
        last_backup_ms: last_ms,
    };
    let started = StartedBackup::start(&dest, &spec).await?;
    if started.is_first && !args.anew {
        new_destination::warn_if_backed_up(app, &client.admin(), location).await;
    }
    print_start_notes(app, &started, location);

    let bar = super::progress_bar(app.out);
    let unreachable = zone_nodes::unreachable_zones(&client.admin(), &cluster.zones).await;
    let ctx = BackupContext {
        dest: &dest,
        backup: &started,
        bar: &bar,
        nearest: &client,
        unreachable: &unreachable,
        check: args.check,
        allow_stale: args.allow_stale,
    };
    let copied = tokio::select! {
        copied = all_keyspaces::copy(app, &ctx, &keyspaces) => copied,
        signal = signals.next() => Err(Failure::signalled(signal)),
    };
    bar.finish_and_clear();
    let copied = match copied {
        Ok(copied) => copied,
        Err(failure) => {
            abort(app, &dest, &started).await;
            return Err(failure);
        }
    };

    let all = args.keyspaces.is_empty();
    let CopiedKeyspaces { keyspaces, missing } = copied;
    let mut manifest =
        Manifest::new(started.id, cluster.name, all, keyspaces).with_missing(missing);
    (manifest.cluster_id, manifest.has_users) = (cluster.id, has_users);
    manifest.encryption_keys = dest.key_fingerprints();
    commit(app, &dest, &manifest).await?;
    record_destination(app, location, &manifest);
    backup_done::send(app, &client.admin(), &manifest).await;

    let printed = report::print(app, &manifest, dest.name(), started_at.elapsed());
    let pruned = prune(app, args).await;
    super::conclude(
        pruned.and(printed),
        outcome(&manifest, args.allow_zone_down),
    )
}

async fn prune(app: &mut App<'_>, args: &BackupCreateArgs) -> Result<(), Failure> {
    if args.keep.is_none() {
        return Ok(());
    }
    let args = BackupPruneArgs {
        dest: args.dest.clone(),
        keep: args.keep,
        keep_within: None,
        cluster: None,
        delete_cluster: None,
        confirm: ConfirmArgs::default(),
        keyspace: None,
    };
    Box::pin(super::prune(app, args)).await.map(drop)
}

fn print_start_notes(app: &mut App<'_>, started: &StartedBackup, location: &str) {
    if started.has_other_clusters {
        app.out.hint(&format!(
            "note: {location} also has backups of another cluster, so a restore must select one with --cluster; see `kv backup list {location}`"
        ));
    }
    if !started.rekeyed.is_empty() {
        app.out.hint(&format!(
            "note: these keyspaces are copied in full, because their previous backup is not known to be encrypted for the same keys: {}",
            started.rekeyed.join(", ")
        ));
    }
}

/// Returns success if the backup has every requested keyspace and, without `allow_zone_down`, every acknowledged write.
fn outcome(manifest: &Manifest, allow_zone_down: bool) -> CommandResult {
    if !manifest.missing.is_empty() {
        return Err(Failure::some_failed());
    }
    let mut copied = manifest.keyspaces.iter();
    if !allow_zone_down
        && copied.any(|keyspace| keyspace.stale || !keyspace.zones_not_heard.is_empty())
    {
        return Err(Failure::incomplete());
    }
    Ok(CommandStatus::Success)
}

/// Completes a backup: writes its manifest, which makes it valid, and deletes its in-progress
/// marker (`running.json`).
async fn commit(
    app: &mut App<'_>,
    dest: &BackupDestination,
    manifest: &Manifest,
) -> Result<(), Failure> {
    if let Err(failure) = dest.put_manifest(manifest).await {
        let (id, location) = (manifest.id, dest.name());
        app.out.hint(&format!(
            "warning: writing the manifest failed, so backup {id} may or may not be complete; run `kv backup list {location}`: the backup \
             is complete if it appears in the table"
        ));
        return Err(failure);
    }
    if dest
        .delete(vec![paths::running(manifest.id)])
        .await
        .is_err()
    {
        app.out.hint(
            "note: the backup is complete and usable, but its temporary in-progress marker (running.json) could not be deleted",
        );
    }
    Ok(())
}

/// Records on this machine that `location` contains this backup, so that the next backup can check
/// that it is still there.
fn record_destination(app: &mut App<'_>, location: &str, manifest: &Manifest) {
    if let Err(error) = known_destinations::record(location, manifest.taken_ms()) {
        app.out.hint(&format!(
            "note: could not record on this machine that {location} contains a backup: {error}. Without this record, the next backup may \
             not notice if the destination's disk is not mounted"
        ));
    }
}

/// Deletes the files of a backup that failed or was interrupted.
async fn abort(app: &mut App<'_>, dest: &BackupDestination, started: &StartedBackup) {
    let dir = format!("{}/", paths::backup_dir(started.id));
    let cleanup = async {
        let listing = dest.list().await?;
        let own_files = listing.into_keys().filter(|path| path.starts_with(&dir));
        dest.delete(own_files.collect()).await
    };
    if cleanup.await.is_err() {
        app.out.hint(&format!(
            "note: files of the failed backup remain in {dir}; `kv backup prune` deletes them after a week"
        ));
    }
    dest.remove_backup_dir(started.id);
    app.out
        .hint("no backup was created; earlier backups are unchanged");
}
