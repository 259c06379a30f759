//! Promotion: makes a mirror the home zone, without the cooperation of the old home zone (protocol
//! rules 25 and 27).
//!
//! Like a planned failover, a promotion creates a *successor* keyspace that replaces the old one,
//! but its stages differ:
//!
//! 1. *Stopping.* The mirror's zone freezes the mirror and reports its generation.
//! 2. *Filling.* The successor's groups load that generation.
//! 3. The name is transferred, which fences the old home zone. A node with this catalog no longer
//!    serves the old keyspace as its home, and the old groups stop accepting writes as soon as they
//!    receive the catalog.
//! 4. When the old home zone returns, its groups report their last writes, and the successor's
//!    groups fetch those that they are missing (`shard::replication::recovered_writes` lists them).
//!    Until then the old keyspace stays in the catalog, marked as *deposed*.
//!
//! Invariants:
//! * the successor opens with exactly one complete generation of the mirror, and nothing newer. If
//!   the mirror has none, it opens with the zone's retained copy (`fallback`);
//! * a deposed keyspace never gets a name again, so a returning home zone cannot act as the home by
//!   mistake;
//! * the groups of a deposed keyspace are removed only when the successor has all writes that they
//!   ever made, or an operator has abandoned those writes.

use super::fallback;
use super::keyspace_alter::{
    altered_response, create_successor, drop_old_groups, invalid_argument,
};
use crate::api::request::Response;
use crate::catalog::{Catalog, Keyspace, MirrorPromotion, Mode, PolicyChange, WriteRecoveryStatus};
use crate::error::Error;
use crate::ids::KeyspaceId;
use meridian_causal::ZoneId;

/// Starts making the mirror in `zone` the home zone of the `snapshot` keyspace `old`.
pub(super) fn promote(
    catalog: &mut Catalog,
    old: &Keyspace,
    zone: ZoneId,
    force: bool,
    nonce: u64,
) -> Result<Response, Error> {
    if let Some(response) = response_to_retry(old, zone) {
        return Ok(response);
    }
    check_promotable(catalog, old, zone)?;
    if !force {
        let name = &old.name;
        let to = catalog.zones.get(&zone).map_or("ZONE", String::as_str);
        return Err(invalid_argument(format!(
            "promotion requires --force, because the cluster cannot verify that the home zone has stopped. That zone may still be \
             accepting writes. Writes that have not reached zone {to} will be lost or reappear later as conflicting values. If the \
             home zone is reachable, fail over without data loss: kv failover {name} --to {to}. To promote anyway: kv promote {name} \
             --zone {to} --force"
        )));
    }
    // A zone that has left the keyspace rejoins it if its retained copy is promoted.
    let has_left = !old.policy.zones.contains(&zone);
    let change = PolicyChange {
        home: Some(zone),
        zones: has_left.then(|| [old.policy.zones.as_slice(), &[zone]].concat()),
        ..PolicyChange::default()
    };
    let policy = change.apply(&old.policy, catalog, zone)?;
    let successor = create_successor(catalog, old, policy, old.shards, nonce)?;
    let alter = catalog.keyspaces.get_mut(&old.id);
    if let Some(alter) = alter.and_then(|keyspace| keyspace.alter.as_mut()) {
        alter.promotion = Some(MirrorPromotion { zone, point: None });
    }
    if has_left {
        fallback::start_for_promotion(catalog, old.id);
    }
    Ok(altered_response(old.id, Some(successor)))
}

/// Returns the response for a retried request, if the same promotion is already in progress or
/// finished.
fn response_to_retry(old: &Keyspace, zone: ZoneId) -> Option<Response> {
    let in_progress = old.alter.as_ref().filter(|alter| {
        let promotion = alter.promotion.as_ref();
        promotion.is_some_and(|promotion| promotion.zone == zone)
    });
    let done = old.divergence.is_some() && old.policy.home == Some(zone);
    let successor = in_progress.map(|alter| alter.successor);
    (done || successor.is_some()).then(|| altered_response(old.id, successor))
}

fn check_promotable(catalog: &Catalog, old: &Keyspace, zone: ZoneId) -> Result<(), Error> {
    let policy = &old.policy;
    let name = || catalog.zones.get(&zone).cloned().unwrap_or_default();
    if policy.mode != Mode::Snapshot {
        let mode = policy.mode.name();
        return Err(invalid_argument(format!(
            "only snapshot keyspaces have mirrors to promote; a keyspace in {mode} mode keeps serving from its remaining zones"
        )));
    }
    if policy.home == Some(zone) {
        return Err(invalid_argument(format!(
            "zone {} is already the home zone of the keyspace; specify a zone that mirrors it",
            name()
        )));
    }
    if !policy.zones.contains(&zone) && !fallback::has_retained_copy(catalog, old.lineage, zone) {
        return Err(invalid_argument(format!(
            "zone {} does not mirror the keyspace; to list its zones: kv keyspace show {}",
            name(),
            old.name
        )));
    }
    if old.alter.is_some() {
        let name = &old.name;
        return Err(invalid_argument(format!(
            "keyspace {name} is already being altered or promoted; wait for that to finish, or cancel it: kv keyspace alter {name} \
             --cancel"
        )));
    }
    Ok(())
}

/// Stops waiting for the former home zones of `current`, which were replaced by promoting a mirror.
/// Their groups are removed, and the writes that they have not replicated are lost.
pub(super) fn abandon_recovery(
    catalog: &mut Catalog,
    current: &Keyspace,
) -> Result<Response, Error> {
    let mut deposed: Vec<KeyspaceId> = Vec::new();
    let mut next = current.predecessor;
    while let Some(id) = next {
        deposed.push(id);
        next = catalog
            .keyspaces
            .get(&id)
            .and_then(|keyspace| keyspace.predecessor);
    }
    if deposed.is_empty() {
        return Err(invalid_argument(
            "nothing to give up: the keyspace is not waiting for unreplicated writes from a former home zone; --give-up applies only \
             after kv promote",
        ));
    }
    for id in deposed {
        drop_old_groups(catalog, id, WriteRecoveryStatus::Abandoned);
    }
    Ok(altered_response(current.id, None))
}

#[cfg(test)]
mod tests;
