//! Catalog changes for restoring a keyspace from a backup. The keyspace gets its name and starts
//! serving only when all data has been loaded (protocol rule 38).

use serde::{Deserialize, Serialize};

use super::apply;
use crate::api::request::{KeyspaceCreate, Response};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::ids::KeyspaceId;

/// A step of a restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum RestoreOp {
    /// Creates the keyspace under a temporary name.
    Begin {
        create: Box<KeyspaceCreate>,
        /// Random seed for the incarnations of the keyspace's groups.
        nonce: u64,
    },
    /// Opens the fully loaded keyspace, or deletes it if the restore is aborted.
    End { keyspace: KeyspaceId, give_up: bool },
}

pub(super) fn restore(catalog: &mut Catalog, op: RestoreOp) -> Result<Response, Error> {
    match op {
        RestoreOp::Begin { create, nonce } => begin(catalog, *create, nonce),
        RestoreOp::End { keyspace, give_up } => end(catalog, keyspace, give_up),
    }
}

/// Creates the keyspace to restore into. The keyspace of an earlier, unfinished restore to the same
/// name is deleted.
pub(super) fn begin(
    catalog: &mut Catalog,
    create: KeyspaceCreate,
    nonce: u64,
) -> Result<Response, Error> {
    let restores = format!("~{}", create.name);
    let mut rest = catalog.clone();
    let mut earlier = catalog.keyspaces.values();
    if let Some(earlier) = earlier.find(|keyspace| keyspace.name == restores) {
        drop_keyspace(&mut rest, earlier.id);
    }
    let made = apply::place_as(&mut rest, create, &restores, nonce)?;
    *catalog = rest;
    Ok(made)
}

fn drop_keyspace(catalog: &mut Catalog, id: KeyspaceId) {
    catalog.keyspaces.remove(&id);
    // A keyspace that is being restored has no predecessor, so its id is also its lineage.
    catalog.conflicts.remove(&id);
}

fn end(catalog: &mut Catalog, id: KeyspaceId, give_up: bool) -> Result<Response, Error> {
    let found = catalog.keyspaces.get(&id);
    let Some(name) = found.and_then(|found| found.restores()).map(str::to_owned) else {
        // The request may be a retry after the keyspace already got its name.
        let is_open = found.is_some_and(|found| found.is_open() && !give_up);
        return if is_open {
            Ok(Response::KeyspaceCreated(id))
        } else {
            Err(Error::KeyspaceNotFound)
        };
    };
    if give_up {
        drop_keyspace(catalog, id);
        return Ok(Response::KeyspaceDeleted(id));
    }
    if catalog.keyspace_named(&name).is_some() {
        return Err(Error::KeyspaceExists);
    }
    if let Some(keyspace) = catalog.keyspaces.get_mut(&id) {
        keyspace.name = name;
    }
    Ok(Response::KeyspaceCreated(id))
}
