//! Changes the mode or the shards of an experiment's keyspace, and waits for the result.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as admin;
use meridian_core::catalog::Mode;
use tokio::time::{sleep, timeout};

use super::{POLL_INTERVAL, READY_TIMEOUT, error_text};
use crate::experiments::workloads::stage::KEYSPACE;

/// The interval between the snapshots of a keyspace that has changed to `snapshot` mode. It is short, so that many reads meet a switch.
const MIRROR_INTERVAL_MS: u64 = 100;

/// Requests `mode`. If it needs a home zone, that is `home`.
pub(super) async fn change_mode(admin: &Admin, mode: Mode, home: String) -> Result<(), String> {
    let mut policy = admin::Policy {
        mode: mode.name().to_owned(),
        ..admin::Policy::default()
    };
    if mode == Mode::Snapshot {
        (policy.home, policy.interval_ms) = (home, MIRROR_INTERVAL_MS);
    }
    Box::pin(alter(admin, Some(policy), 0)).await
}

/// Requests a split into `shards` shards.
pub(super) async fn split(admin: &Admin, shards: u32) -> Result<(), String> {
    Box::pin(alter(admin, None, shards)).await
}

async fn alter(admin: &Admin, policy: Option<admin::Policy>, shards: u32) -> Result<(), String> {
    let request = admin::KeyspaceAlterRequest {
        name: KEYSPACE.to_owned(),
        policy,
        shards,
        ..admin::KeyspaceAlterRequest::default()
    };
    let response = admin.any_node(|node| {
        let request = request.clone();
        async move { node.keyspace_alter(request).await }
    });
    Box::pin(response).await.map(drop).map_err(error_text)
}

/// Waits until every node shows a keyspace that has changed, and no change in progress.
pub(super) async fn await_change(
    admin: &Admin,
    has_changed: impl Fn(&admin::Keyspace) -> bool,
) -> Result<(), String> {
    let is_done = |keyspace: admin::Keyspace| keyspace.altering.is_none() && has_changed(&keyspace);
    let finished = async {
        loop {
            let shown = admin.each_node(|node| async move {
                let name = KEYSPACE.to_owned();
                node.keyspace_show(admin::KeyspaceShowRequest { name })
                    .await
            });
            let mut shown = Box::pin(shown).await.into_iter();
            if shown.all(|(_, result)| result.is_ok_and(|one| one.keyspace.is_some_and(is_done))) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };

    let timed_out =
        |_elapsed| "timed out waiting for a change of the keyspace to finish".to_owned();
    timeout(READY_TIMEOUT, finished).await.map_err(timed_out)
}
