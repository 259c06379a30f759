//! Applies a change to one keyspace: first its action, and then its settings and indexes.
//!
//! Replicas of different releases apply the same entries, so the results of released entries are as
//! fixed as their layouts.

use super::validation::invalid_argument;
use super::zone_consent::ZoneConsent;
use super::{indexes, keyspace_alter, keyspace_create, keyspace_restore};
use crate::api::request::{KeyspaceAction, KeyspaceChange, Response};
use crate::catalog::keyspace_settings::KeyspaceSettings;
use crate::catalog::pop_policy::PopPolicy;
use crate::catalog::wan_settings::{ALL_LEASES_ZONES, ReadLeases};
use crate::catalog::{Catalog, Policy};
use crate::error::Error;

pub(super) fn apply(
    catalog: &mut Catalog,
    mut change: KeyspaceChange,
    nonce: u64,
) -> Result<Response, Error> {
    let (settings, consent) = (change.settings, ZoneConsent::of(catalog, &change));
    let depends_on_policy = settings.read_leases.is_some() || settings.pops.is_some();
    if !depends_on_policy && consent.is_none() && change.indexes.is_empty() {
        return apply_in_place(catalog, change, nonce);
    }

    // This affects only a restore under the name of an existing keyspace, which inherits that
    // keyspace's conflict policy unless it specifies one.
    if let Some(named) = catalog
        .keyspace_named(&change.name)
        .filter(|_| depends_on_policy)
    {
        change
            .settings
            .conflicts
            .get_or_insert(catalog.conflict_policy(named));
    }

    // The policy is known only after the action, which must not remain if a check fails.
    let mut changed = catalog.clone();
    let response = apply_in_place(&mut changed, change, nonce)?;
    let policy = target_policy(&changed, &response)?;
    check_against_policy(settings, policy)?;
    consent.map_or(Ok(()), |consent| consent.check(policy, &changed))?;

    *catalog = changed;
    Ok(response)
}

fn apply_in_place(
    catalog: &mut Catalog,
    change: KeyspaceChange,
    nonce: u64,
) -> Result<Response, Error> {
    if let Some(conflicts) = change.settings.conflicts {
        conflicts.validate()?;
    }

    let response = if let Some(action) = change.action {
        apply_action(catalog, action, nonce)?
    } else {
        let keyspace = catalog
            .keyspace_named(&change.name)
            .ok_or(Error::KeyspaceNotFound)?;
        Response::KeyspaceAltered {
            keyspace: keyspace.id,
            successor: None,
        }
    };
    if change.settings.is_empty() && change.indexes.is_empty() {
        return Ok(response);
    }

    // A keyspace that is being restored does not have its name yet.
    let keyspace = if let Response::KeyspaceCreated(id) = &response {
        catalog.keyspaces.get(id)
    } else {
        catalog.keyspace_named(&change.name)
    };
    let lineage = keyspace.ok_or(Error::KeyspaceNotFound)?.lineage;
    catalog.change_settings(lineage, change.settings);
    indexes::apply(catalog, lineage, change.indexes)?;
    Ok(response)
}

fn apply_action(
    catalog: &mut Catalog,
    action: KeyspaceAction,
    nonce: u64,
) -> Result<Response, Error> {
    let has_hash_tags = matches!(
        action,
        KeyspaceAction::CreateWithHashTags(_) | KeyspaceAction::RestoreWithHashTags(_)
    );
    let response = match action {
        KeyspaceAction::Create(create) | KeyspaceAction::CreateWithHashTags(create) => {
            keyspace_create::create_keyspace(catalog, create, nonce)
        }
        KeyspaceAction::Alter(alter) => keyspace_alter::alter_keyspace(catalog, alter, nonce),
        KeyspaceAction::Restore(create) | KeyspaceAction::RestoreWithHashTags(create) => {
            keyspace_restore::begin(catalog, create, nonce)
        }
    }?;

    if has_hash_tags && let Response::KeyspaceCreated(lineage) = response {
        catalog
            .lineages
            .update(lineage, |record| record.has_hash_tags = true);
    }
    Ok(response)
}

/// Returns the policy of the keyspace that `response` names or, during an alter, the policy that it
/// is changing to.
fn target_policy<'a>(catalog: &'a Catalog, response: &Response) -> Result<&'a Policy, Error> {
    let (Response::KeyspaceCreated(id) | Response::KeyspaceAltered { keyspace: id, .. }) = response
    else {
        return Err(invalid_argument(
            "--read-leases and --pops can be combined only with a change of the keyspace's settings",
        ));
    };

    let keyspace = catalog.keyspaces.get(id).ok_or(Error::KeyspaceNotFound)?;
    let alter = keyspace.alter.as_ref();
    let successor = alter.and_then(|alter| catalog.keyspaces.get(&alter.successor));
    Ok(&successor.unwrap_or(keyspace).policy)
}

fn check_against_policy(settings: KeyspaceSettings, policy: &Policy) -> Result<(), Error> {
    if let Some(leases) = settings.read_leases {
        check_read_leases(leases, policy)?;
    }
    if let Some(PopPolicy::Zone(zone)) = settings.pops
        && !policy.zones.contains(&zone)
    {
        return Err(invalid_argument(
            "--pops names a zone that does not store the keyspace; choose one of its zones",
        ));
    }
    Ok(())
}

fn check_read_leases(leases: ReadLeases, policy: &Policy) -> Result<(), Error> {
    match leases.supported_by(policy) {
        supported if supported == leases => Ok(()),
        ReadLeases::Off => {
            let mode = policy.mode.name();
            Err(invalid_argument(format!(
                "--read-leases applies only to sync keyspaces, but the mode is {mode}"
            )))
        }
        ReadLeases::Leader | ReadLeases::All => {
            let zones = policy.zones.len();
            Err(invalid_argument(format!(
                "--read-leases all needs exactly {ALL_LEASES_ZONES} zones, including any witness, but the keyspace has {zones}; use \
                 --read-leases leader"
            )))
        }
    }
}
