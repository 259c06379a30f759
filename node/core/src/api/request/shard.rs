//! The requests that the group of one shard serves.

use meridian_causal::Content;

use super::read::{Query, Read};
use super::write::{Write, WriteKind};
use crate::api::backup::BackupRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::mirror::MirrorRequest;
use crate::api::put_then_add::has_put_then_add;
use crate::api::transaction::{Transaction, TransactionAction, TransactionComparison};
use crate::api::transaction_log::LogQuery;
use crate::api::write::WriteIntent;
use crate::catalog::feature_level::FeatureLevel;
use crate::ids::{KeyspaceId, ShardId};
use crate::limits::{SMALL_UPDATE_FIELDS_MAX, SMALL_WRITE_OPERATIONS_MAX};

/// A request to the group of one shard.
#[derive(Clone, Debug, PartialEq)]
pub enum ShardRequest {
    /// A put or delete.
    Write(Write, WriteKind),
    /// A read.
    Read(Read),
    /// A transaction. It is routed to the shard that decides it ([`Transaction::anchor`]). The second
    /// field is the number of zones that must have it before it is acknowledged.
    Transact(Box<Transaction>, u16),
    /// Returns the replication lag of the other zones behind this zone.
    Lag {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
    },
    /// Acquires a lease, optionally waiting for it until shortly before the deadline.
    LeaseAcquire(LeaseAcquire),
    /// Renews a lease for its full TTL, starting now. This writes nothing to the log.
    LeaseRenew {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The lease.
        lease: LeaseRef,
    },
    /// Releases a lease.
    LeaseEnd {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The lease.
        lease: LeaseRef,
    },
    /// A request about the mirrors of a keyspace, which is routed to its first shard.
    Mirrors {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The operation to perform.
        request: MirrorRequest,
    },
    /// A request from a backup or a restore.
    Backup(BackupRequest),
    /// Reads a page of the transaction log of the group that the query names.
    TransactionLog(LogQuery),
    /// Asks the leader whether it would accept a put now, without writing. Returns
    /// [`Response::Writable`](super::Response::Writable), or the error that the put would get.
    WriteCheck {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
    },
}

impl ShardRequest {
    /// Returns the keyspace that the request addresses.
    pub const fn keyspace(&self) -> KeyspaceId {
        match self {
            Self::Write(write, _) => write.keyspace,
            Self::Read(read) => read.keyspace,
            Self::Transact(transaction, _) => transaction.keyspace,
            Self::LeaseAcquire(acquire) => acquire.keyspace,
            Self::Backup(request) => request.target_shard().0,
            Self::TransactionLog(query) => query.group.keyspace,
            Self::Lag { keyspace, .. }
            | Self::WriteCheck { keyspace, .. }
            | Self::LeaseRenew { keyspace, .. }
            | Self::LeaseEnd { keyspace, .. }
            | Self::Mirrors { keyspace, .. } => *keyspace,
        }
    }

    /// Returns the shard that serves the request, given the shard of each key.
    pub(crate) fn shard(&self, shard_of_key: impl Fn(&[u8]) -> ShardId) -> ShardId {
        match self {
            Self::Write(write, _) => shard_of_key(&write.key),
            Self::Read(read) => read.query.shard(shard_of_key),
            Self::Transact(transaction, _) => transaction.anchor(shard_of_key),
            Self::Lag { shard, .. } | Self::WriteCheck { shard, .. } => *shard,
            Self::LeaseAcquire(acquire) => shard_of_key(&acquire.name),
            Self::LeaseRenew { lease, .. } | Self::LeaseEnd { lease, .. } => {
                shard_of_key(&lease.name)
            }
            Self::Mirrors { .. } => ShardId(0),
            Self::Backup(request) => request.target_shard().1,
            Self::TransactionLog(query) => query.group.shard,
        }
    }

    pub(super) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::Write(write, _) => write_level(&write.content, &write.intent),
            Self::Read(Read {
                query: Query::Validate { compare, .. },
                ..
            }) => comparisons_level(compare),
            Self::Read(read) => read.query.required_level(),
            Self::Transact(transaction, 2..) => {
                transaction_level(transaction).max(FeatureLevel::TRANSACTION_LEVELS)
            }
            Self::Transact(transaction, _) => transaction_level(transaction),
            Self::Backup(request) => request.required_level(),
            Self::WriteCheck { .. } => FeatureLevel::WRITE_CHECKS,
            Self::TransactionLog(_) => FeatureLevel::TRANSACTION_LOG,
            Self::Lag { .. }
            | Self::LeaseAcquire(_)
            | Self::LeaseRenew { .. }
            | Self::LeaseEnd { .. }
            | Self::Mirrors { .. } => FeatureLevel::FIRST,
        }
    }
}

fn write_level(content: &Content, intent: &WriteIntent) -> FeatureLevel {
    if matches!(intent, WriteIntent::IfWithin(_)) {
        FeatureLevel::MULTI_SITE
    } else {
        content_level(content)
    }
}

fn content_level(content: &Content) -> FeatureLevel {
    if matches!(content, Content::Value(_) | Content::Tombstone) {
        FeatureLevel::FIRST
    } else if let Some(change) = content.members() {
        operations_level(change.ops.len()).max(FeatureLevel::LARGE_COLLECTIONS)
    } else if let Some(change) = content.fields() {
        if change.fields.len() > SMALL_UPDATE_FIELDS_MAX {
            FeatureLevel::LARGE_WRITES
        } else {
            FeatureLevel::MAPS
        }
    } else {
        FeatureLevel::COUNTERS
    }
}

fn transaction_level(transaction: &Transaction) -> FeatureLevel {
    let actions = transaction.then.len() + transaction.otherwise.len();
    let mut level = operations_level(transaction.compare.len() + actions)
        .max(comparisons_level(&transaction.compare));

    for branch in [&transaction.then, &transaction.otherwise] {
        if has_put_then_add(branch) {
            level = level.max(FeatureLevel::PUT_THEN_ADD);
        }
        for action in branch {
            if let TransactionAction::Write {
                content, intent, ..
            } = action
            {
                level = level.max(write_level(content, intent));
            }
        }
    }
    level
}

fn comparisons_level(compare: &[TransactionComparison]) -> FeatureLevel {
    let is_members = |one| matches!(one, &TransactionComparison::Members { .. });
    if compare.iter().any(is_members) {
        FeatureLevel::LARGE_COLLECTIONS
    } else {
        FeatureLevel::FIRST
    }
}

const fn operations_level(operations: usize) -> FeatureLevel {
    if operations > SMALL_WRITE_OPERATIONS_MAX {
        FeatureLevel::LARGE_WRITES
    } else {
        FeatureLevel::FIRST
    }
}
