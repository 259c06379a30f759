//! Warns when a destination has no backups although the cluster has been backed up before.
//!
//! Without a local record of destinations, for example in a container that is recreated every
//! night, this is the only sign of an unmounted network share. The user may also be adding a second
//! destination, so the backup is not rejected.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, NodeAdmin};

use crate::app::App;
use crate::json;

/// Prints a warning with the time of the cluster's latest backup, if it has had one.
pub(super) async fn warn_if_backed_up(app: &mut App<'_>, admin: &Admin, location: &str) {
    let call = |node: NodeAdmin| async move { node.status(wire::StatusRequest {}).await };
    let responses = admin.each_node(call).await.into_iter();
    let statuses = responses.filter_map(|(_, response)| response.ok());
    let keyspaces = statuses.flat_map(|status| status.keyspaces);
    let last_ms = keyspaces
        .map(|keyspace| keyspace.backup_ms)
        .max()
        .unwrap_or(0);
    if last_ms > 0 {
        let last = json::time(last_ms);
        app.out.hint(&format!(
            "note: {location} contains no earlier backups, but this cluster has been backed up before (most recently at {last}); if you \
             expected earlier backups here, check that the disk or network share is mounted"
        ));
    }
}
