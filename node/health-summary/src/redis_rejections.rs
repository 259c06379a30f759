//! Reports the commands that nodes have rejected although Redis would run them.

use std::collections::BTreeMap;

use meridian_proto::admin::v1 as pb;

use crate::cluster_view::ClusterView;
use crate::finding::Finding;
use crate::format::pluralize;

/// Returns one finding for each keyspace and reason, with the total of all nodes.
pub(crate) fn findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let mut totals: BTreeMap<(&str, &str), (u64, &pb::RedisRejection)> = BTreeMap::new();
    for rejection in view.statuses().flat_map(|status| &status.redis_rejections) {
        let id = (&*rejection.keyspace, &*rejection.reason);
        let (count, latest) = totals.entry(id).or_insert((0, rejection));
        *count += rejection.count;
        if rejection.age_ms < latest.age_ms {
            *latest = rejection;
        }
    }

    let finding = |((keyspace, reason), (count, latest)): (_, (u64, &pb::RedisRejection))| {
        let problem = format!(
            "Keyspace {keyspace} could not serve {} ({reason}), most recently {}",
            pluralize(count, "Redis command", "Redis commands"),
            latest.command
        );
        Finding::warn(problem, &latest.remedy)
    };
    totals.into_iter().map(finding).collect()
}
