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

/// The zone from which a keyspace is read.
struct SourceZone {
    zone: String,
    /// Whether it is read without a quorum.
    stale: bool,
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
        let SourceZone { zone, stale } = Box::pin(self.select_zone(app, name, &policy)).await?;
        let client = cluster::zone_client(app, &zone, name).await?;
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
            named_settings: keyspace.settings.clone(),
            hash_tags: keyspace.hash_tags,
            token_epoch: keyspace.token_epoch,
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

    /// Returns the first zone in which the keyspace has a quorum. A zone whose nodes respond may
    /// still have lost most of them, or be partitioned from the other zones.
    async fn select_zone(
        &self,
        app: &mut App<'_>,
        name: &str,
        policy: &wire::Policy,
    ) -> Result<SourceZone, Failure> {
        let nearest = self.nearest.zone();
        let mut zones = cluster::reachable_zones(policy, &nearest, self.unreachable);
        if app.settings.zone.is_some() {
            // A user who names a zone needs an error if it is unavailable, not a failover.
            zones.truncate(1);
        }
        let Some(first) = zones.first().cloned() else {
            let home = cluster::preferred_zone(policy, &nearest);
            let zone = self.surviving_mirror(policy);
            let zone = zone.ok_or_else(|| zone_nodes::unreachable_error(&home))?;
            return Ok(SourceZone { zone, stale: true });
        };

        if zones.len() > 1 || self.allow_stale {
            for zone in zones {
                if !lacks_quorum(&cluster::zone_client(app, &zone, name).await?).await {
                    return Ok(SourceZone { zone, stale: false });
                }
            }
        }
        Ok(SourceZone {
            zone: first,
            stale: self.allow_stale,
        })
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

/// Returns whether a shard of the client's keyspace is unavailable. The copy reports other errors,
/// if they affect it.
async fn lacks_quorum(client: &Client) -> bool {
    let checked = await_zones::check_quorum(client).await;
    checked.is_err_and(|error| error.kind() == ErrorKind::Unavailable)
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
