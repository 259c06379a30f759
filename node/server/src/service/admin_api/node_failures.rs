//! Maintenance holds, the timeout for dead nodes, and their part of the topology response.

use std::time::Duration;

use meridian_core::api::node_requests::NodeRequest;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::node_failures::MaintenanceHold;
use meridian_core::ids::NodeId;
use meridian_core::limits::{HOLD_MS_MAX, RESTART_HOLD_MS};
use meridian_proto::admin::v1 as pb;

use super::{AdminCtx, saturating_u32};
use crate::api_error::ApiError;
use crate::service::AdminService;

/// Maximum time that the preparation of a restart waits for its hold. A node must be able to restart
/// while the control group has no quorum.
const RESTART_HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the progress of replacing `node`, if it is marked as dead.
pub(super) fn replacement_to_wire(catalog: &Catalog, node: NodeId) -> Option<pb::NodeReplacement> {
    catalog.is_dead(node).then(|| {
        let progress = catalog.replacement_progress(node);
        pb::NodeReplacement {
            pending: saturating_u32(progress.pending),
            without_spare: saturating_u32(progress.without_spare),
            without_quorum: saturating_u32(progress.without_quorum),
        }
    })
}

/// Returns the end of the maintenance hold of `node`, or 0 if it has none.
pub(super) fn held_until_ms(catalog: &Catalog, node: NodeId) -> u64 {
    let hold = catalog.failures.holds.get(&node);
    hold.map_or(0, |hold| hold.until_ms)
}

impl AdminService {
    fn hold_for(&self, ms: u64, ends_after_restart: bool) -> MaintenanceHold {
        MaintenanceHold {
            until_ms: self.calls.cluster.clock.now().wall_ms.saturating_add(ms),
            ends_after_restart,
        }
    }

    pub(super) fn hold_request(
        &self,
        request: pb::NodeHoldRequest,
    ) -> Result<NodeRequest, ApiError> {
        let pb::NodeHoldRequest { name, duration_ms } = request;
        if duration_ms > HOLD_MS_MAX {
            let message = format!(
                "a hold can last at most {} days; renew it before it ends, or stop replacing nodes: kv node dead-after never",
                HOLD_MS_MAX / 86_400_000
            );
            return Err(ApiError::invalid("INVALID_ARGUMENT", message));
        }
        let hold = (duration_ms > 0).then(|| self.hold_for(duration_ms, false));
        Ok(NodeRequest::Hold { name, hold })
    }

    /// Gives this node a maintenance hold for its restart, unless it has a hold or needs none.
    pub(super) async fn hold_for_restart(
        &self,
        (authorized, timeout): AdminCtx,
    ) -> Result<(), ApiError> {
        let cluster = &self.calls.cluster;
        let catalog = cluster.catalog();
        let is_alone = catalog
            .live_nodes(cluster.local.zone)
            .all(|node| node == cluster.local.id);
        if is_alone
            || catalog.failures.dead_after_ms == 0
            || held_until_ms(&catalog, cluster.local.id) > 0
        {
            return Ok(());
        }
        let change = NodeRequest::Hold {
            name: cluster.local.name.clone(),
            hold: Some(self.hold_for(RESTART_HOLD_MS, true)),
        };
        let timeout = (timeout / 2).min(RESTART_HOLD_TIMEOUT);
        self.change_nodes(change, (authorized, timeout)).await?;
        Ok(())
    }
}
