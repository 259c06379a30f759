//! Drives a quorum recovery on a scripted cluster.

use std::collections::BTreeSet;

use meridian_core::api::request::{LocalRequest, Request};
use meridian_core::quorum_recovery::{
    LostMembers, RecoveryAction, RecoveryCoordinator, RecoveryPlan,
};
use meridian_sim::node::node_id;
use meridian_sim::wan_cluster::WanCluster;

/// Runs `kv cluster recover` at `node`. Without an accepted plan, it only makes one.
pub(crate) fn recover_without_first_two_zones(
    cluster: &mut WanCluster,
    node: usize,
    accepted_plan: Option<String>,
) -> RecoveryPlan {
    let lost = LostMembers {
        zones: ["zone-1".to_owned(), "zone-2".to_owned()].into(),
        nodes: BTreeSet::new(),
    };
    let mut coordinator =
        RecoveryCoordinator::new(node_id(node), cluster.catalog(), lost, accepted_plan);

    let deadline_ms = cluster.now_ms + 60_000;
    loop {
        assert!(cluster.now_ms < deadline_ms, "the recovery does not finish");
        match coordinator.advance().unwrap() {
            RecoveryAction::Report(plan) => return plan,
            RecoveryAction::Wait => cluster.run(200),
            RecoveryAction::Send(requests) => {
                for request in requests {
                    let result = cluster.call(
                        node,
                        Request::Local(LocalRequest::Recovery(Box::new(request.clone()))),
                    );
                    coordinator.record(&request, result).unwrap();
                }
            }
        }
    }
}
