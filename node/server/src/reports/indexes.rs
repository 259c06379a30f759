//! Combines the reports of the replicas into the size of each secondary index, and the progress of its build.

use std::collections::{BTreeMap, BTreeSet};

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::api::index_query::IndexStatus;
use meridian_core::catalog::indexes::IndexId;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_proto::admin::v1 as pb;
use meridian_proto::peer::v1::{ReplicaIndex, ReplicaSize};

use super::sizes::best_replicas;
use crate::convert::indexes::field_texts;

pub(super) fn replica_to_wire(status: &IndexStatus) -> ReplicaIndex {
    ReplicaIndex {
        id: status.id.0,
        entries: status.size.entries,
        bytes: status.size.bytes,
        is_built: status.is_built,
        pause_reason: status.pause.unwrap_or_default().to_owned(),
    }
}

/// The zones that a group serves, and its most advanced replica that has reported.
type GroupReport<'r> = (BTreeSet<ZoneId>, Option<&'r ReplicaSize>);

/// Returns the indexes of `keyspace`, with their sizes in the copy that serves `zone`.
pub(crate) fn describe(
    catalog: &Catalog,
    keyspace: &Keyspace,
    zone: ZoneId,
    replicas: &[ReplicaSize],
) -> Vec<pb::Index> {
    let indexes = catalog.indexes_of(keyspace);
    if indexes.is_empty() {
        return Vec::new();
    }
    let (copy, groups) = (
        best_replicas(keyspace, zone, replicas),
        group_reports(catalog, keyspace, replicas),
    );
    let zone_names = |is_selected: &dyn Fn(Option<&ReplicaSize>) -> bool| -> Vec<String> {
        let selected = groups.iter().filter(|(_, replica)| is_selected(*replica));
        let zones: BTreeSet<_> = selected.flat_map(|(zones, _)| zones).collect();
        zones
            .into_iter()
            .filter_map(|zone| catalog.zones.get(zone).cloned())
            .collect()
    };

    let described = indexes.iter().map(|(name, index)| {
        let is_built =
            |replica: &ReplicaSize| find(replica, index.id).is_some_and(|found| found.is_built);
        let building_zones =
            zone_names(&|replica| replica.is_some_and(|replica| !is_built(replica)));
        let built = groups
            .iter()
            .filter(|(_, replica)| replica.is_some_and(is_built));
        let parts = copy.values().filter_map(|replica| find(replica, index.id));
        let pauses = replicas
            .iter()
            .filter_map(|replica| find(replica, index.id));

        pb::Index {
            name: name.clone(),
            prefix: index.definition.prefix(),
            fields: field_texts(&index.definition),
            entries: parts.clone().map(|part| part.entries).sum(),
            bytes: parts.map(|part| part.bytes).sum(),
            ready: building_zones.is_empty() && copy.len() == usize::from(keyspace.shards),
            groups: groups.len().saturating_as(),
            groups_built: built.count().saturating_as(),
            building_zones,
            unreported_zones: zone_names(&|replica| replica.is_none()),
            pause_reason: pauses
                .map(|part| part.pause_reason.clone())
                .max()
                .unwrap_or_default(),
        }
    });
    described.collect()
}

fn find(replica: &ReplicaSize, id: IndexId) -> Option<&ReplicaIndex> {
    replica.indexes.iter().find(|index| index.id == id.0)
}

/// Returns a report for each group of `keyspace`, and of the keyspace that is about to replace it.
fn group_reports<'r>(
    catalog: &Catalog,
    keyspace: &Keyspace,
    replicas: &'r [ReplicaSize],
) -> Vec<GroupReport<'r>> {
    let mut sorted: Vec<_> = replicas.iter().collect();
    sorted.sort_by_key(|replica| replica.applied);
    let by_group = sorted
        .into_iter()
        .map(|replica| ((replica.keyspace, replica.shard, replica.zone), replica));
    let newest: BTreeMap<_, _> = by_group.collect();

    let successor = keyspace
        .alter
        .as_ref()
        .and_then(|alter| catalog.keyspaces.get(&alter.successor));
    let mut reports = Vec::new();
    for keyspace in [keyspace].into_iter().chain(successor) {
        for id in keyspace.groups.iter().map(|group| group.id) {
            let zones = keyspace.policy.zones.iter().copied();
            let zones = zones.filter(|zone| id.spans_zones() || *zone == id.zone);
            let replica = newest.get(&(id.keyspace.0, id.shard.0.into(), id.zone.0.into()));
            reports.push((zones.collect(), replica.copied()));
        }
    }
    reports
}
