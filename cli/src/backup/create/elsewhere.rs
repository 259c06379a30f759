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
pub(super) async fn tell(app: &mut App<'_>, admin: &Admin, place: &str) {
    let ask = |node: NodeAdmin| async move { node.status(wire::StatusRequest {}).await };
    let answers = admin.each_node(ask).await.into_iter();
    let known = answers.filter_map(|(_, answer)| answer.ok());
    let keyspaces = known.flat_map(|status| status.keyspaces);
    let last_ms = keyspaces.map(|one| one.backup_ms).max().unwrap_or(0);
    if last_ms > 0 {
        let last = json::time(last_ms);
        app.out.note(&format!(
            "note: {place} contains no earlier backups, but this cluster has been backed up before (most recently at {last}); if you \
             expected earlier backups here, check that the disk or network share is mounted"
        ));
    }
}
