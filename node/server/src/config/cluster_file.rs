//! Parses the cluster file, which lists the zones, the nodes and their addresses.
//!
//! The file provides the initial metadata when a cluster first starts. After that, the cluster's
//! replicated metadata (the catalog) is authoritative, and the node reports any differences from
//! the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use meridian_causal::ZoneId;
use meridian_core::config::{ClusterSeed, NodeSeed, ZoneSeed};
use meridian_core::ids::NodeId;
use serde::Deserialize;

use super::error::ConfigError;

/// Maximum length of a cluster, zone or node name.
const NAME_BYTES_MAX: usize = 63;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    cluster: String,
    #[serde(default)]
    zone: Vec<ZoneEntry>,
    #[serde(default)]
    node: Vec<NodeEntry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ZoneEntry {
    name: String,
    /// The zone's id, if it differs from the zone's position in the file because earlier zones were
    /// removed.
    id: Option<u16>,
    /// Whether the zone is a witness, whose nodes vote but serve no keys.
    #[serde(default)]
    witness: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeEntry {
    name: String,
    id: u64,
    zone: String,
    addr: String,
    peer_addr: String,
    metrics_addr: Option<String>,
}

/// A validated cluster file.
///
/// Invariants: names and ids are unique; every node belongs to a listed zone; a zone's id is its
/// 1-based position unless the file sets it explicitly.
#[derive(Clone, Debug)]
pub struct ValidatedClusterFile {
    /// The cluster's name, zones and nodes, from which a new cluster's metadata is initialized.
    pub seed: ClusterSeed,
    /// Metrics addresses by node id. They are kept apart from `seed` because they are not part of
    /// the cluster's replicated metadata.
    pub metrics_addrs: BTreeMap<u64, String>,
}

impl ValidatedClusterFile {
    /// Reads and validates the cluster file at `path`.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        Self::parse(&text, path)
    }

    /// Parses and validates `text`. `path` is used only in error messages.
    pub fn parse(text: &str, path: &Path) -> Result<Self, ConfigError> {
        let file: ClusterFile =
            toml::from_str(text).map_err(|error| ConfigError::parse(path, text, &error))?;
        check_name("cluster", &file.cluster)?;
        let zones = parse_zones(&file)?;
        let nodes = file
            .node
            .iter()
            .map(|node| parse_node(node, &zones))
            .collect::<Result<Vec<_>, _>>()?;
        check_nodes(&nodes)?;
        let metrics_addrs = file
            .node
            .iter()
            .filter_map(|node| node.metrics_addr.clone().map(|addr| (node.id, addr)))
            .collect();
        Ok(Self {
            seed: ClusterSeed {
                cluster: file.cluster,
                zones,
                nodes,
            },
            metrics_addrs,
        })
    }

    /// Returns the node called `name`, or an error that lists the known nodes.
    pub fn node_named(&self, name: &str) -> Result<&NodeSeed, ConfigError> {
        self.seed
            .nodes
            .iter()
            .find(|node| node.name == name)
            .ok_or_else(|| ConfigError::UnknownNode {
                name: name.to_owned(),
                known: self
                    .seed
                    .nodes
                    .iter()
                    .map(|node| node.name.as_str())
                    .collect::<Vec<_>>()
                    .join(", "),
            })
    }

    /// Returns the name of `zone`, or an empty string if the zone is not listed.
    pub fn zone_name(&self, zone: ZoneId) -> &str {
        self.seed
            .zones
            .iter()
            .find(|seed| seed.id == zone)
            .map_or("", |seed| seed.name.as_str())
    }
}

fn parse_zones(file: &ClusterFile) -> Result<Vec<ZoneSeed>, ConfigError> {
    if file.zone.is_empty() {
        return Err(ConfigError::Empty { what: "zone" });
    }
    if file.zone.iter().all(|zone| zone.witness) {
        return Err(ConfigError::Empty {
            what: "zone that is not a witness",
        });
    }
    check_unique("zone", file.zone.iter().map(|zone| zone.name.clone()))?;
    let ids = (1..).zip(&file.zone);
    let ids = ids.map(|(position, zone)| zone.id.unwrap_or(position).to_string());
    check_unique("zone id", ids)?;
    let mut zones = Vec::new();
    for (position, zone) in (1..).zip(&file.zone) {
        check_name("zone", &zone.name)?;
        zones.push(ZoneSeed {
            id: ZoneId(zone.id.unwrap_or(position)),
            name: zone.name.clone(),
            is_witness: zone.witness,
        });
    }
    Ok(zones)
}

fn parse_node(node: &NodeEntry, zones: &[ZoneSeed]) -> Result<NodeSeed, ConfigError> {
    check_name("node", &node.name)?;
    if node.id == 0 || node.id > u64::from(u32::MAX) {
        return Err(ConfigError::OutOfRange {
            field: "node.id",
            found: node.id,
            min: 1,
            max: u64::from(u32::MAX),
        });
    }
    check_address("addr", &node.addr)?;
    check_address("peer_addr", &node.peer_addr)?;
    if let Some(addr) = &node.metrics_addr {
        check_address("metrics_addr", addr)?;
    }
    let zone = zones
        .iter()
        .find(|zone| zone.name == node.zone)
        .ok_or_else(|| ConfigError::UnknownZone {
            node: node.name.clone(),
            zone: node.zone.clone(),
        })?;
    Ok(NodeSeed {
        id: NodeId(node.id),
        name: node.name.clone(),
        zone: zone.id,
        addr: node.addr.clone(),
        peer_addr: node.peer_addr.clone(),
    })
}

fn check_nodes(nodes: &[NodeSeed]) -> Result<(), ConfigError> {
    if nodes.is_empty() {
        return Err(ConfigError::Empty { what: "node" });
    }
    check_unique("node", nodes.iter().map(|node| node.name.clone()))?;
    check_unique("node id", nodes.iter().map(|node| node.id.to_string()))?;
    check_unique(
        "address",
        nodes
            .iter()
            .flat_map(|node| [node.addr.clone(), node.peer_addr.clone()]),
    )
}

/// Checks the length and characters of a cluster, zone or node name. Names appear in write ids
/// (`zone.3:42`), lists and log lines, where other characters would be ambiguous.
fn check_name(what: &'static str, name: &str) -> Result<(), ConfigError> {
    let has_valid_length = (1..=NAME_BYTES_MAX).contains(&name.len());
    let has_valid_chars = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_');
    if has_valid_length && has_valid_chars {
        Ok(())
    } else {
        Err(ConfigError::BadName {
            what,
            value: name.to_owned(),
        })
    }
}

/// Checks that `address` has the form `host:port`. The host is not resolved until the address is
/// used.
pub(crate) fn check_address(field: &'static str, address: &str) -> Result<(), ConfigError> {
    let bad = |reason: &str| ConfigError::BadAddress {
        field,
        address: address.to_owned(),
        reason: reason.to_owned(),
    };
    let (host, port) = address
        .rsplit_once(':')
        .ok_or_else(|| bad("the address has no port (expected HOST:PORT)"))?;
    let lacks_brackets = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
    if lacks_brackets {
        return Err(bad(
            "an IPv6 address must be enclosed in brackets, as in [::1]:7400",
        ));
    }
    if host.is_empty() || host.contains(char::is_whitespace) || host.contains('/') {
        return Err(bad("the host is not a valid host name or IP address"));
    }
    match port.parse::<u16>() {
        Ok(port) if port > 0 => Ok(()),
        Ok(_) | Err(_) => Err(bad("the port is not a number from 1 to 65535")),
    }
}

fn check_unique(
    what: &'static str,
    values: impl Iterator<Item = String>,
) -> Result<(), ConfigError> {
    let mut seen = BTreeSet::new();
    for value in values {
        if seen.contains(&value) {
            return Err(ConfigError::Duplicate { what, value });
        }
        seen.insert(value);
    }
    Ok(())
}
