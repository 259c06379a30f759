//! Status reports for a node whose cluster, or one of whose peers, is too old for this release. The protocol is in the
//! core's `membership::floor`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_core::catalog::feature_level::FeatureLevel;
use parking_lot::Mutex;

/// How an operator continues.
pub(crate) const WAYS_OUT: &str = "Either stop all nodes and start this release on each, or put the old release back, upgrade to 0.1.0 \
    (commit bbe20634) and finish that upgrade first. The old release can read the data until the feature level is raised";

/// The time for which a rejected peer is reported. It tries again sooner.
const REPORT_TIME: Duration = Duration::from_secs(5);

/// Whether this node waits for the floor, and which peers it has rejected.
#[derive(Debug, Default)]
pub struct FloorStatus {
    is_waiting: AtomicBool,
    /// The last attempt to connect of each member that cannot reach the floor.
    old_nodes: Mutex<BTreeMap<String, Instant>>,
}

impl FloorStatus {
    /// Sets whether the cluster's feature level is below the floor.
    pub fn set_waiting(&self, is_waiting: bool) {
        self.is_waiting.store(is_waiting, Ordering::Release);
    }

    pub(crate) fn record_old_node(&self, name: &str) {
        self.old_nodes
            .lock()
            .insert(name.to_owned(), Instant::now());
    }

    /// Returns why this node serves no requests, if it waits for the floor.
    pub fn wait_reason(&self) -> Option<String> {
        self.is_waiting.load(Ordering::Acquire).then(|| {
            format!(
                "this release serves no requests until the cluster is at feature level {}, which it reaches once no old node runs, or with \
                 `by_hand` on `kv upgrade finish`",
                FeatureLevel::FLOOR
            )
        })
    }

    /// Returns the problem and the ways out, if this node waits for the floor or rejects a peer.
    pub fn problem(&self) -> Option<(String, &'static str)> {
        let old_nodes = self.old_nodes.lock();
        let running = old_nodes
            .iter()
            .filter(|(_, at)| at.elapsed() < REPORT_TIME);
        let names: Vec<&str> = running.map(|(name, _)| name.as_str()).collect();
        let rejected = (!names.is_empty()).then(|| {
            format!(
                "the release on {} is too old to run beside this one",
                names.join(", ")
            )
        });

        let parts: Vec<String> = rejected.into_iter().chain(self.wait_reason()).collect();
        (!parts.is_empty()).then(|| (parts.join(", and "), WAYS_OUT))
    }
}
