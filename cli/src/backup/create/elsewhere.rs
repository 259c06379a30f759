//! The first backup of a place, of a cluster that has had others.
//!
//! Where nothing is remembered, as in a container that is new each night, only this tells of a share that is not mounted. It may also be a
//! second place, so nothing is refused.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, NodeAdmin};

use crate::app::App;
use crate::json;

/// Says when the last one was taken, which went elsewhere.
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
