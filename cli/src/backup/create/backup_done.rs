//! Records a complete backup in the cluster, so that the nodes can report the backup's age and stop
//! tracking the keys that were deleted before it.

use futures::future::join_all;
use meridian_backup::{KeyspaceManifest, Manifest};
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

use crate::app::App;
use crate::backup::zone_nodes::ZoneNodes;

/// Sends `BackupDone` for each keyspace that was read with a quorum, and reports the failures.
pub(super) async fn send(app: &mut App<'_>, admin: &Admin, manifest: &Manifest) {
    for keyspace in manifest.keyspaces.iter().filter(|keyspace| !keyspace.stale) {
        let zones = recording_zones(keyspace);
        let sent = zones.iter().map(|zone| send_to(admin, zone, keyspace));
        let results = join_all(sent).await;

        for (zone, result) in zones.iter().zip(results) {
            if let Err(error) = result {
                app.out.hint(&format!(
                    "note: the backup of keyspace {} is complete, but it could not be recorded in zone {zone}, so the backup age \
                     metric is not updated there: {error}",
                    keyspace.name
                ));
            }
        }
    }
}

/// Returns the zones that must record the backup.
///
/// Each zone of an `async` keyspace has its own groups. All of them record it, so that its age is
/// still known if the zone from which it was read is lost.
fn recording_zones(keyspace: &KeyspaceManifest) -> Vec<String> {
    let mut policy: wire::Policy = keyspace.settings.clone().into();
    if policy.mode != "async" {
        return vec![keyspace.zone.clone()];
    }
    policy
        .zones
        .retain(|zone| !keyspace.zones_not_heard.contains(zone));
    policy.zones
}

async fn send_to(admin: &Admin, zone: &str, keyspace: &KeyspaceManifest) -> Result<(), Error> {
    let positions = keyspace.shards.iter();
    let positions = positions.map(|shard| shard.place.to_wire().unwrap_or_default());
    let request = wire::BackupDoneRequest {
        keyspace: keyspace.name.clone(),
        places: positions.collect(),
        cut_time_ms: keyspace.cut_time_ms,
    };
    let call = |node: NodeAdmin| {
        let request = request.clone();
        async move { node.backup_done(request).await }
    };
    let nodes = ZoneNodes::new(admin, zone);
    nodes.call_any(0, call).await.map(|_done| ())
}
