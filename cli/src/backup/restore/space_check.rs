//! Checks that the cluster has disk space for a restore before any keyspace is created, and reports
//! when the restore pauses for lack of space.
//!
//! A backup records only its compressed size, so the check is a lower bound. A restore that runs out
//! of space after all pauses (`load_target`).

use std::convert::Infallible;

use indicatif::ProgressBar;
use meridian_client::Admin;
use meridian_client::proto::admin::v1 as wire;

use super::plans::RestorePlan;
use crate::backup::zone_nodes::disk_full_error;
use crate::commands::copy_pauses::{self, PauseWatcher};
use crate::exit::Failure;
use crate::human_format;
use crate::output_streams::OutputStreams;

/// The number of replicas of a zone-local shard, in a zone that has enough nodes for them.
const REPLICAS_PER_ZONE: u64 = 3;

/// The number of replicas of a mirrored shard, in a zone that has enough nodes for them.
const MIRROR_REPLICAS: u64 = 2;

/// Fails with `DISK_FULL` if a responsive node has no space for its share of `plans`.
pub(super) async fn check(admin: &Admin, plans: &[RestorePlan<'_>]) -> Result<(), Failure> {
    let statuses = copy_pauses::fetch_statuses(admin, &zones(plans)).await;
    let nodes = admin.nodes();

    let shortages = statuses.iter().filter_map(|status| {
        let in_zone = nodes.iter().filter(|node| node.zone == status.zone).count();
        let shares = plans
            .iter()
            .map(|plan| node_share(&plan.policy, &status.zone, in_zone as u64, full_bytes(plan)));
        describe_shortage(status, shares.sum())
    });
    let shortages: Vec<String> = shortages.collect();
    if shortages.is_empty() {
        return Ok(());
    }

    Err(Failure::Client(disk_full_error(format!(
        "not enough disk space to restore the backup: {}. Nothing was changed. Enlarge the disks, delete data or add nodes, or \
         restore to other zones with --zones. If much of the backup has been deleted or has expired, use --skip-space-check",
        shortages.join("; ")
    ))))
}

/// Prints a note whenever copying to a node in `zones` pauses or resumes. Never returns.
pub(crate) async fn report_pauses(
    out: &mut OutputStreams,
    bar: &ProgressBar,
    admin: &Admin,
    zones: Vec<String>,
) -> Infallible {
    let mut pauses = PauseWatcher::new(zones);
    loop {
        tokio::time::sleep(copy_pauses::CHECK_INTERVAL).await;
        for line in pauses.poll(admin).await {
            bar.suspend(|| out.hint(&line));
        }
    }
}

pub(super) fn zones(plans: &[RestorePlan<'_>]) -> Vec<String> {
    plans
        .iter()
        .flat_map(|plan| plan.policy.zones.clone())
        .collect()
}

/// Returns the size of the largest layer of each shard. The layers' sum would count overwritten keys
/// several times.
fn full_bytes(plan: &RestorePlan<'_>) -> u64 {
    let shards = plan.from.shards.iter().filter_map(|shard| {
        let layers = shard.layers.iter();
        layers
            .map(|layer| layer.objects.iter().map(|object| object.bytes).sum::<u64>())
            .max()
    });
    shards.sum()
}

/// Returns how much of a keyspace of `bytes` each of the `nodes` in `zone` stores on average.
fn node_share(policy: &wire::Policy, zone: &str, nodes: u64, bytes: u64) -> u64 {
    let replicas = if !policy.zones.iter().any(|name| name == zone) {
        0
    } else if policy.mode == "snapshot" && policy.home != zone {
        nodes.min(MIRROR_REPLICAS)
    } else if policy.mode == "sync" || nodes < REPLICAS_PER_ZONE {
        1
    } else {
        REPLICAS_PER_ZONE
    };
    bytes.saturating_mul(replicas) / nodes.max(1)
}

fn describe_shortage(status: &wire::StatusResponse, bytes: u64) -> Option<String> {
    let (free, kept) = (status.disk_free_bytes, status.disk_kept_free_bytes);
    let needed = bytes.saturating_add(kept);
    (status.disk_total_bytes > 0 && needed > free).then(|| {
        let [free, needed, bytes, kept] = [free, needed, bytes, kept].map(human_format::bytes);
        format!(
            "node {} has {free} free and needs at least {needed} ({bytes} for the data, and {kept} that stay free for client writes)",
            status.node
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_of_a_node_follows_the_mode_and_the_size_of_its_zone() {
        let share = |mode: &str, zone, nodes| {
            let policy = wire::Policy {
                mode: mode.to_owned(),
                zones: vec!["a".to_owned(), "b".to_owned()],
                home: "a".to_owned(),
                ..wire::Policy::default()
            };
            node_share(&policy, zone, nodes, 600)
        };

        assert_eq!(
            [1, 2, 3, 6].map(|nodes| share("async", "a", nodes)),
            [600, 300, 600, 300]
        );
        assert_eq!(share("sync", "a", 3), 200);
        assert_eq!(
            ["a", "b", "c"].map(|zone| share("snapshot", zone, 3)),
            [600, 400, 0]
        );
    }

    #[test]
    fn only_a_node_that_reports_too_little_space_is_short() {
        let shortage = |disk_free_bytes, disk_total_bytes| {
            let status = wire::StatusResponse {
                disk_free_bytes,
                disk_total_bytes,
                disk_kept_free_bytes: 100,
                ..wire::StatusResponse::default()
            };
            describe_shortage(&status, 50)
        };

        assert!(shortage(149, 1_000).is_some_and(|line| line.contains("150 bytes")));
        assert_eq!([shortage(150, 1_000), shortage(0, 0)], [None, None]);
    }
}
