//! Carries the denial of unknown names from a cluster to the one that its backup is restored into. Backups omit
//! users, so without it every restricted, revoked or deleted certificate would get full access there.

use meridian_backup::Manifest;
use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

pub(super) async fn fetch_status(admin: &Admin) -> Result<wire::StatusResponse, Error> {
    let call = |node: NodeAdmin| async move { node.status(wire::StatusRequest::default()).await };
    admin.any_node(call).await
}

/// Returns whether the cluster `target_id`, whose node reports `target`, must start to deny unknown names before it
/// gets the data of `backup`.
pub(super) fn must_deny(
    backup: &Manifest,
    target_id: Option<&str>,
    target: &wire::StatusResponse,
) -> bool {
    let is_same_cluster = target_id.is_some() && backup.cluster_id.as_deref() == target_id;
    // A backup that does not say may have had users wherever certificates are in use.
    let had_users = backup.has_users.unwrap_or_else(|| target.tls != "off");
    had_users && !is_same_cluster && target.grants == "by-certificate"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denies(has_users: Option<bool>, target_id: &str, tls: &str) -> bool {
        let mut backup = Manifest::new(
            "20270108T120000Z".parse().unwrap(),
            "shop".to_owned(),
            true,
            Vec::new(),
        );
        (backup.cluster_id, backup.has_users) = (Some("old".to_owned()), has_users);
        let target = wire::StatusResponse {
            tls: tls.to_owned(),
            grants: "by-certificate".to_owned(),
            ..wire::StatusResponse::default()
        };
        must_deny(&backup, Some(target_id), &target)
    }

    #[test]
    fn new_cluster_denies_unknown_names_if_the_old_one_may_have_had_users() {
        assert!(denies(Some(true), "new", "required"));
        assert!(denies(None, "new", "required"));
    }

    #[test]
    fn restore_locks_nobody_out_of_its_own_cluster_or_one_without_users() {
        assert!(!denies(Some(true), "old", "required"));
        assert!(!denies(Some(false), "new", "required"));
        assert!(!denies(None, "new", "off"));
    }
}
