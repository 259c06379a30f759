//! Advises a split for the keyspaces that the cluster has outgrown.

use meridian_client::proto::admin::v1 as wire;
use serde::Serialize;

/// The shard size above which a split is advised, because a replica then takes long to move or rebuild.
const SHARD_BYTES_ADVISED_MAX: u64 = 32 << 30;

/// The maximum shard count of a keyspace.
const SHARDS_MAX: u32 = 256;

/// The advice to split one keyspace.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct SplitAdvice {
    keyspace: String,
    /// The advised shard count.
    shards: u32,
    reason: String,
}

impl SplitAdvice {
    /// Advises to triple the shard count, repeatedly until it is at least `minimum`, as far as the limit allows.
    fn new(keyspace: &wire::Keyspace, minimum: usize, reason: String) -> Option<Self> {
        let tripled =
            std::iter::successors(Some(keyspace.shards.max(1)), |count| count.checked_mul(3));
        let mut allowed = tripled.skip(1).take_while(|count| *count <= SHARDS_MAX);
        let largest = allowed.clone().last();
        let enough =
            allowed.find(|count| usize::try_from(*count).is_ok_and(|count| count >= minimum));
        let doubled = Some(keyspace.shards.saturating_mul(2)).filter(|count| *count <= SHARDS_MAX);
        let shards = enough
            .or(largest)
            .or(doubled)
            .filter(|_| keyspace.altering.is_none())?;
        Some(Self {
            keyspace: keyspace.name.clone(),
            shards,
            reason,
        })
    }

    pub(super) fn line(&self) -> String {
        let Self {
            keyspace,
            shards,
            reason,
        } = self;
        format!("advice: {reason}; to split it: kv keyspace alter {keyspace} --shards {shards}")
    }
}

/// Returns at most one advice for each keyspace.
pub(super) fn advise(
    topology: &wire::TopologyResponse,
    statuses: &[&wire::StatusResponse],
) -> Vec<SplitAdvice> {
    let for_zones = topology
        .zones
        .iter()
        .filter_map(|zone| for_zone(topology, &zone.name));
    let for_sizes = topology
        .keyspaces
        .iter()
        .filter_map(|keyspace| for_size(keyspace, statuses));
    let mut advice: Vec<SplitAdvice> = for_zones.chain(for_sizes).collect();
    advice.sort_by(|a, b| a.keyspace.cmp(&b.keyspace).then(b.shards.cmp(&a.shards)));
    advice.dedup_by(|a, b| a.keyspace == b.keyspace);
    advice
}

/// Advises a split if `zone` has more nodes than any of its keyspaces has shards. Smaller keyspaces are
/// not mentioned, because their shard count may be deliberate.
fn for_zone(topology: &wire::TopologyResponse, zone: &str) -> Option<SplitAdvice> {
    let nodes = topology
        .nodes
        .iter()
        .filter(|node| node.zone == zone)
        .count();
    let is_stored = |keyspace: &&wire::Keyspace| {
        keyspace
            .policy
            .as_ref()
            .is_some_and(|policy| policy.zones.iter().any(|name| name == zone))
    };
    let largest = topology
        .keyspaces
        .iter()
        .filter(is_stored)
        .max_by_key(|keyspace| keyspace.shards)?;
    let (name, shards) = (&largest.name, largest.shards);
    let reason = format!(
        "zone {zone} has {nodes} nodes, but only {shards} of them can lead a shard of keyspace {name}"
    );
    SplitAdvice::new(largest, nodes, reason)
        .filter(|_| usize::try_from(shards).is_ok_and(|shards| shards < nodes))
}

fn for_size(keyspace: &wire::Keyspace, statuses: &[&wire::StatusResponse]) -> Option<SplitAdvice> {
    let reports = statuses.iter().flat_map(|status| &status.keyspaces);
    let own = reports.filter(|report| {
        report
            .keyspace
            .as_ref()
            .is_some_and(|reported| reported.name == keyspace.name)
    });
    let bytes = own.map(|report| report.largest_shard_bytes).max()?;
    let reason = format!(
        "keyspace {} has a shard of {} GiB",
        keyspace.name,
        bytes >> 30
    );
    SplitAdvice::new(keyspace, 0, reason).filter(|_| bytes > SHARD_BYTES_ADVISED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(nodes: usize, shards: &[u32]) -> wire::TopologyResponse {
        let keyspace = |shards: &u32| wire::Keyspace {
            name: format!("k{shards}"),
            shards: *shards,
            policy: Some(wire::Policy {
                zones: vec!["a".to_owned()],
                ..wire::Policy::default()
            }),
            ..wire::Keyspace::default()
        };
        wire::TopologyResponse {
            zones: vec![wire::Zone {
                name: "a".to_owned(),
                ..wire::Zone::default()
            }],
            nodes: vec![
                wire::Node {
                    zone: "a".to_owned(),
                    ..wire::Node::default()
                };
                nodes
            ],
            keyspaces: shards.iter().map(keyspace).collect(),
            ..wire::TopologyResponse::default()
        }
    }

    fn advised(topology: &wire::TopologyResponse, shard_bytes: u64) -> Vec<(String, u32)> {
        let report = wire::KeyspaceStatus {
            keyspace: topology.keyspaces.first().cloned(),
            largest_shard_bytes: shard_bytes,
            ..wire::KeyspaceStatus::default()
        };
        let status = wire::StatusResponse {
            keyspaces: vec![report],
            ..wire::StatusResponse::default()
        };
        let advice = advise(topology, &[&status]).into_iter();
        advice
            .map(|advice| (advice.keyspace, advice.shards))
            .collect()
    }

    #[test]
    fn zone_with_more_nodes_than_shards_gets_advice_for_its_largest_keyspace() {
        assert_eq!(advised(&topology(9, &[1, 3]), 0), [("k3".to_owned(), 9)]);
        assert_eq!(
            advised(&topology(10, &[3]), u64::MAX),
            [("k3".to_owned(), 27)]
        );
        assert_eq!(advised(&topology(9, &[1, 9]), 0), []);
    }

    #[test]
    fn large_shard_gets_advice_within_the_shard_limit() {
        let large = SHARD_BYTES_ADVISED_MAX + 1;
        assert_eq!(advised(&topology(3, &[9]), large), [("k9".to_owned(), 27)]);
        assert_eq!(
            advised(&topology(3, &[100]), large),
            [("k100".to_owned(), 200)]
        );
        assert_eq!(advised(&topology(3, &[243]), large), []);
        assert_eq!(advised(&topology(3, &[9]), large - 1), []);
    }
}
