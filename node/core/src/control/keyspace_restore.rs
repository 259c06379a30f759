//! Catalog changes for restoring a keyspace from a backup. The keyspace gets its name and starts
//! serving only when all data has been loaded (protocol rule 38).

use meridian_causal::Incarnation;

use super::keyspace_create::create_keyspace_as;
use crate::api::request::{KeyspaceCreate, Response};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, Keyspace};
use crate::error::Error;
use crate::ids::KeyspaceId;

/// Creates the keyspace to restore into. The keyspace of an earlier, unfinished restore to the same
/// name is deleted.
///
/// The epoch in the requested policy is the highest that the original keyspace may have reached.
pub(super) fn begin(
    catalog: &mut Catalog,
    mut create: KeyspaceCreate,
    nonce: u64,
) -> Result<Response, Error> {
    let temp_name = format!("~{}", create.name);
    let mut updated = catalog.clone();
    let mut earlier = catalog.keyspaces.values();
    if let Some(earlier) = earlier.find(|keyspace| keyspace.name == temp_name) {
        drop_keyspace(&mut updated, earlier.id);
    }

    // The policy's own epoch counts its alters, and clients wait for it to rise.
    let epoch = next_epoch(&updated, std::mem::take(&mut create.policy.epoch))?;
    let response = create_keyspace_as(&mut updated, create, &temp_name, nonce)?;
    let created = updated
        .keyspaces
        .values_mut()
        .filter(|keyspace| keyspace.name == temp_name);
    for group in created.flat_map(|keyspace| &mut keyspace.groups) {
        group.id.epoch = epoch;
    }

    *catalog = updated;
    Ok(response)
}

/// The epoch with which a first import declares that no keyspace has issued fencing tokens for its data.
const NO_ORIGINAL: u64 = u64::MAX;

/// Returns the epoch for the groups of a restored keyspace. Fencing tokens are ordered by epoch first, so it
/// exceeds that of every keyspace that may be the original, whether that is deleted or not.
fn next_epoch(catalog: &Catalog, original: u64) -> Result<u32, Error> {
    if catalog.level < FeatureLevel::RESTORED_TOKENS || original == NO_ORIGINAL {
        return Ok(0);
    }

    let epochs = catalog.keyspaces.values().map(Keyspace::token_epoch);
    let known = epochs.fold(
        catalog.deleted_epoch.max(catalog.recovery.epoch_floor),
        u32::max,
    );
    let next = original.max(known.into()).saturating_add(1);
    let next = u16::try_from(next).map_err(|_too_large| Error::InvalidArgument {
        message: format!(
            "cannot restore with epoch {next}: fencing tokens allow at most {}",
            u16::MAX
        ),
    })?;
    Ok(next.into())
}

/// Deletes the unfinished restores in which a group has lost data since the catalog `before`.
///
/// Such a group has a new incarnation. The loader does not return to a shard that it has finished, so the keyspace
/// would be published without those keys.
pub(super) fn abandon_after_loss(catalog: &mut Catalog, before: &Catalog) {
    if catalog.level < FeatureLevel::DISK_FAULTS {
        return;
    }

    let incarnations = |keyspace: &Keyspace| -> Vec<Incarnation> {
        keyspace
            .groups
            .iter()
            .map(|group| group.incarnation)
            .collect()
    };
    for earlier in before
        .keyspaces
        .values()
        .filter(|keyspace| keyspace.restore_target().is_some())
    {
        let current = catalog.keyspaces.get(&earlier.id);
        if current.is_some_and(|current| incarnations(current) != incarnations(earlier)) {
            drop_keyspace(catalog, earlier.id);
        }
    }
}

pub(super) fn drop_keyspace(catalog: &mut Catalog, id: KeyspaceId) {
    catalog.keyspaces.remove(&id);
    // A keyspace that is being restored has no predecessor, so its id is also its lineage.
    catalog.lineages.remove(id);
    catalog.indexes.remove(&id);
}

/// Gives the fully loaded keyspace its final name, so that clients can use it, or deletes it.
pub(super) fn end(catalog: &mut Catalog, id: KeyspaceId, abort: bool) -> Result<Response, Error> {
    let record = catalog.keyspaces.get(&id);
    let Some(name) = record
        .and_then(|record| record.restore_target())
        .map(str::to_owned)
    else {
        // The request may be a retry after the keyspace already got its name.
        let is_open = record.is_some_and(|record| record.is_open() && !abort);
        return if is_open {
            Ok(Response::KeyspaceCreated(id))
        } else {
            Err(Error::KeyspaceNotFound)
        };
    };
    if abort {
        drop_keyspace(catalog, id);
        return Ok(Response::KeyspaceDeleted(id));
    }
    if catalog.keyspace_named(&name).is_some() {
        return Err(Error::KeyspaceExists);
    }
    if let Some(keyspace) = catalog.keyspaces.get_mut(&id) {
        keyspace.name = name;
    }
    super::zone_copies::record_opened(catalog, id);
    Ok(Response::KeyspaceCreated(id))
}
