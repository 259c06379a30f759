//! Backs up one keyspace.

use futures::{StreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_backup::{KeyspaceManifest, Settings as KeyspaceSettings, ShardManifest, paths};
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Client, ErrorKind, NodeAdmin};

use super::super::cluster;
use super::super::dest::BackupDestination;
use super::await_zones::{self, UnconfirmedZone};
use super::cut_copier::CutCopier;
use super::layer_merging::make_room;
use super::start_backup::StartedBackup;
use crate::app::App;
use crate::backup::SHARD_CONCURRENCY;
use crate::backup::show::stale_warning;
use crate::backup::zone_nodes::{self, ZoneNodes};
use crate::exit::Failure;
use crate::human_format;

/// The state shared by the copies of all keyspaces in one backup.
pub(super) struct BackupContext<'a> {
    pub(super) dest: &'a BackupDestination,
    pub(super) backup: &'a StartedBackup,
    pub(super) bar: &'a ProgressBar,
    /// A client of the nearest zone. Keyspaces are read from that zone whenever possible.
    pub(super) nearest: &'a Client,
    /// The zones in which no node responds.
    pub(super) unreachable: &'a [String],
    pub(super) check: bool,
    /// Whether a keyspace without a quorum is read from its surviving replicas.
    pub(super) allow_stale: bool,
}

impl BackupContext<'_> {
    /// Copies a point-in-time snapshot of `keyspace`.
    pub(super) async fn copy(
        &self,
        app: &mut App<'_>,
        keyspace: &wire::Keyspace,
    ) -> Result<KeyspaceManifest, Failure> {
        let name = &keyspace.name;
        self.bar.set_message(name.clone());
        let policy = keyspace.policy.clone().unwrap_or_default();
        let zone = cluster::reachable_zone(&policy, &self.nearest.zone(), self.unreachable);
        let (zone, has_lost_home) = match zone {
            Ok(zone) => (zone, false),
            Err(home) => (
                self.surviving_mirror(&policy)
                    .ok_or_else(|| zone_nodes::unreachable_error(&home))?,
                true,
            ),
        };
        let client = cluster::zone_client(app, &zone, name).await?;
        let stale = has_lost_home || self.allow_stale && lacks_quorum(&client).await?;
        let copier = CutCopier {
            dest: self.dest,
            bar: self.bar,
            client: &client,
            keyspace,
            id: self.backup.id,
            check: self.check,
        };
        let (cut, zones_not_heard) = if stale {
            (
                copier.run_stale().await?,
                policy
                    .zones
                    .iter()
                    .filter(|other| **other != zone)
                    .cloned()
                    .collect(),
            )
        } else {
            let bases = self.bases_with_room(app, name).await;
            send_backup_begin(app, &client, name).await;
            let unconfirmed = await_other_zones(app, &client, name, &policy).await;
            (
                copier.run(bases).await?,
                unconfirmed.into_iter().map(|(zone, _)| zone).collect(),
            )
        };
        let manifest = KeyspaceManifest {
            name: name.clone(),
            settings: KeyspaceSettings::from(policy),
            cut_time_ms: cut.time_ms,
            cut_end_ms: Some(cut.end_ms),
            stale,
            zone,
            zones_not_heard,
            shards: cut.shards,
        };
        if let Some(warning) = stale_warning(&manifest) {
            app.out.note(&warning);
        }
        Ok(manifest)
    }

    /// Returns a reachable zone of a keyspace whose home zone is not, if stale data is acceptable.
    fn surviving_mirror(&self, policy: &wire::Policy) -> Option<String> {
        let nearest = self.nearest.zone();
        let reachable = policy
            .zones
            .iter()
            .filter(|zone| self.allow_stale && !self.unreachable.contains(zone));
        reachable.min_by_key(|zone| **zone != nearest).cloned()
    }

    /// Returns the base of each shard, with room for an increment. A shard whose layers cannot be
    /// merged has none, and is copied in full.
    async fn bases_with_room(&self, app: &mut App<'_>, name: &str) -> Vec<Option<ShardManifest>> {
        let merged = (0..)
            .zip(self.backup.base_shards(name))
            .map(|(shard, base)| {
                make_room(
                    self.dest,
                    base,
                    paths::layer(self.backup.id, name, shard, 0),
                )
            });
        let merged: Vec<_> = stream::iter(merged)
            .buffered(SHARD_CONCURRENCY)
            .collect()
            .await;
        for failure in merged.iter().filter_map(|base| base.as_ref().err()) {
            let reason = human_format::failure_reason(failure);
            app.out.note(&format!("a shard of keyspace {name} is copied in full, because its earlier backups cannot be merged: {reason}"));
        }
        merged.into_iter().map(Result::ok).collect()
    }
}

/// Returns whether a shard of the client's keyspace is unavailable.
async fn lacks_quorum(client: &Client) -> Result<bool, Failure> {
    match await_zones::check_quorum(client).await {
        Ok(()) => Ok(false),
        Err(error) if error.kind() == ErrorKind::Unavailable => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Sends `BackupBegin`, after which the nodes track deleted keys for the next incremental backup.
async fn send_backup_begin(app: &mut App<'_>, client: &Client, name: &str) {
    let call = |node: NodeAdmin| {
        let keyspace = name.to_owned();
        async move {
            let begin = wire::BackupBeginRequest { keyspace };
            node.backup_begin(begin).await
        }
    };
    let nodes = ZoneNodes::new(&client.admin(), &client.zone());
    if let Err(error) = nodes.call_any(0, call).await {
        let note = format!(
            "note: could not enable change tracking for keyspace {name}, so its next backup will be a full backup: {error}"
        );
        app.out.hint(&note);
    }
}

/// Waits until the client's zone has received the other zones' writes to an `async` keyspace.
/// Reports and returns the zones for which this could not be confirmed.
async fn await_other_zones(
    app: &mut App<'_>,
    client: &Client,
    name: &str,
    policy: &wire::Policy,
) -> Vec<UnconfirmedZone> {
    if policy.mode != "async" {
        return Vec::new();
    }
    let unconfirmed = await_zones::wait_for_all(&app.settings, client, name, &policy.zones).await;
    for (zone, error) in &unconfirmed {
        app.out.note(&format!(
            "the backup of keyspace {name} may be missing the latest writes from zone {zone}: {error}"
        ));
    }
    unconfirmed
}
