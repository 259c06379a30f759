//! Parses the nodes and the links that a fault affects.

use serde::Deserialize;
use toml::Spanned;

use super::error::ParseError;
use super::value_parsers::zone_indexes;
use crate::experiments::fault::FaultTarget;
use crate::experiments::topology::ClusterTopology;

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum RawTargetNames {
    One(String),
    Several(Vec<String>),
}

/// Returns the target that is chosen during the run, if `name` denotes one.
pub(super) fn chosen_target(name: &str) -> Option<FaultTarget> {
    match name {
        "leader" => Some(FaultTarget::Leader),
        "any-leader" => Some(FaultTarget::AnyLeader),
        "any-node" => Some(FaultTarget::AnyNode),
        _ => None,
    }
}

/// Returns the links between the listed zones. If only one zone is listed, returns its links to all
/// other zones.
pub(super) fn parse_links(
    field: &str,
    zones: &Spanned<Vec<String>>,
    one_way: bool,
    topology: &ClusterTopology,
) -> Result<Vec<(usize, usize)>, ParseError> {
    let indexes = zone_indexes(field, zones, &topology.zones)?;
    let mut links = Vec::new();
    match *indexes.as_slice() {
        [] => {
            return Err(ParseError::at(
                zones,
                format!("{field}: list at least one zone"),
            ));
        }
        [zone] => {
            let others = (0..topology.zones.len()).filter(|other| *other != zone);
            links.extend(others.map(|other| (zone, other)));
        }
        [_, _, _, ..] if one_way => {
            let message = format!(
                "{field}: with one-way = true, list one zone (the sender) or two (the sender and the receiver)"
            );
            return Err(ParseError::at(zones, message));
        }
        [..] => {
            for (nth, from) in indexes.iter().enumerate() {
                links.extend(indexes.iter().skip(nth + 1).map(|to| (*from, *to)));
            }
        }
    }
    if links.is_empty() || links.iter().any(|(from, to)| from == to) {
        let message = format!("{field}: this fault needs two different zones");
        return Err(ParseError::at(zones, message));
    }
    if !one_way {
        let reversed: Vec<(usize, usize)> = links.iter().map(|(from, to)| (*to, *from)).collect();
        links.extend(reversed);
    }
    Ok(links)
}

/// Parses a list of target nodes like `parse_target`, but rejects those that are chosen during the run.
pub(super) fn parse_nodes(
    field: &str,
    names: &Spanned<RawTargetNames>,
    topology: &ClusterTopology,
) -> Result<Vec<usize>, ParseError> {
    match parse_target(field, names, topology)? {
        FaultTarget::Nodes(nodes) => Ok(nodes),
        FaultTarget::Leader | FaultTarget::AnyLeader | FaultTarget::AnyNode => {
            let message = format!(
                "{field}: a leader or a random node is not supported here; specify nodes, zones or \"all\""
            );
            Err(ParseError::at(names, message))
        }
    }
}

/// Parses the target of a fault: node names, zone names (which select all nodes of the zone),
/// `all`, or a `chosen_target`.
pub(super) fn parse_target(
    field: &str,
    names: &Spanned<RawTargetNames>,
    topology: &ClusterTopology,
) -> Result<FaultTarget, ParseError> {
    let given = match names.get_ref() {
        RawTargetNames::One(name) => std::slice::from_ref(name),
        RawTargetNames::Several(names) => names.as_slice(),
    };
    if let Some(target) = given.iter().find_map(|name| chosen_target(name)) {
        let problem = "a leader or a random node cannot be combined with other targets";
        return match given {
            [_] => Ok(target),
            [..] => Err(ParseError::at(names, format!("{field}: {problem}"))),
        };
    }
    let mut nodes = Vec::new();
    for name in given {
        let all = 0..topology.node_count();
        let matching: Vec<usize> = match topology.zones.iter().position(|zone| zone == name) {
            Some(zone) => topology.zone_nodes(zone).collect(),
            None if name == "all" => all.collect(),
            None => all
                .filter(|node| topology.node_name(*node) == *name)
                .collect(),
        };
        if matching.is_empty() {
            let zone = topology.zones.first().map_or("", String::as_str);
            let message = format!(
                "{field}: unknown target {name:?}, expected a node such as {zone}1, a zone ({}), \"all\", \"leader\", \
                 \"any-leader\" or \"any-node\"",
                topology.zones.join(", ")
            );
            return Err(ParseError::at(names, message));
        }
        nodes.extend(matching);
    }
    nodes.sort_unstable();
    nodes.dedup();
    if nodes.is_empty() {
        return Err(ParseError::at(
            names,
            format!("{field}: list at least one node"),
        ));
    }
    Ok(FaultTarget::Nodes(nodes))
}
