//! The `--json` objects of the commands that manage keyspaces and the cluster.

use meridian_client::proto::admin::v1 as admin;
use serde_json::{Value, json};

use super::with_key;
use crate::human_format;

pub(crate) fn keyspace(keyspace: &admin::Keyspace) -> Value {
    let mut output = json!({
        "name": keyspace.name,
        "id": keyspace.id,
        "mode": keyspace.mode,
        "shards": keyspace.shards,
    });
    if let (Some(object), Some(policy)) = (output.as_object_mut(), &keyspace.policy) {
        object.insert("zones".to_owned(), policy.zones.clone().into());
        object.insert("epoch".to_owned(), policy.epoch.into());
        let settings = [
            ("ack", &policy.ack),
            ("witness", &policy.witness),
            ("on_zone_loss", &policy.on_zone_loss),
            ("home", &policy.home),
            ("on_breach", &policy.on_breach),
        ];
        for (name, setting) in settings
            .into_iter()
            .filter(|(_, setting)| !setting.is_empty())
        {
            object.insert(name.to_owned(), setting.clone().into());
        }
        let read_level = human_format::read_level(policy);
        object.insert("read_level".to_owned(), read_level.into());
        if keyspace.hash_tags {
            object.insert("hash_tags".to_owned(), true.into());
        }
        if !policy.read_leases.is_empty() {
            object.insert("read_leases".to_owned(), policy.read_leases.clone().into());
        }
        if !policy.pops.is_empty() {
            object.insert("pops".to_owned(), policy.pops.clone().into());
        }
        if policy.conflicts == "newest" {
            object.insert("conflicts".to_owned(), "newest".into());
            object.insert("keep_losers_ms".to_owned(), policy.keep_losers_ms.into());
        }
        let times = [
            ("interval_ms", policy.interval_ms),
            ("max_lag_ms", policy.max_lag_ms),
        ];
        for (name, ms) in times.into_iter().filter(|(_, ms)| *ms > 0) {
            object.insert(name.to_owned(), ms.into());
        }
    }
    if let Some(object) = output.as_object_mut().filter(|_| keyspace.recovered) {
        object.insert("recovered".to_owned(), true.into());
    }
    if let Some(object) = output
        .as_object_mut()
        .filter(|_| !keyspace.incomplete_zones.is_empty())
    {
        object.insert(
            "incomplete_zones".to_owned(),
            json!(keyspace.incomplete_zones),
        );
        object.insert(
            "retaining_zones".to_owned(),
            json!(keyspace.retaining_zones),
        );
    }
    if let (Some(object), Some(altering)) = (output.as_object_mut(), &keyspace.altering) {
        object.insert("altering".to_owned(), altering_fields(keyspace, altering));
    }
    if let (Some(object), Some(divergence)) = (output.as_object_mut(), &keyspace.divergence) {
        object.insert("divergence".to_owned(), divergence_fields(divergence));
    }
    output
}

fn altering_fields(keyspace: &admin::Keyspace, altering: &admin::Altering) -> Value {
    let to = altering.to.clone().unwrap_or_default();
    json!({
        "mode": to.mode,
        "epoch": to.epoch,
        "shards": altering.shards.max(keyspace.shards),
        "groups": altering.successor_groups,
        "filled": altering.filled,
        "sealing": altering.sealing,
        "old_groups": altering.old_groups,
        "sealed": altering.sealed,
        "ready": altering.ready,
        "waits_for": altering.waits_for,
    })
}

fn divergence_fields(divergence: &admin::Divergence) -> Value {
    json!({
        "old_home": divergence.old_home,
        "generation": divergence.generation,
        "cut_time_ms": divergence.cut_time_ms,
        "heard_time_ms": (divergence.heard_time_ms > 0).then_some(divergence.heard_time_ms),
        "stopped_time_ms": divergence.stopped_time_ms,
        "lacking_keys": divergence.lacking_keys,
        "returned": divergence.returned,
    })
}

/// Returns the JSON report of which writes a mirror was missing when it was promoted to replace a
/// lost home zone.
pub(crate) fn divergence(keyspace: &str, divergence: &admin::Divergence) -> Value {
    let mut report = divergence_fields(divergence);
    if let Some(object) = report.as_object_mut() {
        object.insert("keyspace".to_owned(), keyspace.into());
    }
    report
}

/// Returns the JSON for how many of a shard's unreplicated writes have been recovered from a former
/// home zone, after a mirror was promoted to replace that zone.
pub(crate) fn recovery_counts(shard: u32, page: &admin::ReturnedResponse) -> Value {
    json!({
        "shard": shard,
        "writes": page.writes,
        "versions": page.versions,
        "keys": page.keys,
    })
}

/// Returns the JSON for a key and the writes to it that were recovered from a former home zone,
/// after a mirror was promoted to replace that zone.
pub(crate) fn recovered_key(shard: u32, row: &admin::ReturnedKey) -> Value {
    let writes = row.writes.iter().map(|write| {
        json!({
            "zone": write.zone,
            "counter": write.counter,
            "became": write.became,
        })
    });
    let rest = json!({ "shard": shard, "writes": writes.collect::<Vec<_>>() });
    with_key(&row.key, rest)
}

pub(crate) fn lag(row: &admin::LagRow) -> Value {
    json!({
        "from": row.from,
        "to": row.to,
        "keyspace": row.keyspace,
        "lag_ms": row.lag_ms,
        "entries": row.entries,
        "bytes": row.bytes,
        "breach": row.breach,
        "untold_shards": row.untold_shards,
    })
}

pub(crate) fn digest(row: &admin::DigestRow) -> Value {
    json!({
        "zone": row.zone,
        "keyspace": row.keyspace,
        "keys": row.keys,
        "conflicts": row.conflicts,
        "digest": row.digest,
    })
}

pub(crate) fn fault(fault: &admin::Fault) -> Value {
    json!({
        "from": fault.from,
        "to": fault.to,
        "blocked": fault.blocked,
        "delay_ms": fault.delay_ms,
        "loss": fault.loss,
        "block_for_ms": fault.block_for_ms,
        "delay_for_ms": fault.delay_for_ms,
        "loss_for_ms": fault.loss_for_ms,
        "bits_per_s": fault.bits_per_s,
        "bandwidth_for_ms": fault.bandwidth_for_ms,
    })
}
