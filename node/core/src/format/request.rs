//! The layout of a request between nodes.

use std::borrow::Cow;

use meridian_causal::Incarnation;
use serde::{Deserialize, Serialize};

use super::keyspace_change::{ChangeLayout, ConflictPolicyRequest, WireWanChange};
use super::layout::encode_as;
use crate::api::backup::{BackupRequest, LogPosition, RestoreBatch, RestorePage};
use crate::api::erasure::EraseRequest;
use crate::api::internal_requests::InternalRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::mirror::MirrorRequest;
use crate::api::node_requests::NodeRequest;
use crate::api::quorum_recovery::RecoveryRequest;
use crate::api::request::{
    ControlRequest, KeyspaceAlter, KeyspaceChange, KeyspaceCreate, LocalRequest, Read, Request,
    ShardRequest, Write, WriteKind,
};
use crate::api::transaction::{Transaction, ViewHandle};
use crate::api::transaction_log::LogQuery;
use crate::api::users::UsersRequest;
use crate::catalog::GroupReport;
use crate::catalog::leader_layout::LeaderChange;
use crate::catalog::quotas::QuotaChange;
use crate::ids::{GroupId, KeyspaceId, ShardId};

encode_as!(Request, WireRequest<'_>);

/// The position of a variant is its tag, so new variants go at the end. Frequent and large requests
/// are borrowed.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Request")]
pub(crate) enum WireRequest<'a> {
    Write(Cow<'a, Write>),
    Read(Cow<'a, Read>),
    KeyspaceCreate(Box<KeyspaceCreate>),
    KeyspaceAlter(Box<KeyspaceAlter>),
    GroupReport {
        group: GroupId,
        report: GroupReport,
        forwarded: bool,
    },
    KeyspaceDelete {
        name: String,
    },
    Lag {
        keyspace: KeyspaceId,
        shard: ShardId,
    },
    Groups,
    Reincarnate {
        group: GroupId,
        incarnation: Incarnation,
        forwarded: bool,
    },
    Transact(Cow<'a, Transaction>),
    ViewOpen {
        keyspace: KeyspaceId,
    },
    ViewClose {
        view: ViewHandle,
    },
    Internal(Cow<'a, InternalRequest>),
    LeaseAcquire(LeaseAcquire),
    LeaseRenew {
        keyspace: KeyspaceId,
        lease: LeaseRef,
    },
    LeaseEnd {
        keyspace: KeyspaceId,
        lease: LeaseRef,
    },
    LeasedWrite {
        lease: LeaseRef,
        write: Cow<'a, Write>,
    },
    WriteAt {
        write: Cow<'a, Write>,
        zones: u16,
    },
    /// Reserved. No release sends it, because a node forwards only the inner request.
    ForwardToHome(Box<Self>),
    Mirrors {
        keyspace: KeyspaceId,
        request: MirrorRequest,
    },
    UpgradeFinish,
    Nodes(Box<NodeRequest>),
    ReplicaHealth,
    Backup(WireBackupRequest<'a>),
    Users(Box<UsersRequest>),
    SetConflictPolicy(Box<ConflictPolicyRequest>),
    SetWan(Box<WireWanChange>),
    Recovery(Box<RecoveryRequest>),
    WriteCheck {
        keyspace: KeyspaceId,
        shard: ShardId,
    },
    TransactAt {
        transaction: Cow<'a, Transaction>,
        zones: u16,
    },
    AwaitZones {
        keyspace: KeyspaceId,
        zones: u16,
        since_ms: u64,
    },
    TransactionLog(LogQuery),
    SetQuota(QuotaChange),
    Leaders(LeaderChange),
    Erase(Cow<'a, EraseRequest>),
}

/// The requests of backups and restores, both to shards and to the control group.
#[derive(Serialize, Deserialize)]
#[serde(rename = "BackupRequest")]
pub(crate) enum WireBackupRequest<'a> {
    Started {
        keyspace: KeyspaceId,
        shard: ShardId,
    },
    Completed {
        keyspace: KeyspaceId,
        shard: ShardId,
        position: LogPosition,
        cut_ms: u64,
    },
    RestoreBegin(Box<KeyspaceCreate>),
    RestoreWrite(Cow<'a, RestoreBatch>),
    RestoreEnd {
        keyspace: KeyspaceId,
        abort: bool,
    },
    RestoreLoad(Cow<'a, RestorePage>),
}

impl<'a> From<&'a Request> for WireRequest<'a> {
    fn from(request: &'a Request) -> Self {
        match request {
            Request::Shard(request) => encode_shard_request(request),
            Request::Control(request) => encode_control_request(request.clone()),
            Request::Local(request) => encode_local_request(request.clone()),
            Request::Internal(inner) => Self::Internal(Cow::Borrowed(inner)),
        }
    }
}

fn encode_shard_request(request: &ShardRequest) -> WireRequest<'_> {
    match request {
        ShardRequest::Write(write, kind) => {
            let write = Cow::Borrowed(write);
            match kind.clone() {
                WriteKind::Plain => WireRequest::Write(write),
                WriteKind::Leased(lease) => WireRequest::LeasedWrite { lease, write },
                WriteKind::Zones(zones) => WireRequest::WriteAt { write, zones },
            }
        }
        ShardRequest::Read(read) => WireRequest::Read(Cow::Borrowed(read)),
        ShardRequest::Transact(transaction, 1) => WireRequest::Transact(Cow::Borrowed(transaction)),
        ShardRequest::Transact(transaction, zones) => WireRequest::TransactAt {
            transaction: Cow::Borrowed(transaction),
            zones: *zones,
        },
        &ShardRequest::Lag { keyspace, shard } => WireRequest::Lag { keyspace, shard },
        &ShardRequest::WriteCheck { keyspace, shard } => {
            WireRequest::WriteCheck { keyspace, shard }
        }
        ShardRequest::LeaseAcquire(acquire) => WireRequest::LeaseAcquire(acquire.clone()),
        ShardRequest::TransactionLog(query) => WireRequest::TransactionLog(*query),
        ShardRequest::Erase(request) => WireRequest::Erase(Cow::Borrowed(request)),
        ShardRequest::LeaseRenew { keyspace, lease } => WireRequest::LeaseRenew {
            keyspace: *keyspace,
            lease: lease.clone(),
        },
        ShardRequest::LeaseEnd { keyspace, lease } => WireRequest::LeaseEnd {
            keyspace: *keyspace,
            lease: lease.clone(),
        },
        &ShardRequest::Mirrors { keyspace, request } => WireRequest::Mirrors { keyspace, request },
        ShardRequest::Backup(request) => WireRequest::Backup(encode_backup_request(request)),
    }
}

fn encode_backup_request(request: &BackupRequest) -> WireBackupRequest<'_> {
    match request {
        &BackupRequest::Started { keyspace, shard } => {
            WireBackupRequest::Started { keyspace, shard }
        }
        &BackupRequest::Completed {
            keyspace,
            shard,
            position,
            cut_ms,
        } => WireBackupRequest::Completed {
            keyspace,
            shard,
            position,
            cut_ms,
        },
        BackupRequest::RestoreWrite(batch) => WireBackupRequest::RestoreWrite(Cow::Borrowed(batch)),
        BackupRequest::RestoreLoad(page) => WireBackupRequest::RestoreLoad(Cow::Borrowed(page)),
    }
}

fn encode_control_request(request: ControlRequest) -> WireRequest<'static> {
    match request {
        ControlRequest::Keyspace(change) => match ChangeLayout::from(*change) {
            ChangeLayout::Create(create) => WireRequest::KeyspaceCreate(create),
            ChangeLayout::Alter(alter) => WireRequest::KeyspaceAlter(alter),
            ChangeLayout::Restore(create) => {
                WireRequest::Backup(WireBackupRequest::RestoreBegin(create))
            }
            ChangeLayout::Conflicts(request) => WireRequest::SetConflictPolicy(request),
            ChangeLayout::Wan(change) => WireRequest::SetWan(change),
        },
        ControlRequest::KeyspaceDelete { name } => WireRequest::KeyspaceDelete { name },
        ControlRequest::RestoreEnd { keyspace, abort } => {
            WireRequest::Backup(WireBackupRequest::RestoreEnd { keyspace, abort })
        }
        ControlRequest::Nodes(request) => WireRequest::Nodes(request),
        ControlRequest::Users(request) => WireRequest::Users(request),
        ControlRequest::Wan(change) => WireRequest::SetWan(Box::new(change.into())),
        ControlRequest::SetQuota(change) => WireRequest::SetQuota(change),
        ControlRequest::Leaders(change) => WireRequest::Leaders(change),
        ControlRequest::UpgradeFinish => WireRequest::UpgradeFinish,
        ControlRequest::GroupReport {
            group,
            report,
            forwarded,
        } => WireRequest::GroupReport {
            group,
            report,
            forwarded,
        },
        ControlRequest::Reincarnate {
            group,
            incarnation,
            forwarded,
        } => WireRequest::Reincarnate {
            group,
            incarnation,
            forwarded,
        },
    }
}

fn encode_local_request(request: LocalRequest) -> WireRequest<'static> {
    match request {
        LocalRequest::Groups => WireRequest::Groups,
        LocalRequest::ReplicaHealth => WireRequest::ReplicaHealth,
        LocalRequest::ViewOpen { keyspace } => WireRequest::ViewOpen { keyspace },
        LocalRequest::ViewClose { view } => WireRequest::ViewClose { view },
        LocalRequest::Recovery(request) => WireRequest::Recovery(request),
        LocalRequest::AwaitZones {
            keyspace,
            zones,
            since_ms,
        } => WireRequest::AwaitZones {
            keyspace,
            zones,
            since_ms,
        },
    }
}

impl From<WireRequest<'_>> for Request {
    #[expect(clippy::too_many_lines, reason = "one arm for each variant")]
    fn from(request: WireRequest<'_>) -> Self {
        use WireRequest as Wire;

        let write_of = |write: Cow<'_, Write>, kind| ShardRequest::Write(write.into_owned(), kind);
        match request {
            Wire::Write(write) => write_of(write, WriteKind::Plain).into(),
            Wire::LeasedWrite { lease, write } => write_of(write, WriteKind::Leased(lease)).into(),
            Wire::WriteAt { write, zones } => write_of(write, WriteKind::Zones(zones)).into(),
            Wire::Read(read) => read.into_owned().into(),
            Wire::Transact(transaction) => transaction.into_owned().into(),
            Wire::TransactAt { transaction, zones } => {
                ShardRequest::Transact(Box::new(transaction.into_owned()), zones).into()
            }
            Wire::Lag { keyspace, shard } => ShardRequest::Lag { keyspace, shard }.into(),
            Wire::WriteCheck { keyspace, shard } => {
                ShardRequest::WriteCheck { keyspace, shard }.into()
            }
            Wire::LeaseAcquire(acquire) => ShardRequest::LeaseAcquire(acquire).into(),
            Wire::TransactionLog(query) => ShardRequest::TransactionLog(query).into(),
            Wire::LeaseRenew { keyspace, lease } => {
                ShardRequest::LeaseRenew { keyspace, lease }.into()
            }
            Wire::LeaseEnd { keyspace, lease } => ShardRequest::LeaseEnd { keyspace, lease }.into(),
            Wire::Mirrors { keyspace, request } => {
                ShardRequest::Mirrors { keyspace, request }.into()
            }
            Wire::Backup(request) => decode_backup_request(request),
            Wire::Erase(request) => ShardRequest::Erase(Box::new(request.into_owned())).into(),

            Wire::KeyspaceCreate(create) => (*create).into(),
            Wire::KeyspaceAlter(alter) => (*alter).into(),
            Wire::SetConflictPolicy(request) => KeyspaceChange::from(*request).into(),
            Wire::SetWan(change) => {
                change.decode(Self::from, |change| ControlRequest::Wan(change).into())
            }
            Wire::KeyspaceDelete { name } => ControlRequest::KeyspaceDelete { name }.into(),
            Wire::Nodes(request) => ControlRequest::Nodes(request).into(),
            Wire::Users(request) => ControlRequest::Users(request).into(),
            Wire::SetQuota(change) => ControlRequest::SetQuota(change).into(),
            Wire::Leaders(change) => ControlRequest::Leaders(change).into(),
            Wire::UpgradeFinish => ControlRequest::UpgradeFinish.into(),
            Wire::GroupReport {
                group,
                report,
                forwarded,
            } => Self::Control(ControlRequest::GroupReport {
                group,
                report,
                forwarded,
            }),
            Wire::Reincarnate {
                group,
                incarnation,
                forwarded,
            } => Self::Control(ControlRequest::Reincarnate {
                group,
                incarnation,
                forwarded,
            }),

            Wire::Groups => LocalRequest::Groups.into(),
            Wire::ReplicaHealth => LocalRequest::ReplicaHealth.into(),
            Wire::ViewOpen { keyspace } => LocalRequest::ViewOpen { keyspace }.into(),
            Wire::ViewClose { view } => LocalRequest::ViewClose { view }.into(),
            Wire::Recovery(request) => LocalRequest::Recovery(request).into(),
            Wire::AwaitZones {
                keyspace,
                zones,
                since_ms,
            } => LocalRequest::AwaitZones {
                keyspace,
                zones,
                since_ms,
            }
            .into(),

            Wire::Internal(inner) => Self::Internal(Box::new(inner.into_owned())),
            Wire::ForwardToHome(inner) => Self::from(*inner),
        }
    }
}

fn decode_backup_request(request: WireBackupRequest<'_>) -> Request {
    let to_shard = |request| Request::Shard(ShardRequest::Backup(request));
    match request {
        WireBackupRequest::Started { keyspace, shard } => {
            to_shard(BackupRequest::Started { keyspace, shard })
        }
        WireBackupRequest::Completed {
            keyspace,
            shard,
            position,
            cut_ms,
        } => to_shard(BackupRequest::Completed {
            keyspace,
            shard,
            position,
            cut_ms,
        }),
        WireBackupRequest::RestoreBegin(create) => KeyspaceChange::restore(*create).into(),
        WireBackupRequest::RestoreWrite(batch) => {
            to_shard(BackupRequest::RestoreWrite(Box::new(batch.into_owned())))
        }
        WireBackupRequest::RestoreLoad(page) => {
            to_shard(BackupRequest::RestoreLoad(Box::new(page.into_owned())))
        }
        WireBackupRequest::RestoreEnd { keyspace, abort } => {
            ControlRequest::RestoreEnd { keyspace, abort }.into()
        }
    }
}
