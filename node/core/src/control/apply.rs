//! Applies each command in the control group's log to the catalog (the cluster metadata).

use super::replica_balancing::GroupMovePlan;
use super::{
    ControlOp, keyspace_alter, keyspace_restore, lease_grace, lost_stores, mirror_moves,
    node_failures, nodes, quorum_recovery, replica_placement, replica_replacement, wan_settings,
    zone_retirement,
};
use crate::api::request::{
    ConflictPolicyRequest, KeyspaceCreate, KeyspaceRequest, Response, WanChange,
};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::{Catalog, GroupReport};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};
use crate::limits::{KEYSPACE_NAME_BYTES_MAX, KEYSPACES_MAX, SHARDS_MAX};
use crate::store::keys::CatalogKey;

/// Placeholder response for internal commands such as progress reports, whose senders ignore the
/// response. An existing variant is reused because nodes of earlier releases would not understand a
/// dedicated one.
pub(super) const ACK: Response = Response::KeyspaceCreated(KeyspaceId::CONTROL);

pub(super) fn apply(catalog: &mut Catalog, op: ControlOp) -> Result<Response, Error> {
    match op {
        ControlOp::Bootstrap(initial) => {
            if catalog.revision == 0 {
                *catalog = *initial;
            }
            return Ok(Response::KeyspaceCreated(KeyspaceId::DEFAULT));
        }
        ControlOp::BootstrapRecord(record) => {
            let (_, initial) = CatalogKey::decode_record(&CatalogKey::encode(), &record)?;
            return apply(catalog, ControlOp::Bootstrap(Box::new(initial)));
        }
        ControlOp::KeyspaceCreate { create, nonce } => {
            return create_keyspace(catalog, *create, nonce);
        }
        ControlOp::KeyspaceAlter { alter, nonce } => {
            return keyspace_alter::alter_keyspace(catalog, *alter, nonce);
        }
        ControlOp::AlterReport { group, report } => dispatch_report(catalog, group, report),
        ControlOp::AbandonSealing { keyspace, round } => {
            keyspace_alter::abandon_sealing(catalog, keyspace, round);
        }
        ControlOp::KeyspaceDelete { name } => return delete_keyspace(catalog, &name),
        ControlOp::Admit {
            node,
            store,
            wiped,
            nonce,
        } => lost_stores::admit(catalog, node, store, wiped, nonce),
        ControlOp::Reincarnate { group, old, nonce } => {
            lost_stores::reincarnate(catalog, group, old, nonce);
        }
        ControlOp::RaiseFeatureLevel { level } => {
            keyspace_alter::restart_rounds_for_handover(catalog, level);
            catalog.level = catalog.level.max(level);
        }
        ControlOp::Nodes(request) => return nodes::apply_request(catalog, *request),
        ControlOp::MoveGroup {
            group,
            expected,
            nodes,
        } => {
            let plan = GroupMovePlan {
                group,
                expected,
                nodes,
            };
            nodes::start_move(catalog, &plan);
        }
        ControlOp::MoveMirror(plan) => mirror_moves::start_move(catalog, plan),
        ControlOp::RecreateGroup {
            group,
            revision,
            nonce,
        } => lost_stores::recreate_lost_group(catalog, group, revision, nonce),
        ControlOp::Restore(op) => return keyspace_restore::apply_op(catalog, op),
        ControlOp::SetConflictPolicy { request, nonce } => {
            return set_conflict_policy(catalog, *request, nonce);
        }
        ControlOp::RetireStageDone {
            lost: (zone, since),
            reporter,
        } => zone_retirement::record_stage_done(catalog, zone, since, reporter),
        ControlOp::SetWan { change, nonce } => return change_wan_settings(catalog, *change, nonce),
        ControlOp::Verdict(verdict) => node_failures::apply_verdict(catalog, verdict),
        ControlOp::ReplaceReplica(plan) => replica_replacement::start_replacement(catalog, plan),
        ControlOp::RequireGrants(required) => catalog.grants_required = required,
        // Unreachable: users are stored outside the catalog, and the caller handles this command.
        ControlOp::Users(_) => {}
    }
    Ok(ACK)
}

fn dispatch_report(catalog: &mut Catalog, group: GroupId, report: GroupReport) {
    if let GroupReport::MembersSettled { voters, revision } = &report {
        nodes::finish_move(catalog, group, voters, *revision);
    } else if let GroupReport::MirrorMove { zone, round, step } = report {
        mirror_moves::apply_report(catalog, (group.keyspace, zone), round, step);
    } else if let GroupReport::Recovered { round } = report {
        quorum_recovery::record_settled(catalog, group, round);
    } else if let GroupReport::Leases(report) = report {
        lease_grace::apply_report(catalog, group, report);
    } else {
        keyspace_alter::apply_report(catalog, group, report);
    }
}

fn create_keyspace(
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
    let policy = policy.resolve(catalog, create.local_zone)?;
    let id = catalog.next_keyspace;
    catalog.next_keyspace = KeyspaceId(id.0.saturating_add(1));
    let keyspace =
        replica_placement::new_keyspace(catalog, id, initial_name, shards, policy, nonce);
    catalog.keyspaces.insert(id, keyspace);
    catalog.mark_never_leased(id);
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
fn set_conflict_policy(
    catalog: &mut Catalog,
    request: ConflictPolicyRequest,
    nonce: u64,
) -> Result<Response, Error> {
    request.conflicts.validate()?;
    let response = match request.combined_with {
        Some(KeyspaceRequest::Create(create)) => Some(create_keyspace(catalog, create, nonce)?),
        Some(KeyspaceRequest::Alter(alter_request)) => Some(keyspace_alter::alter_keyspace(
            catalog,
            alter_request,
            nonce,
        )?),
        Some(KeyspaceRequest::Restore(create)) => {
            Some(keyspace_restore::begin(catalog, create, nonce)?)
        }
        None => None,
    };
    let keyspace = match &response {
        // Look up by id, because a keyspace that is being restored does not have its name yet.
        Some(Response::KeyspaceCreated(id)) => catalog.keyspaces.get(id),
        Some(_) | None => catalog.keyspace_named(&request.name),
    };
    let keyspace = keyspace.ok_or(Error::KeyspaceNotFound)?;
    let (id, lineage) = (keyspace.id, keyspace.lineage);
    let conflicts = Some(request.conflicts).filter(|policy| *policy != ConflictPolicy::default());
    catalog
        .lineages
        .update(lineage, |record| record.settings.conflicts = conflicts);
    Ok(response.unwrap_or(Response::KeyspaceAltered {
        keyspace: id,
        successor: None,
    }))
}

fn change_wan_settings(
    catalog: &mut Catalog,
    change: WanChange,
    nonce: u64,
) -> Result<Response, Error> {
    match change {
        WanChange::Keyspace {
            name,
            leases,
            pops,
            combined_with,
            conflicts,
        } => {
            let current = catalog
                .keyspace_named(&name)
                .map(|keyspace| catalog.conflict_policy(keyspace));
            let request = ConflictPolicyRequest {
                name,
                conflicts: conflicts.or(current).unwrap_or_default(),
                combined_with,
            };
            let mut changed = catalog.clone();
            let response = set_conflict_policy(&mut changed, request, nonce)?;
            let (Response::KeyspaceCreated(id) | Response::KeyspaceAltered { keyspace: id, .. }) =
                response
            else {
                let message =
                    "--read-leases and --pops can be combined only with a change of the keyspace's settings"
                        .to_owned();
                return Err(Error::InvalidArgument { message });
            };
            leases.map_or(Ok(()), |leases| {
                wan_settings::set_read_leases(&mut changed, id, leases)
            })?;
            pops.map_or(Ok(()), |pops| {
                wan_settings::set_pop_policy(&mut changed, id, pops)
            })?;
            *catalog = changed;
            return Ok(response);
        }
        WanChange::Region { zones, region } => {
            wan_settings::set_region(catalog, &zones, region.as_deref())?;
        }
        WanChange::BandwidthCap { zones, bits_per_s } => {
            wan_settings::set_bandwidth_cap(catalog, &zones, bits_per_s)?;
        }
    }
    wan_settings::drop_removed_zones(catalog);
    Ok(ACK)
}

/// Deletes a keyspace, together with the keyspaces that it replaced and any that an alter has
/// created to replace it.
fn delete_keyspace(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let named = catalog.keyspace_named(name);
    let Some((id, lineage)) = named.map(|keyspace| (keyspace.id, keyspace.lineage)) else {
        return Err(Error::KeyspaceNotFound);
    };
    catalog
        .keyspaces
        .retain(|_, keyspace| keyspace.lineage != lineage);
    catalog.lineages.remove(lineage);
    Ok(Response::KeyspaceDeleted(id))
}
