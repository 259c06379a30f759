//! Describes a cluster's zones and nodes for a node that joins it or is rebuilt.

use std::fmt::Write as _;

use meridian_core::catalog::Catalog;
use meridian_proto::peer::v1::{JoinResponse, Member};

/// Builds the description of the cluster that a joining node needs.
pub(crate) fn join_response(name: &str, catalog: &Catalog) -> JoinResponse {
    let zone = |id| catalog.zones.get(&id).cloned().unwrap_or_default();
    let nodes = catalog.nodes.iter().map(|(id, record)| Member {
        id: id.0,
        name: record.name.clone(),
        zone: zone(record.zone),
        addr: record.addr.clone(),
        peer_addr: record.peer_addr.clone(),
    });
    JoinResponse {
        cluster: name.to_owned(),
        zones: catalog.zones.values().cloned().collect(),
        nodes: nodes.collect(),
        zone_ids: catalog.zones.keys().map(|zone| u32::from(zone.0)).collect(),
    }
}

/// Formats a join response as a cluster file.
pub fn format_cluster_file(cluster: &JoinResponse) -> String {
    let mut text = format!("cluster = {:?}\n", cluster.cluster);
    for (position, zone) in (1..).zip(&cluster.zones) {
        // Writing to a string cannot fail.
        let _written = write!(text, "\n[[zone]]\nname = {zone:?}\n");
        let id = cluster.zone_ids.get(position - 1).copied();
        if let Some(id) = id.filter(|id| usize::try_from(*id) != Ok(position)) {
            let _written = writeln!(text, "id = {id}");
        }
    }
    for node in &cluster.nodes {
        let _written = write!(
            text,
            "\n[[node]]\nname = {:?}\nid = {}\nzone = {:?}\naddr = {:?}\npeer_addr = {:?}\n",
            node.name, node.id, node.zone, node.addr, node.peer_addr
        );
    }
    text
}
