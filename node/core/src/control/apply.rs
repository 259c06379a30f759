//! Applies each command in the control group's log to the catalog.

use super::replica_balancing::GroupMovePlan;
use super::validation::ACK;
use super::{
    ControlOp, keyspace_alter, keyspace_change, keyspace_create, keyspace_restore, lease_grace,
    lost_stores, mirror_moves, node_failures, nodes, quorum_recovery, replica_replacement,
    wan_settings, zone_retirement,
};
use crate::api::request::Response;
use crate::catalog::{Catalog, GroupReport};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId};
use crate::marks::Mark;
use crate::store::keys::CatalogKey;

pub(super) fn apply(catalog: &mut Catalog, op: ControlOp) -> Result<Response, Error> {
    mark_step(catalog, &op);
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
        ControlOp::Keyspace { change, nonce } => {
            return keyspace_change::apply(catalog, *change, nonce);
        }
        ControlOp::AlterReport { group, report } => dispatch_report(catalog, group, report),
        ControlOp::AbandonSealing { keyspace, round } => {
            keyspace_alter::abandon_sealing(catalog, keyspace, round);
        }
        ControlOp::KeyspaceDelete { name } => {
            return keyspace_create::delete_keyspace(catalog, &name);
        }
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
            catalog.raise_level(level);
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
        ControlOp::RestoreEnd { keyspace, abort } => {
            return keyspace_restore::end(catalog, keyspace, abort);
        }
        ControlOp::RetireStageDone {
            lost: (zone, since),
            reporter,
        } => zone_retirement::record_stage_done(catalog, zone, since, reporter),
        ControlOp::Wan { change, .. } => wan_settings::apply(catalog, &change)?,
        ControlOp::Verdict(verdict) => node_failures::apply_verdict(catalog, verdict),
        ControlOp::ReplaceReplica(plan) => replica_replacement::start_replacement(catalog, plan),
        ControlOp::RequireGrants(required) => catalog.require_grants(required),
        ControlOp::Leaders(change) => catalog.change_leaders(change)?,
        // Unreachable: users are stored outside the catalog, and the caller handles these commands.
        ControlOp::Users(_) | ControlOp::SetQuota(_) => {}
    }
    Ok(ACK)
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other operations are marked where they take effect"
)]
fn mark_step(catalog: &Catalog, op: &ControlOp) {
    let mark = match op {
        ControlOp::Admit { wiped: true, .. } => {
            let mut keyspaces = catalog.keyspaces.values();
            Mark::WipeRecordedDuringAlter.reach_if(keyspaces.any(|found| found.alter.is_some()));
            Mark::WipeRecorded
        }
        ControlOp::RecreateGroup { .. } => Mark::GroupRecreated,
        ControlOp::Verdict(_) => Mark::NodeVerdict,
        ControlOp::MoveGroup { .. } | ControlOp::ReplaceReplica(_) => Mark::ReplicaMoveStarted,
        ControlOp::MoveMirror(_) => Mark::MirrorMoveStarted,
        ControlOp::AbandonSealing { .. } => Mark::SealingAbandoned,
        ControlOp::RetireStageDone { .. } => Mark::RetirementStageDone,
        ControlOp::RestoreEnd { .. } => Mark::RestoreEnded,
        ControlOp::RaiseFeatureLevel { .. } => Mark::LevelRaised,
        ControlOp::AlterReport { report, .. } => match report {
            GroupReport::MirrorFrozen(_) => Mark::MirrorFrozen,
            GroupReport::Recovered { .. } => Mark::RecoverySettled,
            _ => return,
        },
        _ => return,
    };
    mark.reach();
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
