//! The requests that the group of one shard serves.

use super::read::Read;
use super::write::{Write, WriteKind};
use crate::api::backup::BackupRequest;
use crate::api::erasure::EraseRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::mirror::MirrorRequest;
use crate::api::transaction::Transaction;
use crate::api::transaction_log::LogQuery;
use crate::ids::{KeyspaceId, ShardId};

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
    /// Removes traces of erased keys. Returns [`Response::Erased`](super::Response::Erased).
    Erase(Box<EraseRequest>),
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
            Self::Erase(request) => request.keyspace,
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
            Self::Erase(request) => request.shard,
        }
    }
}
