//! Describes a keyspace to a client: its policy, its settings, and the progress of an alter.

use std::collections::BTreeSet;

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::{
    Catalog, Keyspace, KeyspaceReplacement, PromotionDivergence, WriteRecoveryStatus,
};
use meridian_core::ids::GroupId;
use meridian_proto::admin::v1 as pb;

use super::to_wire;

/// Converts all keyspaces that are open to clients to their admin API form.
pub(crate) fn keyspaces_to_wire(catalog: &Catalog) -> Vec<pb::Keyspace> {
    let keyspaces = catalog.open_keyspaces();
    keyspaces
        .map(|keyspace| keyspace_to_wire(catalog, keyspace))
        .collect()
}

/// Converts a keyspace to its admin API form. This includes the progress of any policy change, and
/// what is known about writes that a mirror was missing when it was promoted to be the home zone.
pub(crate) fn keyspace_to_wire(catalog: &Catalog, keyspace: &Keyspace) -> pb::Keyspace {
    let names = |zones: BTreeSet<ZoneId>| {
        zones
            .iter()
            .filter_map(|zone| catalog.zones.get(zone).cloned())
            .collect()
    };
    let retained = catalog.copies.retained_of(keyspace.lineage);
    let mut settings =
        crate::convert::keyspace_settings::settings_to_wire(catalog, catalog.settings(keyspace));
    settings.extend(crate::convert::indexes::to_settings(
        catalog.indexes_of(keyspace),
    ));

    pb::Keyspace {
        incomplete_zones: names(catalog.copies.incomplete_zones(keyspace.id)),
        retaining_zones: names(retained.map(|((_, zone), _)| zone).collect()),
        name: keyspace.name.clone(),
        id: u64::from(keyspace.lineage.0),
        mode: keyspace.policy.mode.name().to_owned(),
        shards: u32::from(keyspace.shards),
        hash_tags: catalog.sharding(keyspace).has_hash_tags,
        strict_zones: catalog.has_strict_zones(keyspace),
        settings,
        token_epoch: keyspace.token_epoch(),
        recovered: catalog.is_recovered(keyspace.id),
        policy: Some(with_conflicts(
            pb::Policy {
                read_leases: crate::convert::keyspace_settings::leases_to_wire(catalog, keyspace),
                pops: crate::convert::keyspace_settings::pops_to_wire(catalog, keyspace),
                ..to_wire(catalog, &keyspace.policy)
            },
            catalog.conflict_policy(keyspace),
        )),
        altering: keyspace
            .alter
            .as_ref()
            .and_then(|alter| alter_progress_to_wire(catalog, keyspace, alter)),
        divergence: keyspace
            .divergence
            .as_ref()
            .map(|divergence| divergence_to_wire(catalog, divergence)),
    }
}

fn with_conflicts(policy: pb::Policy, conflicts: ConflictPolicy) -> pb::Policy {
    let (name, keep_losers_ms) = match conflicts {
        ConflictPolicy::Siblings => ("siblings", None),
        ConflictPolicy::Newest { keep_ms } => ("newest", Some(keep_ms)),
    };
    pb::Policy {
        conflicts: name.to_owned(),
        keep_losers_ms,
        ..policy
    }
}

fn divergence_to_wire(catalog: &Catalog, divergence: &PromotionDivergence) -> pb::Divergence {
    let zone = catalog.zones.get(&divergence.old_home);
    let point = &divergence.point;
    let returned = match divergence.recovery {
        WriteRecoveryStatus::Pending => "awaited",
        WriteRecoveryStatus::Complete => "whole",
        WriteRecoveryStatus::Abandoned => "given_up",
    };
    pb::Divergence {
        old_home: zone.cloned().unwrap_or_default(),
        generation: point.generation,
        cut_time_ms: point.cut_ms,
        heard_time_ms: point.last_contact_ms,
        stopped_time_ms: point.stopped_ms,
        lacking_keys: point.missing_keys,
        returned: returned.to_owned(),
    }
}

fn alter_progress_to_wire(
    catalog: &Catalog,
    old: &Keyspace,
    alter: &KeyspaceReplacement,
) -> Option<pb::Altering> {
    let successor = catalog.keyspaces.get(&alter.successor)?;
    let count = |len: usize| len.saturating_as::<u32>();
    let stage = if alter.sealing > 0 {
        &alter.ready
    } else {
        &alter.filled
    };
    let behind = successor.groups.iter().map(|group| group.id);
    let behind = behind.filter(|group| !stage.contains(group));
    let unsealed = old.groups.iter().map(|group| group.id);
    let unsealed =
        unsealed.filter(|group| alter.sealing > 0 && !alter.final_vectors.contains_key(group));
    let name = |group: GroupId| {
        let lagging = catalog
            .copies
            .incomplete_zones_of(group.keyspace, group.shard);
        let lagging = lagging.filter(|_| group.keyspace == successor.id);
        let zones = lagging
            .chain([group.zone])
            .filter_map(|zone| catalog.zones.get(&zone));
        let zones: Vec<&str> = zones.map(String::as_str).collect();
        let zone = (!zones.is_empty()).then(|| zones.join("+"));
        format!(
            "{}/{}",
            zone.unwrap_or_else(|| "all zones".to_owned()),
            group.shard.0
        )
    };
    let conflicts = catalog.conflict_policy(successor);
    Some(pb::Altering {
        to: Some(with_conflicts(
            to_wire(catalog, &successor.policy),
            conflicts,
        )),
        shards: u32::from(successor.shards),
        successor_groups: count(successor.groups.len()),
        old_groups: count(old.groups.len()),
        filled: count(alter.filled.len()),
        sealed: count(alter.final_vectors.len()),
        ready: count(alter.ready.len()),
        sealing: alter.sealing > 0,
        waits_for: unsealed
            .chain(behind)
            .take(WAITS_FOR_MAX)
            .map(name)
            .collect(),
        promotes: alter
            .promotion
            .as_ref()
            .and_then(|promotion| catalog.zones.get(&promotion.zone).cloned())
            .unwrap_or_default(),
    })
}

/// Maximum number of Raft groups that a response lists as holding up a keyspace's policy change.
/// This is enough to show where the change is stuck.
const WAITS_FOR_MAX: usize = 8;
