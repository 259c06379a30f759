//! Creates and deletes keyspaces.

use super::replica_placement;
use super::validation::check_name;
use crate::api::request::{KeyspaceCreate, Response};
use crate::catalog::Catalog;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::ids::KeyspaceId;
use crate::limits::{KEYSPACES_MAX, SHARDS_MAX};

pub(super) fn create_keyspace(
    catalog: &mut Catalog,
    create: KeyspaceCreate,
    nonce: u64,
) -> Result<Response, Error> {
    if catalog.keyspace_named(&create.name).is_some() {
        return Err(Error::KeyspaceExists);
    }
    let name = create.name.clone();
    create_keyspace_as(catalog, create, &name, nonce)
}

/// Creates a keyspace under `initial_name`, which may differ from the requested name. The requested
/// name is the one that is validated.
pub(super) fn create_keyspace_as(
    catalog: &mut Catalog,
    create: KeyspaceCreate,
    initial_name: &str,
    nonce: u64,
) -> Result<Response, Error> {
    let KeyspaceCreate { name, policy, .. } = create;
    let shards = create.shards.unwrap_or_default();
    check_name("keyspace", &name)?;
    if shards == 0 || shards > SHARDS_MAX {
        return Err(Error::InvalidArgument {
            message: format!("invalid shard count {shards}: it must be between 1 and {SHARDS_MAX}"),
        });
    }
    if catalog.keyspaces.len() >= KEYSPACES_MAX {
        return Err(Error::InvalidArgument {
            message: format!(
                "the cluster has reached its limit of {KEYSPACES_MAX} keyspaces; delete an unused one first"
            ),
        });
    }
    let policy = policy.resolve(catalog, create.local_zone)?;

    let id = catalog.next_keyspace;
    catalog.next_keyspace = KeyspaceId(id.0.saturating_add(1));
    let keyspace =
        replica_placement::new_keyspace(catalog, id, initial_name, shards, policy, nonce);
    catalog.keyspaces.insert(id, keyspace);
    catalog.mark_never_leased(id);
    Ok(Response::KeyspaceCreated(id))
}

/// Deletes a keyspace, together with the keyspaces that it replaced and any that an alter has
/// created to replace it.
pub(super) fn delete_keyspace(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let named = catalog.keyspace_named(name);
    let Some((id, lineage)) = named.map(|keyspace| (keyspace.id, keyspace.lineage)) else {
        return Err(Error::KeyspaceNotFound);
    };

    let deleted = catalog
        .keyspaces
        .extract_if(.., |_, keyspace| keyspace.lineage == lineage);
    let epoch = deleted
        .map(|(_, keyspace)| keyspace.token_epoch())
        .fold(catalog.deleted_epoch, u32::max);
    if catalog.level >= FeatureLevel::RESTORED_TOKENS {
        catalog.deleted_epoch = epoch;
    }
    catalog.lineages.remove(lineage);
    catalog.indexes.remove(&lineage);
    Ok(Response::KeyspaceDeleted(id))
}
