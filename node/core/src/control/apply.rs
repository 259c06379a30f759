//! Applies each control command to the catalog.

use super::balance::Plan;
use super::{ControlOp, alter, incarnations, leases, mirrors, nodes, placement, restore, retire};
use crate::api::request::{KeyspaceAsk, KeyspaceConflicts, KeyspaceCreate, Response};
use crate::catalog::conflicts::Conflicts;
use crate::catalog::{AlterReport, Catalog};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};
use crate::limits::{KEYSPACE_NAME_BYTES_MAX, KEYSPACES_MAX, SHARDS_MAX};

/// Placeholder response for reports, whose senders ignore the response. An existing variant is
/// reused because nodes of earlier releases would not understand a dedicated one.
const NOTED: Response = Response::KeyspaceCreated(KeyspaceId::CONTROL);

pub(super) fn apply(catalog: &mut Catalog, op: ControlOp) -> Result<Response, Error> {
    match op {
        ControlOp::Found(first) => {
            if catalog.revision == 0 {
                *catalog = *first;
            }
            Ok(Response::KeyspaceCreated(KeyspaceId::DEFAULT))
        }
        ControlOp::KeyspaceCreate { create, nonce } => keyspace_create(catalog, *create, nonce),
        ControlOp::KeyspaceAlter {
            alter: asked,
            nonce,
        } => alter::alter(catalog, *asked, nonce),
        ControlOp::AlterReport { group, report } => {
            take_report(catalog, group, report);
            Ok(NOTED)
        }
        ControlOp::GiveUpSealing { keyspace, round } => {
            alter::give_up_sealing(catalog, keyspace, round);
            Ok(NOTED)
        }
        ControlOp::KeyspaceDelete { name } => delete(catalog, &name),
        ControlOp::Admit {
            node,
            store,
            wiped,
            nonce,
        } => {
            incarnations::admit(catalog, node, store, wiped, nonce);
            Ok(NOTED)
        }
        ControlOp::Reincarnate { group, old, nonce } => {
            incarnations::reincarnate(catalog, group, old, nonce);
            Ok(NOTED)
        }
        ControlOp::Rise { level } => {
            alter::restart_rounds_for_handover(catalog, level);
            catalog.level = catalog.level.max(level);
            Ok(NOTED)
        }
        ControlOp::Nodes(ask) => nodes::change(catalog, *ask),
        ControlOp::Place { group, was, nodes } => {
            nodes::place(catalog, &Plan { group, was, nodes });
            Ok(NOTED)
        }
        ControlOp::Mirror(plan) => {
            mirrors::place(catalog, plan);
            Ok(NOTED)
        }
        ControlOp::FoundAnew {
            group,
            revision,
            nonce,
        } => {
            incarnations::begin_again(catalog, group, revision, nonce);
            Ok(NOTED)
        }
        ControlOp::Restore(op) => restore::restore(catalog, op),
        ControlOp::Conflicts { ask, nonce } => change_conflicts(catalog, *ask, nonce),
        ControlOp::Retired {
            lost: (zone, since),
            by,
        } => {
            retire::report(catalog, zone, since, by);
            Ok(NOTED)
        }
        // Unreachable: users are stored outside the catalog, and the caller handles this command.
        ControlOp::Users(_) => Ok(NOTED),
    }
}

fn take_report(catalog: &mut Catalog, group: GroupId, report: AlterReport) {
    if let AlterReport::Settled { voters, revision } = &report {
        nodes::settled(catalog, group, voters, *revision);
    } else if let AlterReport::Mirror { zone, round, step } = report {
        mirrors::report(catalog, (group.keyspace, zone), round, step);
    } else if let AlterReport::Leases(report) = report {
        leases::report(catalog, group, report);
    } else {
        alter::report(catalog, group, report);
    }
}

fn keyspace_create(
    catalog: &mut Catalog,
    create: KeyspaceCreate,
    nonce: u64,
) -> Result<Response, Error> {
    if catalog.keyspace_named(&create.name).is_some() {
        return Err(Error::KeyspaceExists);
    }
    let name = create.name.clone();
    place_as(catalog, create, &name, nonce)
}

/// Creates a keyspace under `initial_name`, which may differ from the requested name. The requested
/// name is the one that is validated.
pub(super) fn place_as(
    catalog: &mut Catalog,
    create: KeyspaceCreate,
    first_name: &str,
    nonce: u64,
) -> Result<Response, Error> {
    let KeyspaceCreate { name, policy, .. } = create;
    let shards = create.shards.unwrap_or_default();
    check_name(&name)?;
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
    let policy = policy.settle(catalog, create.near)?;
    let id = catalog.next_keyspace;
    catalog.next_keyspace = KeyspaceId(id.0.saturating_add(1));
    let keyspace = placement::keyspace(catalog, id, first_name, shards, policy, nonce);
    catalog.keyspaces.insert(id, keyspace);
    catalog.begin_without_leases(id);
    Ok(Response::KeyspaceCreated(id))
}

/// Validates a keyspace name. Names appear in paths, metrics and command lines.
fn check_name(name: &str) -> Result<(), Error> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    if name.is_empty() || name.len() > KEYSPACE_NAME_BYTES_MAX || !name.chars().all(allowed) {
        let message = format!(
            "invalid keyspace name {name:?}: use 1 to {KEYSPACE_NAME_BYTES_MAX} letters, digits, '-' or '_'"
        );
        return Err(Error::InvalidArgument { message });
    }
    Ok(())
}

/// Sets the conflict policy of a keyspace. An accompanying create, alter or restore request is
/// applied first; if that is rejected, nothing changes.
fn change_conflicts(
    catalog: &mut Catalog,
    ask: KeyspaceConflicts,
    nonce: u64,
) -> Result<Response, Error> {
    ask.conflicts.check()?;
    let response = match ask.with {
        Some(KeyspaceAsk::Create(create)) => Some(keyspace_create(catalog, create, nonce)?),
        Some(KeyspaceAsk::Alter(altered)) => Some(alter::alter(catalog, altered, nonce)?),
        Some(KeyspaceAsk::Restore(create)) => Some(restore::begin(catalog, create, nonce)?),
        None => None,
    };
    let keyspace = match &response {
        // Look up by id, because a keyspace that is being restored does not have its name yet.
        Some(Response::KeyspaceCreated(id)) => catalog.keyspaces.get(id),
        Some(_) | None => catalog.keyspace_named(&ask.name),
    };
    let keyspace = keyspace.ok_or(Error::KeyspaceNotFound)?;
    let (id, lineage) = (keyspace.id, keyspace.lineage);
    if ask.conflicts == Conflicts::default() {
        catalog.conflicts.remove(&lineage);
    } else {
        catalog.conflicts.insert(lineage, ask.conflicts);
    }
    Ok(response.unwrap_or(Response::KeyspaceAltered {
        keyspace: id,
        successor: None,
    }))
}

/// Deletes a keyspace together with its predecessors and any successor.
fn delete(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let found = catalog.keyspace_named(name);
    let Some((id, lineage)) = found.map(|keyspace| (keyspace.id, keyspace.lineage)) else {
        return Err(Error::KeyspaceNotFound);
    };
    catalog
        .keyspaces
        .retain(|_, keyspace| keyspace.lineage != lineage);
    catalog.conflicts.remove(&lineage);
    Ok(Response::KeyspaceDeleted(id))
}
