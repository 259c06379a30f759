//! The `kv backup create` command, which copies a point-in-time snapshot of each keyspace to a
//! backup destination.
//!
//! ```text
//! write running.json
//!   -> for each keyspace: BackupBegin, wait for all zones, open a view, copy its shards
//!   -> write manifest.json
//!   -> BackupDone
//! ```

mod all;
mod base;
mod cut;
mod elsewhere;
mod keyspace;
mod layer;
mod shard;
mod told;
mod zones;

use std::time::Instant;

use meridian_backup::{Manifest, paths};
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Client, NodeAdmin};

use self::all::Made;
use self::base::{Begun, Wanted};
use self::keyspace::Making;
use super::cluster::Cluster;
use super::dest::Dest;
use super::nodes::{self, Nodes};
use super::remembered;
use crate::app::App;
use crate::args::BackupCreateArgs;
use crate::commands::signals::Signals;
use crate::exit::{Done, Failure, Outcome};

pub(crate) async fn run(app: &mut App<'_>, args: BackupCreateArgs) -> Outcome {
    let begun_at = Instant::now();
    let mut signals = Signals::listen()?;
    let client = app.client().await?;
    let cluster = Cluster::learn(&client.admin()).await?;
    let keyspaces = cluster.wanted(&args.keyspaces)?;
    let place = &args.dest.place;
    let known_ms = remembered::taken_ms(place).filter(|_| !args.anew);
    let dest = Dest::to_write(place, known_ms.is_some()).await?;
    let wanted = Wanted {
        cluster: &cluster.name,
        growing: if args.full { &[] } else { &keyspaces },
        now_ms: client.time_ms().await?,
        known_ms,
    };
    let begun = Begun::new(&dest, &wanted).await?;
    if begun.is_first && !args.anew {
        elsewhere::tell(app, &client.admin(), place).await;
    }
    let bar = super::progress_bar(app.out);
    let silent = nodes::silent(&client.admin(), &cluster.zones).await;
    let making = Making {
        dest: &dest,
        begun: &begun,
        bar: &bar,
        nearest: &client,
        silent: &silent,
        is_checked: args.check,
    };
    let made = tokio::select! {
        made = all::make(app, &making, &keyspaces) => made,
        signal = signals.next() => Err(Failure::signalled(signal)),
    };
    bar.finish_and_clear();
    let made = match made {
        Ok(made) => made,
        Err(failure) => {
            give_up(app, &dest, &begun).await;
            return Err(failure);
        }
    };
    let all = args.keyspaces.is_empty();
    let Made { keyspaces, missing } = made;
    let manifest = Manifest::new(begun.id, cluster.name, all, keyspaces).lacking(missing);
    finish(app, &dest, &manifest).await?;
    remember(app, place, &manifest);
    note_done(app, &client, &manifest).await;
    told::tell(app, &manifest, dest.name(), begun_at.elapsed())?;
    if !manifest.missing.is_empty() {
        return Err(Failure::some_failed());
    }
    let mut made = manifest.keyspaces.iter();
    if made.any(|keyspace| !keyspace.zones_not_heard.is_empty()) {
        return Err(Failure::incomplete());
    }
    Ok(Done::AsAsked)
}

/// Writes the manifest, which makes the backup valid, and deletes the running marker.
async fn finish(app: &mut App<'_>, dest: &Dest, manifest: &Manifest) -> Result<(), Failure> {
    let bytes = manifest.to_bytes().into();
    if let Err(failure) = dest.put(&paths::manifest(manifest.id), bytes).await {
        let (id, place) = (manifest.id, dest.name());
        app.out.hint(&format!(
            "writing the manifest failed, so backup {id} may or may not be complete; run `kv backup list {place}`: the backup \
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
fn remember(app: &mut App<'_>, place: &str, manifest: &Manifest) {
    if let Err(error) = remembered::note(place, manifest.taken_ms()) {
        app.out.hint(&format!(
            "note: could not record on this machine that {place} contains a backup: {error}. Without this record, the next backup may \
             not notice if the destination's disk is not mounted"
        ));
    }
}

/// Sends `BackupDone` for each keyspace, so that the nodes can report the backup's age and stop
/// tracking the keys deleted before it.
async fn note_done(app: &mut App<'_>, client: &Client, manifest: &Manifest) {
    for keyspace in &manifest.keyspaces {
        let places = keyspace.shards.iter();
        let places = places.map(|shard| shard.place.to_wire().unwrap_or_default());
        let request = wire::BackupDoneRequest {
            keyspace: keyspace.name.clone(),
            places: places.collect(),
            cut_time_ms: keyspace.cut_time_ms,
        };
        let call = |node: NodeAdmin| {
            let request = request.clone();
            async move { node.backup_done(request).await }
        };
        // The request must go to the groups in the zone from which the keyspace was read.
        let nodes = Nodes::of(&client.admin(), &keyspace.zone);
        if let Err(error) = nodes.ask(0, call).await {
            let note = format!(
                "note: the backup is complete, but it could not be recorded in the cluster, so the backup age \
                 metric is not updated: {error}"
            );
            app.out.hint(&note);
        }
    }
}

/// Deletes the files of a backup that failed or was interrupted.
async fn give_up(app: &mut App<'_>, dest: &Dest, begun: &Begun) {
    let folder = format!("{}/", paths::folder(begun.id));
    let removed = async {
        let listed = dest.list().await?;
        let own = listed.into_keys().filter(|path| path.starts_with(&folder));
        dest.delete(own.collect()).await
    };
    if removed.await.is_err() {
        app.out.hint(&format!(
            "note: files of the failed backup remain in {folder}; `kv backup prune` deletes them after a week"
        ));
    }
    dest.sweep(begun.id);
    app.out
        .hint("no backup was created; earlier backups are unchanged");
}
