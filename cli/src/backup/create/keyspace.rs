//! Backs up one keyspace.

use indicatif::ProgressBar;
use meridian_backup::{KeyspaceManifest, Settings as KeyspaceSettings};
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Client, NodeAdmin};

use super::super::cluster;
use super::super::dest::BackupDestination;
use super::await_zones::{self, UnconfirmedZone};
use super::cut_copier::CutCopier;
use super::start_backup::StartedBackup;
use crate::app::App;
use crate::backup::zone_nodes::{self, ZoneNodes};
use crate::exit::Failure;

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
        let zone = zone.map_err(|zone| zone_nodes::unreachable_error(&zone))?;
        let client = cluster::zone_client(app, &zone, name).await?;
        send_backup_begin(app, &client, name).await;
        let unconfirmed = await_other_zones(app, &client, name, &policy).await;
        let copier = CutCopier {
            dest: self.dest,
            bar: self.bar,
            client: &client,
            keyspace,
            id: self.backup.id,
            check: self.check,
        };
        let cut = copier.run(self.backup.base_shards(name)).await?;
        Ok(KeyspaceManifest {
            name: name.clone(),
            settings: KeyspaceSettings::from(policy),
            cut_time_ms: cut.time_ms,
            zone,
            zones_not_heard: unconfirmed.into_iter().map(|(zone, _)| zone).collect(),
            shards: cut.shards,
        })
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
