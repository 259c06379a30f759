//! Reports the nodes to which splits, alters, restores and replica moves have stopped copying data
//! for lack of disk space.

use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;

use crate::human_format;

/// The interval between two checks while a command waits for a copy.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The longest wait for a node's status. A node that is down must not slow a waiting command down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether planned operations copy no data to the node.
pub(crate) const fn is_paused(status: &wire::StatusResponse) -> bool {
    status.disk_free_bytes < status.disk_kept_free_bytes
}

/// Explains why copying to the node is paused, if it is.
pub(crate) fn describe(status: &wire::StatusResponse) -> Option<String> {
    is_paused(status).then(|| {
        format!(
            "copying data to node {} is paused, because its disk has only {} free. It resumes at {}: add disk space or delete data",
            status.node,
            human_format::bytes(status.disk_free_bytes),
            human_format::bytes(status.disk_kept_free_bytes)
        )
    })
}

/// Returns the status of each node in `zones` that responds promptly.
pub(crate) async fn fetch_statuses(admin: &Admin, zones: &[String]) -> Vec<wire::StatusResponse> {
    let nodes = admin
        .nodes()
        .into_iter()
        .filter(|node| zones.contains(&node.zone));
    let calls = nodes.map(|node| async move {
        let response = tokio::time::timeout(STATUS_TIMEOUT, node.status(wire::StatusRequest {}));
        response.await.ok()?.ok()
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Follows the pauses of a copy into some zones, for a command that waits for that copy.
pub(crate) struct PauseWatcher {
    zones: Vec<String>,
    due: Instant,
    /// The paused nodes at the last check, each with the explanation.
    paused: Vec<(String, String)>,
}

impl PauseWatcher {
    pub(crate) fn new(zones: Vec<String>) -> Self {
        Self {
            zones,
            due: Instant::now() + CHECK_INTERVAL,
            paused: Vec::new(),
        }
    }

    /// Checks the nodes if that is due. Returns a line for each node that has paused or resumed.
    pub(crate) async fn poll(&mut self, admin: &Admin) -> Vec<String> {
        if Instant::now() < self.due {
            return Vec::new();
        }
        let statuses = fetch_statuses(admin, &self.zones).await;
        self.due = Instant::now() + CHECK_INTERVAL;
        statuses
            .iter()
            .filter_map(|status| self.observe(status))
            .collect()
    }

    /// Appends the explanations of the current pauses to the message of a timeout.
    pub(crate) fn explain(&self, message: String) -> String {
        let pauses = self.paused.iter();
        pauses.fold(message, |message, (_, line)| format!("{message}; {line}"))
    }

    fn observe(&mut self, status: &wire::StatusResponse) -> Option<String> {
        let was_paused = self.paused.iter().any(|(node, _)| *node == status.node);
        self.paused.retain(|(node, _)| *node != status.node);

        let Some(line) = describe(status) else {
            return was_paused.then(|| format!("copying data to node {} has resumed", status.node));
        };
        self.paused.push((status.node.clone(), line.clone()));
        (!was_paused).then_some(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(free_mib: u64, kept_mib: u64) -> wire::StatusResponse {
        wire::StatusResponse {
            node: "n1".to_owned(),
            disk_free_bytes: free_mib << 20,
            disk_kept_free_bytes: kept_mib << 20,
            ..wire::StatusResponse::default()
        }
    }

    #[test]
    fn pause_and_resumption_are_each_reported_once() {
        let mut watcher = PauseWatcher::new(Vec::new());

        let paused = watcher.observe(&status(600, 765)).unwrap();
        assert!(paused.contains("node n1 is paused") && paused.contains("765.0 MiB"));
        assert_eq!(watcher.observe(&status(590, 765)), None);
        assert!(
            watcher
                .explain("timed out".to_owned())
                .contains("590.0 MiB")
        );

        assert!(
            watcher
                .observe(&status(800, 680))
                .unwrap()
                .contains("resumed")
        );
        assert_eq!(watcher.explain("timed out".to_owned()), "timed out");
    }

    #[test]
    fn node_of_an_earlier_release_is_never_paused() {
        assert_eq!(describe(&status(0, 0)), None);
    }
}
