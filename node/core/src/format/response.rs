//! The layout of a response between nodes.

use std::borrow::Cow;

use meridian_causal::{CausalContext, Dot, MemberResult, OpId, ZoneId};
use serde::{Deserialize, Serialize};

use super::layout::encode_as;
use crate::api::backup::{LoadProgress, RestoreProgress};
use crate::api::internal_requests::InternalResponse;
use crate::api::lease::LeaseGrant;
use crate::api::mirror::{MirrorReadInfo, MirrorStatus};
use crate::api::quorum_recovery::CoreSurvey;
use crate::api::replica_health::ReplicaHealth;
use crate::api::request::{GroupStatus, ReadResult, Receipt, Response, ZoneLag};
use crate::api::transaction::{TransactionResult, ViewHandle};
use crate::api::transaction_log::LogPage;
use crate::ids::{KeyspaceId, NodeId};

encode_as!(Response, WireResponse<'_>);

/// The position of a variant is its tag, so new variants go at the end.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Response")]
pub(crate) enum WireResponse<'a> {
    Written(WireReceipt<'a>),
    Read(Cow<'a, ReadResult>),
    KeyspaceCreated(KeyspaceId),
    KeyspaceAltered {
        keyspace: KeyspaceId,
        successor: Option<KeyspaceId>,
    },
    KeyspaceDeleted(KeyspaceId),
    Lag(Cow<'a, [ZoneLag]>),
    Groups(Cow<'a, [GroupStatus]>),
    Transacted(Cow<'a, TransactionResult>),
    ViewOpened(Cow<'a, ViewHandle>),
    ViewClosed,
    Internal(Cow<'a, InternalResponse>),
    LeaseHeld(Cow<'a, LeaseGrant>),
    LeaseEnded,
    Mirror(Cow<'a, MirrorStatus>),
    MirrorGeneration(Option<MirrorReadInfo>),
    NodeChanged(NodeId),
    ZoneAdded(ZoneId),
    ReplicaHealth(Cow<'a, ReplicaHealth>),
    Backup(RestoreProgress),
    UsersChanged(u64),
    CounterWritten(WireReceipt<'a>, i64),
    LeasesFreed(Cow<'a, [ZoneId]>),
    Surveyed(Cow<'a, CoreSurvey>),
    MembersWritten(WireReceipt<'a>, Cow<'a, [MemberResult]>),
    Writable,
    ZonesHolding(Cow<'a, [ZoneId]>),
    TransactionLog(Cow<'a, LogPage>),
    RestoreLoaded(LoadProgress),
    Erased(u64),
}

/// A [`Receipt`] without its number and its results, which have variants of their own.
#[derive(Serialize, Deserialize)]
pub(crate) struct WireReceipt<'a> {
    dot: Dot,
    context: Cow<'a, CausalContext>,
    zones: Cow<'a, [ZoneId]>,
    op_id: OpId,
    repeated: bool,
    degraded: bool,
}

impl WireReceipt<'_> {
    fn into_response(self, number: Option<i64>, results: Vec<MemberResult>) -> Response {
        Response::Written(Receipt {
            dot: self.dot,
            context: self.context.into_owned(),
            zones: self.zones.into_owned(),
            op_id: self.op_id,
            repeated: self.repeated,
            degraded: self.degraded,
            number,
            results,
        })
    }
}

impl<'a> From<&'a Receipt> for WireResponse<'a> {
    fn from(receipt: &'a Receipt) -> Self {
        let wire = WireReceipt {
            dot: receipt.dot,
            context: Cow::Borrowed(&receipt.context),
            zones: Cow::Borrowed(&receipt.zones),
            op_id: receipt.op_id,
            repeated: receipt.repeated,
            degraded: receipt.degraded,
        };

        if !receipt.results.is_empty() {
            Self::MembersWritten(wire, Cow::Borrowed(&receipt.results))
        } else if let Some(number) = receipt.number {
            Self::CounterWritten(wire, number)
        } else {
            Self::Written(wire)
        }
    }
}

impl<'a> From<&'a Response> for WireResponse<'a> {
    fn from(response: &'a Response) -> Self {
        match response {
            Response::Written(receipt) => Self::from(receipt),
            Response::Read(result) => Self::Read(Cow::Borrowed(result)),
            Response::KeyspaceCreated(id) => Self::KeyspaceCreated(*id),
            &Response::KeyspaceAltered {
                keyspace,
                successor,
            } => Self::KeyspaceAltered {
                keyspace,
                successor,
            },
            Response::KeyspaceDeleted(id) => Self::KeyspaceDeleted(*id),
            Response::Lag(zones) => Self::Lag(Cow::Borrowed(zones)),
            Response::Groups(groups) => Self::Groups(Cow::Borrowed(groups)),
            Response::Transacted(result) => Self::Transacted(Cow::Borrowed(result)),
            Response::ViewOpened(view) => Self::ViewOpened(Cow::Borrowed(view)),
            Response::ViewClosed => Self::ViewClosed,
            Response::Writable => Self::Writable,
            Response::Erased(index) => Self::Erased(*index),
            Response::TransactionLog(page) => Self::TransactionLog(Cow::Borrowed(page)),
            Response::ZonesHolding(zones) => Self::ZonesHolding(Cow::Borrowed(zones)),
            Response::Internal(inner) => Self::Internal(Cow::Borrowed(inner)),
            Response::LeaseHeld(grant) => Self::LeaseHeld(Cow::Borrowed(grant)),
            Response::LeaseEnded => Self::LeaseEnded,
            Response::Mirror(status) => Self::Mirror(Cow::Borrowed(status)),
            Response::MirrorGeneration(served) => Self::MirrorGeneration(*served),
            Response::NodeChanged(node) => Self::NodeChanged(*node),
            Response::ZoneAdded(zone) => Self::ZoneAdded(*zone),
            Response::ReplicaHealth(health) => Self::ReplicaHealth(Cow::Borrowed(health)),
            Response::Backup(progress) => Self::Backup(*progress),
            Response::RestoreLoaded(progress) => Self::RestoreLoaded(*progress),
            Response::UsersChanged(revision) => Self::UsersChanged(*revision),
            Response::LeasesFreed(zones) => Self::LeasesFreed(Cow::Borrowed(zones)),
            Response::Surveyed(survey) => Self::Surveyed(Cow::Borrowed(survey)),
        }
    }
}

impl From<WireResponse<'_>> for Response {
    fn from(response: WireResponse<'_>) -> Self {
        match response {
            WireResponse::Written(receipt) => receipt.into_response(None, Vec::new()),
            WireResponse::Read(result) => Self::Read(result.into_owned()),
            WireResponse::KeyspaceCreated(id) => Self::KeyspaceCreated(id),
            WireResponse::KeyspaceAltered {
                keyspace,
                successor,
            } => Self::KeyspaceAltered {
                keyspace,
                successor,
            },
            WireResponse::KeyspaceDeleted(id) => Self::KeyspaceDeleted(id),
            WireResponse::Lag(zones) => Self::Lag(zones.into_owned()),
            WireResponse::Groups(groups) => Self::Groups(groups.into_owned()),
            WireResponse::Transacted(result) => Self::Transacted(Box::new(result.into_owned())),
            WireResponse::ViewOpened(view) => Self::ViewOpened(view.into_owned()),
            WireResponse::ViewClosed => Self::ViewClosed,
            WireResponse::Writable => Self::Writable,
            WireResponse::Erased(index) => Self::Erased(index),
            WireResponse::TransactionLog(page) => Self::TransactionLog(Box::new(page.into_owned())),
            WireResponse::ZonesHolding(zones) => Self::ZonesHolding(zones.into_owned()),
            WireResponse::Internal(inner) => Self::Internal(Box::new(inner.into_owned())),
            WireResponse::LeaseHeld(grant) => Self::LeaseHeld(grant.into_owned()),
            WireResponse::LeaseEnded => Self::LeaseEnded,
            WireResponse::Mirror(status) => Self::Mirror(Box::new(status.into_owned())),
            WireResponse::MirrorGeneration(served) => Self::MirrorGeneration(served),
            WireResponse::NodeChanged(node) => Self::NodeChanged(node),
            WireResponse::ZoneAdded(zone) => Self::ZoneAdded(zone),
            WireResponse::ReplicaHealth(health) => {
                Self::ReplicaHealth(Box::new(health.into_owned()))
            }
            WireResponse::Backup(progress) => Self::Backup(progress),
            WireResponse::RestoreLoaded(progress) => Self::RestoreLoaded(progress),
            WireResponse::UsersChanged(revision) => Self::UsersChanged(revision),
            WireResponse::CounterWritten(receipt, number) => {
                receipt.into_response(Some(number), Vec::new())
            }
            WireResponse::LeasesFreed(zones) => Self::LeasesFreed(zones.into_owned()),
            WireResponse::Surveyed(survey) => Self::Surveyed(Box::new(survey.into_owned())),
            WireResponse::MembersWritten(receipt, results) => {
                receipt.into_response(None, results.into_owned())
            }
        }
    }
}
