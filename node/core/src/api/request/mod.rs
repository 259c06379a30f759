//! What the driver may ask of a core, and what it is answered.
//!
//! [`Request`] is flat: the place of a variant is its number between nodes, also of two releases. New ones go at the end.

mod answer;
mod keyspace;
mod read;
mod response;
mod status;

use bytes::Bytes;
use meridian_causal::{Content, Incarnation, OpId};
use serde::{Deserialize, Serialize};

use crate::api::backup::BackupAsk;
use crate::api::inner::InnerRequest;
use crate::api::lease::{LeaseAcquire, LeaseRef};
use crate::api::mirror::MirrorWant;
use crate::api::node::NodeAsk;
use crate::api::put_then_add::has_put_then_add;
use crate::api::transaction::{Action, OpenView, Transaction};
use crate::api::users::UsersAsk;
use crate::api::write::WriteIntent;
use crate::catalog::level::Level;
use crate::catalog::{AlterReport, Catalog};
use crate::ids::{GroupId, KeyspaceId, ShardId};

pub use answer::{Answer, ReturnedRow, ShardDigest};
pub use keyspace::{AlterAsk, KeyspaceAlter, KeyspaceAsk, KeyspaceConflicts, KeyspaceCreate};
pub use read::{Filter, Query, Read, ReadLevel};
pub use response::{Receipt, Response};
pub use status::{GroupStatus, Refused, ShardCounts, ZoneLag};

/// A request to a core. Any node takes any request; a core that is not the leader forwards it once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// A put or delete.
    Write(Write),
    /// A read of one shard.
    Read(Read),
    /// Creates a keyspace (control group).
    KeyspaceCreate(Box<KeyspaceCreate>),
    /// Alters how a keyspace is replicated (control group).
    KeyspaceAlter(Box<KeyspaceAlter>),
    /// What a group tells of its part in an alter (control group). From core to core, never from a driver.
    AlterReport {
        /// The group.
        group: GroupId,
        /// What it tells.
        report: AlterReport,
        /// A node that does not lead the control group has passed it on.
        passed: bool,
    },
    /// Deletes a keyspace and all its data (control group).
    KeyspaceDelete {
        /// Its name.
        name: String,
    },
    /// How far other zones are behind this one, for the shards this core leads or, forwarded, their leaders.
    Lag {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The shard.
        shard: ShardId,
    },
    /// Groups this core holds. Answered at once, never forwarded.
    Groups,
    /// A new incarnation for a group in quarantine (control group). From core to core, never from a driver.
    Reincarnate {
        /// The group.
        group: GroupId,
        /// The one it is to replace; no effect if the catalog has another one by now.
        incarnation: Incarnation,
        /// A node that does not lead the control group has passed it on.
        passed: bool,
    },
    /// A transaction, sent to the shard that decides ([`Transaction::anchor`]).
    Transact(Box<Transaction>),
    /// Opens a view of all shards of a keyspace at one point in time. Answered by the core that takes it, never
    /// forwarded. Shards of this zone only.
    ViewOpen {
        /// The keyspace.
        keyspace: KeyspaceId,
    },
    /// The view is no longer needed. Never fails; a view that is not closed is closed after its time.
    ViewClose {
        /// The view.
        view: OpenView,
    },
    /// From core to core, never from a driver.
    Inner(Box<InnerRequest>),
    /// Takes a lease, or waits for it until shortly before the deadline.
    LeaseAcquire(LeaseAcquire),
    /// Gives a lease its full time again, from now on. Writes nothing.
    LeaseRenew {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The lease.
        lease: LeaseRef,
    },
    /// Gives a lease up.
    LeaseEnd {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The lease.
        lease: LeaseRef,
    },
    /// A put whose version vanishes with a lease.
    LeasedWrite {
        /// The lease.
        lease: LeaseRef,
        /// The write.
        write: Write,
    },
    /// A put or delete that is acknowledged when so many zones hold it durably, the one that takes it among them.
    WriteAt {
        /// The write.
        write: Write,
        /// How many zones.
        zones: u16,
    },
    /// Something that may be forwarded to the home zone of a keyspace, from a zone that has a mirror only. Without it such
    /// a request is refused there with [`NotHomeZone`](crate::Error::NotHomeZone).
    AtHome(Box<Request>),
    /// Something about a keyspace's mirrors.
    Mirrors {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// What.
        want: MirrorWant,
    },
    /// Every node is of the new release and stays so: the cluster rises to its feature level (control group).
    UpgradeFinish,
    /// Nodes come, move, drain or go (control group).
    Nodes(Box<NodeAsk>),
    /// Which copies of shards are there, as far as this core can say. Answered at once, never forwarded.
    Copies,
    /// Something for a backup or a restore.
    Backup(BackupAsk),
    /// Users and roles change (control group).
    Users(Box<UsersAsk>),
    /// Another way with conflicts (control group).
    Conflicts(Box<KeyspaceConflicts>),
}

impl Request {
    /// The feature level of the cluster from which on this may be asked: nodes of earlier releases would not understand it.
    pub(crate) fn level(&self) -> Level {
        if let Self::Nodes(ask) = self {
            return ask.level();
        }
        if matches!(self, Self::Users(_)) {
            return Level::USERS;
        }
        let frees = |ask: &AlterAsk| matches!(ask, AlterAsk::FreeLeases { .. });
        if matches!(self, Self::KeyspaceAlter(alter) if frees(&alter.ask)) {
            return Level::AGREED_TIME;
        }
        if let Self::Conflicts(ask) = self {
            return ask.level();
        }
        if self.has_put_then_add() {
            return Level::PUT_THEN_ADD;
        }
        if self.writes(|content| content.fields().is_some()) {
            return Level::MAPS;
        }
        if self.writes(|content| !matches!(content, Content::Value(_) | Content::Tombstone)) {
            return Level::COUNTS;
        }
        if let Self::Read(read) = self {
            return read.query.level();
        }
        if let Self::Backup(ask) = self {
            ask.level()
        } else {
            Level::FIRST
        }
    }

    fn has_put_then_add(&self) -> bool {
        if let Self::AtHome(inner) = self {
            return inner.has_put_then_add();
        }
        matches!(self, Self::Transact(transaction)
            if has_put_then_add(&transaction.then) || has_put_then_add(&transaction.otherwise))
    }

    /// Whether it writes something that not every release understands.
    fn writes(&self, is_new: fn(&Content) -> bool) -> bool {
        let is_new_action = |action: &Action| match action {
            Action::Write { content, .. } => is_new(content),
            Action::Get { .. } => false,
        };
        match self {
            Self::Write(write) | Self::WriteAt { write, .. } | Self::LeasedWrite { write, .. } => {
                is_new(&write.content)
            }
            Self::Transact(transaction) => {
                let mut actions = transaction.then.iter().chain(&transaction.otherwise);
                actions.any(is_new_action)
            }
            Self::AtHome(inner) => inner.writes(is_new),
            Self::Read(_)
            | Self::KeyspaceCreate(_)
            | Self::KeyspaceAlter(_)
            | Self::AlterReport { .. }
            | Self::KeyspaceDelete { .. }
            | Self::Lag { .. }
            | Self::Groups
            | Self::Reincarnate { .. }
            | Self::ViewOpen { .. }
            | Self::ViewClose { .. }
            | Self::Inner(_)
            | Self::LeaseAcquire(_)
            | Self::LeaseRenew { .. }
            | Self::LeaseEnd { .. }
            | Self::Mirrors { .. }
            | Self::UpgradeFinish
            | Self::Nodes(_)
            | Self::Copies
            | Self::Backup(_)
            | Self::Users(_)
            | Self::Conflicts(_) => false,
        }
    }

    /// The shard whose core takes it; those of the control group and of the node as a whole are on the first core.
    pub fn shard(&self, catalog: &Catalog) -> ShardId {
        let of = |keyspace: KeyspaceId, key: &[u8]| {
            let keyspace = catalog.keyspaces.get(&keyspace);
            keyspace.map_or(ShardId(0), |keyspace| keyspace.shard_of(key))
        };
        match self {
            Self::Write(write) => of(write.keyspace, &write.key),
            Self::Read(read) => read.query.shard(|key| of(read.keyspace, key)),
            Self::Backup(ask) => ask.place().map_or(ShardId(0), |(_, shard)| shard),
            Self::Lag { shard, .. } => *shard,
            Self::AtHome(inner) => inner.shard(catalog),
            Self::Inner(inner) => inner.place().1,
            Self::Transact(transaction) => transaction.anchor(|key| of(transaction.keyspace, key)),
            Self::KeyspaceCreate(_)
            | Self::KeyspaceAlter(_)
            | Self::AlterReport { .. }
            | Self::KeyspaceDelete { .. }
            | Self::Reincarnate { .. }
            | Self::ViewOpen { .. }
            | Self::ViewClose { .. }
            | Self::Mirrors { .. }
            | Self::UpgradeFinish
            | Self::Nodes(_)
            | Self::Users(_)
            | Self::Conflicts(_)
            | Self::Groups
            | Self::Copies => ShardId(0),
            Self::LeaseAcquire(acquire) => of(acquire.keyspace, &acquire.name),
            Self::LeaseRenew { keyspace, lease } | Self::LeaseEnd { keyspace, lease } => {
                of(*keyspace, &lease.name)
            }
            Self::LeasedWrite { write, .. } | Self::WriteAt { write, .. } => {
                of(write.keyspace, &write.key)
            }
        }
    }
}

/// A put or delete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Write {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The key.
    pub key: Bytes,
    /// The value, or a tombstone for a delete.
    pub content: Content,
    /// What it replaces, and on which condition.
    pub intent: WriteIntent,
    /// Makes retries take effect once.
    pub op_id: OpId,
    /// Absolute wall-clock milliseconds at which the version expires.
    pub expires_at_ms: Option<u64>,
}
