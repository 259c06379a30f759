//! Findings about witnesses: the fault tolerance that is lost while one is unreachable, and the log
//! that one keeps for a data zone.

use meridian_proto::admin::v1 as pb;

use crate::cluster_view::ClusterView;
use crate::finding::Finding;
use crate::format::{join_names, keyspaces_with_verb};

/// Describes the unreachable witness `zone`. `since` says when the outage began.
pub(crate) fn unreachable_finding(view: &ClusterView<'_>, zone: &str, since: &str) -> Finding {
    let depends = |keyspace: &&pb::Keyspace| {
        keyspace
            .policy
            .as_ref()
            .is_some_and(|policy| policy.witness == zone)
    };
    let names: Vec<&str> = view
        .topology
        .keyspaces
        .iter()
        .filter(depends)
        .map(|keyspace| &*keyspace.name)
        .collect();
    let data_zones: Vec<&str> = view
        .zones()
        .into_iter()
        .filter(|zone| !view.is_witness(zone))
        .collect();
    let mut risks = Vec::new();
    if !names.is_empty() {
        risks.push(format!(
            "{} the loss of another zone.",
            keyspaces_with_verb(&names, "no longer survives", "no longer survive")
        ));
    }
    if data_zones.len() <= 2 {
        risks.push(format!(
            "The cluster metadata needs all of {}.",
            join_names(&data_zones)
        ));
    }
    risks.push(
        "No data is at risk. Start the witness, with an empty data directory if its disk is lost."
            .to_owned(),
    );
    Finding::bad(
        format!("The witness {zone} has been down or partitioned {since}"),
        &risks.join(" "),
    )
}

/// Reports the keyspaces that commit with their witness, because a data zone lags.
pub(crate) fn log_findings(view: &ClusterView<'_>) -> Vec<Finding> {
    let finding = |keyspace: &pb::Keyspace| {
        let statuses = view.statuses().flat_map(|status| &status.keyspaces);
        let own = statuses.filter(|status| {
            status
                .keyspace
                .as_ref()
                .is_some_and(|reported| reported.id == keyspace.id)
        });
        let percent = own.filter_map(|status| status.witness_log_percent).max()?;
        let policy = keyspace.policy.as_ref()?;
        let consequence = if policy.on_zone_loss == "degrade" {
            "new writes are stored in one zone only"
        } else {
            "writes are rejected"
        };
        Some(Finding::warn(
            format!(
                "Keyspace {} commits with the witness {}, whose log is {percent} % full",
                keyspace.name, policy.witness
            ),
            &format!(
                "One of its zones is unreachable or slow. Once the log is full, {consequence} until that zone has caught up."
            ),
        ))
    };
    view.topology.keyspaces.iter().filter_map(finding).collect()
}
