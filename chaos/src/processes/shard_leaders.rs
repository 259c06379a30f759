//! Finds the leader of a shard in a running cluster. The node that serves a request may be a follower, so
//! this asks the nodes for their leader hints.

use meridian_client::Admin;
use meridian_client::proto::admin::v1 as admin;

/// Returns the name of the leader with the highest term that any node knows, or `None` if none knows one.
pub(crate) async fn newest_leader(cluster: &Admin, keyspace: &str, shard: u32) -> Option<String> {
    let responses =
        cluster.each_node(|node| async move { node.topology(admin::TopologyRequest {}).await });
    let topologies = responses.await.into_iter();

    topologies
        .filter_map(|(_, topology)| topology.ok())
        .flat_map(|topology| topology.leaders)
        .filter(|hint| hint.keyspace == keyspace && hint.shard == shard)
        .max_by_key(|hint| hint.term)
        .map(|hint| hint.node)
}
