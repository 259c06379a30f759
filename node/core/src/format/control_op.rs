//! The layout of an operation in the control group's log.

use meridian_causal::{Incarnation, ZoneId};
use serde::{Deserialize, Serialize};

use super::catalog::CatalogBase;
use super::keyspace_change::{ChangeLayout, ConflictPolicyRequest, WireWanChange};
use super::layout::encode_as;
use crate::api::node_requests::NodeRequest;
use crate::api::request::{KeyspaceAlter, KeyspaceChange, KeyspaceCreate};
use crate::api::users::UsersRequest;
use crate::catalog::GroupReport;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::leader_layout::LeaderChange;
use crate::catalog::quotas::QuotaChange;
use crate::control::{ControlOp, FailureVerdict, MirrorMovePlan, ReplacementPlan};
use crate::ids::{GroupId, KeyspaceId, NodeId, ReplicaId};

encode_as!(ControlOp, WireOp);

/// The position of a variant is its tag, so new variants go at the end.
#[derive(Serialize, Deserialize)]
#[serde(rename = "ControlOp")]
pub(crate) enum WireOp {
    Bootstrap(Box<CatalogBase>),
    KeyspaceCreate {
        create: Box<KeyspaceCreate>,
        nonce: u64,
    },
    KeyspaceAlter {
        alter: Box<KeyspaceAlter>,
        nonce: u64,
    },
    AlterReport {
        group: GroupId,
        report: GroupReport,
    },
    AbandonSealing {
        keyspace: KeyspaceId,
        round: u64,
    },
    KeyspaceDelete {
        name: String,
    },
    Admit {
        node: NodeId,
        store: u128,
        wiped: bool,
        nonce: u64,
    },
    Reincarnate {
        group: GroupId,
        old: Incarnation,
        nonce: u64,
    },
    RaiseFeatureLevel {
        level: FeatureLevel,
    },
    Nodes(Box<NodeRequest>),
    MoveGroup {
        group: GroupId,
        expected: Vec<ReplicaId>,
        nodes: Vec<NodeId>,
    },
    MoveMirror(MirrorMovePlan),
    RecreateGroup {
        group: GroupId,
        revision: u64,
        nonce: u64,
    },
    Restore(RestoreOp),
    Users(Box<UsersRequest>),
    SetConflictPolicy {
        request: Box<ConflictPolicyRequest>,
        nonce: u64,
    },
    RetireStageDone {
        lost: (ZoneId, u64),
        reporter: ZoneId,
    },
    SetWan {
        change: Box<WireWanChange>,
        nonce: u64,
    },
    Verdict(FailureVerdict),
    ReplaceReplica(ReplacementPlan),
    BootstrapRecord(Vec<u8>),
    RequireGrants(bool),
    SetQuota(QuotaChange),
    Leaders(LeaderChange),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RestoreOp {
    Begin {
        create: Box<KeyspaceCreate>,
        nonce: u64,
    },
    End {
        keyspace: KeyspaceId,
        abort: bool,
    },
}

/// A `match` that converts the variants that both enums have alike, followed by the given arms.
macro_rules! convert_op {
    ($op:expr, $from:ident => $to:ident, $($arms:tt)*) => {
        convert_op! { @match $op, $from => $to, [
            AlterReport { group, report }
            AbandonSealing { keyspace, round }
            KeyspaceDelete { name }
            Admit { node, store, wiped, nonce }
            Reincarnate { group, old, nonce }
            RaiseFeatureLevel { level }
            Nodes(request)
            MoveGroup { group, expected, nodes }
            MoveMirror(plan)
            RecreateGroup { group, revision, nonce }
            Users(request)
            RetireStageDone { lost, reporter }
            Verdict(verdict)
            ReplaceReplica(plan)
            BootstrapRecord(record)
            RequireGrants(required)
            SetQuota(change)
            Leaders(change)
        ], $($arms)* }
    };
    (@match $op:expr, $from:ident => $to:ident, [$($variant:ident $fields:tt)*], $($arms:tt)*) => {
        match $op {
            $($from::$variant $fields => $to::$variant $fields,)*
            $($arms)*
        }
    };
}

impl From<&ControlOp> for WireOp {
    fn from(op: &ControlOp) -> Self {
        convert_op! { op.clone(), ControlOp => WireOp,
            ControlOp::Bootstrap(catalog) => Self::Bootstrap(Box::new(CatalogBase::from(&*catalog))),
            ControlOp::Keyspace { change, nonce } => encode_keyspace_change(*change, nonce),
            ControlOp::RestoreEnd { keyspace, abort } => Self::Restore(RestoreOp::End { keyspace, abort }),
            ControlOp::Wan { change, nonce } => Self::SetWan { change: Box::new(change.into()), nonce },
        }
    }
}

fn encode_keyspace_change(change: KeyspaceChange, nonce: u64) -> WireOp {
    match ChangeLayout::from(change) {
        ChangeLayout::Create(create) => WireOp::KeyspaceCreate { create, nonce },
        ChangeLayout::Alter(alter) => WireOp::KeyspaceAlter { alter, nonce },
        ChangeLayout::Restore(create) => WireOp::Restore(RestoreOp::Begin { create, nonce }),
        ChangeLayout::Conflicts(request) => WireOp::SetConflictPolicy { request, nonce },
        ChangeLayout::Wan(change) => WireOp::SetWan { change, nonce },
    }
}

impl From<WireOp> for ControlOp {
    fn from(op: WireOp) -> Self {
        let keyspace_op = |change, nonce| Self::Keyspace {
            change: Box::new(change),
            nonce,
        };

        convert_op! { op, WireOp => ControlOp,
            WireOp::Bootstrap(base) => Self::Bootstrap(Box::new((*base).into())),
            WireOp::KeyspaceCreate { create, nonce } => keyspace_op(KeyspaceChange::create(*create), nonce),
            WireOp::KeyspaceAlter { alter, nonce } => keyspace_op(KeyspaceChange::alter(*alter), nonce),
            WireOp::Restore(RestoreOp::Begin { create, nonce }) => keyspace_op(KeyspaceChange::restore(*create), nonce),
            WireOp::Restore(RestoreOp::End { keyspace, abort }) => Self::RestoreEnd { keyspace, abort },
            WireOp::SetConflictPolicy { request, nonce } => keyspace_op((*request).into(), nonce),
            WireOp::SetWan { change, nonce } => {
                change.decode(|change| keyspace_op(change, nonce), |change| Self::Wan { change, nonce })
            }
        }
    }
}
