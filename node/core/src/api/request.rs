//! What the driver may ask of a core, and what it is answered.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, Dot, Incarnation, OpId, SiblingSet, ZoneId};
use serde::{Deserialize, Serialize};

use crate::api::backup::{BackupAsk, Changed, ChangedPage, Received};
use crate::api::copies::Copies;
use crate::api::count::{Count, Counted};
use crate::api::inner::{InnerRequest, InnerResponse};
use crate::api::lease::{Holding, LeaseAcquire, LeaseRecord, LeaseRef};
use crate::api::levels::{Session, Shown};
use crate::api::mirror::{MirrorStamp, MirrorStatus, MirrorWant};
use crate::api::node::NodeAsk;
use crate::api::returned::{ReturnedCounts, ReturnedWrite};
use crate::api::touched::{Touched, TouchedKeys};
use crate::api::transaction::{Action, Compare, OpenView, Stamp, Transacted, Transaction};
use crate::api::users::UsersAsk;
use crate::api::write::WriteIntent;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::catalog::policy::DefaultLevel;
use crate::catalog::{AlterReport, Catalog, Policy, PolicyChange};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};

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

/// A keyspace that is to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceCreate {
    /// Its name.
    pub name: String,
    /// Its shards; `None` for the default.
    pub shards: Option<u16>,
    /// How it is replicated.
    pub policy: Policy,
    /// The zone of the node that was asked.
    pub near: ZoneId,
}

/// A change of how a keyspace is replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceAlter {
    /// Its name.
    pub name: String,
    /// What is asked for.
    pub ask: AlterAsk,
    /// The zone of the node that was asked.
    pub near: ZoneId,
}

/// What is to be shown of conflicts in a keyspace, perhaps with something else that is asked for it: then both are done, or none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceConflicts {
    /// Its name.
    pub name: String,
    /// What is to be shown.
    pub conflicts: Conflicts,
    /// Done first.
    pub with: Option<KeyspaceAsk>,
}

/// Something else that is asked for a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyspaceAsk {
    /// That it be.
    Create(KeyspaceCreate),
    /// That it be different.
    Alter(KeyspaceAlter),
    /// That it be filled from a backup, as `BackupAsk::RestoreBegin` asks.
    Restore(KeyspaceCreate),
}

impl KeyspaceConflicts {
    /// How many shards a new keyspace has, where that is not said.
    pub(crate) fn fill_in(&mut self, shards: u16) {
        if let Some(KeyspaceAsk::Create(create) | KeyspaceAsk::Restore(create)) = &mut self.with {
            create.shards.get_or_insert(shards);
        }
    }

    fn level(&self) -> Level {
        match self.with {
            Some(KeyspaceAsk::Restore(_)) => Level::AGREED_TIME,
            Some(KeyspaceAsk::Create(_) | KeyspaceAsk::Alter(_)) | None => Level::COUNTS,
        }
    }
}

/// What is asked for a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlterAsk {
    /// That its policy be different.
    Change(PolicyChange),
    /// That an alter or a promotion that has not come to its end be given up.
    Cancel,
    /// That the mirror in a zone become the home zone, without the old one.
    Promote {
        /// The zone.
        zone: ZoneId,
        /// Though the old home zone is not known to have stopped.
        force: bool,
    },
    /// That the last writes of a deposed home zone be waited for no longer. What has not come of them is lost.
    GiveUpReturn,
    /// That leases be granted again where some were forgotten: nobody holds one of them. Answered with [`Response::LeasesFreed`].
    FreeLeases {
        /// Where that is so; not needed where a single zone waits.
        zone: Option<ZoneId>,
    },
}

/// A read of one shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// How fresh the answer must be.
    pub level: ReadLevel,
    /// What is read.
    pub query: Query,
    /// The session it belongs to: then the answer is [`Answer::Shown`].
    pub session: Option<Box<Session>>,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLevel {
    /// Reflects every write of the zone acknowledged before the read began.
    Linearizable,
    /// Whatever the replica at hand holds; in a mirror zone, the generation that is shown.
    Eventual,
    /// In a mirror zone, this generation and no other.
    Mirror {
        /// Its number in the zone.
        generation: u64,
    },
    /// The state of a view that was opened before.
    View {
        /// The view.
        id: u64,
        /// The node that holds this shard's part of it.
        node: NodeId,
    },
    /// From any replica that has received what [`Read::session`] names. Answered with [`Answer::Shown`].
    Session,
    /// From any replica that surely lacks nothing that was acknowledged longer ago than this, in whatever zone. Answered
    /// with [`Answer::Shown`]. In a mirror zone, from the mirror if its cut is no older.
    Bounded {
        /// Milliseconds.
        max_age_ms: u64,
    },
    /// What so many zones hold, merged. Answered with [`Answer::Shown`].
    Zones {
        /// How many.
        count: u16,
    },
}

impl DefaultLevel {
    /// The level of a read.
    pub const fn level(self) -> ReadLevel {
        match self {
            Self::Linearizable => ReadLevel::Linearizable,
            Self::Session => ReadLevel::Session,
            Self::Bounded { max_age_ms } => ReadLevel::Bounded { max_age_ms },
            Self::Eventual => ReadLevel::Eventual,
            Self::Zones { count } => ReadLevel::Zones { count },
        }
    }
}

/// What is read from one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// One key: answered with [`Answer::Key`].
    Get {
        /// The key.
        key: Bytes,
    },
    /// Keys of one shard in order: answered with [`Answer::Page`].
    Scan {
        /// The shard.
        shard: ShardId,
        /// First key, inclusive.
        from: Bytes,
        /// End, exclusive; `None`: to the end.
        to: Option<Bytes>,
        /// Most keys answered.
        limit: usize,
        /// Which keys.
        filter: Filter,
        /// Whether values are left out.
        keys_only: bool,
    },
    /// Hash over live content of one shard: answered with [`Answer::Digest`].
    Digest {
        /// The shard.
        shard: ShardId,
    },
    /// One key, with the stamp by which a transaction may check that it did not change: answered with
    /// [`Answer::Examined`].
    Examine {
        /// The key.
        key: Bytes,
    },
    /// Live keys of one shard in order, with a stamp over all of them: answered with [`Answer::Range`].
    Range {
        /// The shard.
        shard: ShardId,
        /// First key, inclusive.
        from: Bytes,
        /// End, exclusive; `None`: to the end.
        to: Option<Bytes>,
        /// Most keys answered.
        limit: usize,
    },
    /// Whether comparisons of one shard hold now: answered with [`Answer::Holds`].
    Validate {
        /// The shard.
        shard: ShardId,
        /// The comparisons.
        compare: Vec<Compare>,
    },
    /// What is known of leases of one shard: answered with [`Answer::Leases`].
    Leases {
        /// The shard of the names.
        shard: ShardId,
        /// The names.
        names: Vec<Bytes>,
    },
    /// Writes of a deposed home zone that have come back to one shard: answered with [`Answer::Returned`].
    Returned {
        /// The shard.
        shard: ShardId,
        /// First key.
        from: Bytes,
    },
    /// What has changed in one shard since an earlier view: answered with [`Answer::Changed`]. Of views alone.
    Changed(Changed),
    /// How many there are in one shard: answered with [`Answer::Count`]. Not of mirrors, which keep no counts.
    Count {
        /// The shard.
        shard: ShardId,
        /// Of what.
        of: Counted,
    },
    /// Which keys of one shard may have changed: answered with [`Answer::Touched`].
    Touched(Touched),
}

impl Query {
    /// From which feature level on all nodes understand it.
    const fn level(&self) -> Level {
        match self {
            Self::Count { .. }
            | Self::Scan {
                filter: Filter::Folders { .. },
                ..
            } => Level::SURVEYS,
            Self::Changed(_) => Level::BACKUPS,
            Self::Touched(_) => Level::CACHES,
            Self::Get { .. }
            | Self::Scan { .. }
            | Self::Digest { .. }
            | Self::Examine { .. }
            | Self::Range { .. }
            | Self::Validate { .. }
            | Self::Leases { .. }
            | Self::Returned { .. } => Level::FIRST,
        }
    }

    /// The shard that it reads.
    pub fn shard(&self, of: impl FnOnce(&[u8]) -> ShardId) -> ShardId {
        match self {
            Self::Get { key } | Self::Examine { key } => of(key),
            Self::Scan { shard, .. }
            | Self::Digest { shard }
            | Self::Count { shard, .. }
            | Self::Range { shard, .. }
            | Self::Validate { shard, .. }
            | Self::Leases { shard, .. }
            | Self::Returned { shard, .. } => *shard,
            Self::Changed(asked) => asked.shard,
            Self::Touched(asked) => asked.shard,
        }
    }
}

/// Which keys a scan answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Filter {
    /// Keys with a live version.
    Live,
    /// Keys in conflict.
    Conflicts,
    /// Keys with a live version; all of a folder stand as one, under its name ([`folder_of`](crate::reads::folder_of)).
    Folders {
        /// Bytes of the folder that is looked into.
        within: usize,
    },
}

/// What a read found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The sibling set of the key; empty when absent.
    Key(SiblingSet),
    /// Sorted keys with their sets. With `keys_only` the values are empty.
    Page {
        /// Keys and their sets.
        keys: Vec<(Bytes, SiblingSet)>,
        /// More keys may follow the last one.
        more: bool,
    },
    /// The shard's digest.
    Digest(ShardDigest),
    /// The sibling set of the key, and its stamp.
    Examined {
        /// The set; empty when absent.
        set: SiblingSet,
        /// Its stamp.
        stamp: Stamp,
        /// An index up to which the set did not change after its stamp: all keys of a shard whose stamps are not above
        /// the smallest of these were so at one time. Zero proves nothing.
        held_through: u64,
    },
    /// Sorted live keys with their sets, and the stamp of `[from, end)`.
    Range {
        /// Keys and their sets.
        keys: Vec<(Bytes, SiblingSet)>,
        /// End of what was read, exclusive; empty: the end asked for was the end of the shard, and was reached.
        end: Bytes,
        /// Hash over keys and stamps.
        stamp: u128,
        /// More keys may follow before the end asked for.
        more: bool,
    },
    /// Whether all comparisons hold.
    Holds(bool),
    /// Per name, the lease that stands.
    Leases(Vec<Option<LeaseRecord>>),
    /// Keys to which writes came back.
    Returned {
        /// Of the whole shard.
        counts: ReturnedCounts,
        /// Keys, sorted.
        rows: Vec<ReturnedRow>,
        /// The key after the last one, if there are more.
        next: Option<Bytes>,
    },
    /// An answer, with what is known of the state it was read from.
    Shown(Box<Shown>),
    /// What a mirror shows.
    Mirrored(Box<Answer>, MirrorStamp),
    /// What has changed.
    Changed(Box<ChangedPage>),
    /// How many there are.
    Count(Count),
    /// Keys that may have changed.
    Touched(TouchedKeys),
}

/// A key to which writes of a deposed home zone came back.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReturnedRow {
    /// The key.
    pub key: Bytes,
    /// The writes, oldest first.
    pub writes: Vec<ReturnedWrite>,
}

impl Answer {
    /// The answer itself, whoever gave it.
    pub fn unwrapped(self) -> Self {
        match self {
            Self::Mirrored(answer, _) => *answer,
            Self::Key(_)
            | Self::Page { .. }
            | Self::Digest(_)
            | Self::Count(_)
            | Self::Touched(_)
            | Self::Examined { .. }
            | Self::Range { .. }
            | Self::Holds(_)
            | Self::Shown(_)
            | Self::Leases(_)
            | Self::Changed(_)
            | Self::Returned { .. } => self,
        }
    }

    /// Says of an examined key that the state it was read from had applied the log up to `index`, at least.
    pub(crate) fn held_through(mut self, index: u64) -> Self {
        if let Self::Examined { held_through, .. } = &mut self {
            *held_through = index;
        }
        self
    }
}

/// A digest of a shard; shards add up to the keyspace by [`ShardDigest::add`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardDigest {
    /// Sum, modulo 2^128, of a hash of each key with its live content: the same for the same content in any order.
    pub sum: u128,
    /// Keys with a live version.
    pub keys: u64,
    /// Keys in conflict.
    pub conflicts: u64,
}

impl ShardDigest {
    /// The digest of both together.
    pub const fn add(self, other: Self) -> Self {
        Self {
            sum: self.sum.wrapping_add(other.sum),
            keys: self.keys.saturating_add(other.keys),
            conflicts: self.conflicts.saturating_add(other.conflicts),
        }
    }
}

/// What a request is answered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// The write stands.
    Written(Receipt),
    /// A read that the core served itself (it came forwarded). Reads of the driver come as
    /// [`ReleasedRead`](crate::api::output::ReleasedRead) instead.
    Read(Answer),
    /// The keyspace now exists.
    KeyspaceCreated(KeyspaceId),
    /// The alter is logged: the keyspace, and the one that is to succeed it, if it needs one.
    KeyspaceAltered {
        /// As it is now.
        keyspace: KeyspaceId,
        /// Takes over in the background.
        successor: Option<KeyspaceId>,
    },
    /// The keyspace is gone.
    KeyspaceDeleted(KeyspaceId),
    /// Lag of each other zone.
    Lag(Vec<ZoneLag>),
    /// Groups of this core.
    Groups(Vec<GroupStatus>),
    /// The transaction stands.
    Transacted(Box<Transacted>),
    /// The view is open.
    ViewOpened(OpenView),
    /// The view is closed, or never was.
    ViewClosed,
    /// From core to core, never to a driver.
    Inner(Box<InnerResponse>),
    /// The lease stands and has its full time from now on.
    LeaseHeld(Holding),
    /// The lease is given up.
    LeaseEnded,
    /// The mirrors of a keyspace.
    Mirror(Box<MirrorStatus>),
    /// What a node shows of a mirrored keyspace; `None` where it serves the keyspace itself.
    MirrorShown(Option<MirrorStamp>),
    /// The node is as it was asked for, or on its way there.
    NodeChanged(NodeId),
    /// The zone is there.
    ZoneAdded(ZoneId),
    /// Copies of shards.
    Copies(Box<Copies>),
    /// What was asked for a backup or a restore is noted.
    Backup(Received),
    /// Users and roles are as they were asked for from this revision on.
    UsersChanged(u64),
    /// A receipt and its number, between nodes alone.
    Counted(Receipt, i64),
    /// In these zones leases are granted again; none: they were granted everywhere. [`ZoneId::GLOBAL`]: in all together.
    LeasesFreed(Vec<ZoneId>),
}

impl Response {
    /// As it travels to another node.
    pub(crate) fn packed(self) -> Self {
        if let Self::Written(receipt) = &self
            && let Some(number) = receipt.number
        {
            return Self::Counted(receipt.clone(), number);
        }
        self
    }

    /// As it arrived from another node.
    pub(crate) fn unpacked(self) -> Self {
        if let Self::Counted(receipt, number) = self {
            return Self::Written(Receipt {
                number: Some(number),
                ..receipt
            });
        }
        self
    }
}

/// The acknowledgement of a write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Receipt {
    /// The dot it got.
    pub dot: Dot,
    /// The context the client may go on with.
    pub context: CausalContext,
    /// The zones that hold it durably.
    pub zones: Vec<ZoneId>,
    /// The op id it was sent with.
    pub op_id: OpId,
    /// An earlier attempt with the same op id had already taken effect.
    pub repeated: bool,
    /// `ack = all` was relaxed to a majority when this was said: zones are missing.
    pub degraded: bool,
    /// Of an add: the sum, as the zone knows it. Between nodes it travels beside the receipt ([`Response::Counted`]).
    #[serde(skip)]
    pub number: Option<i64>,
}

/// How far a zone is behind this one in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneLag {
    /// The zone that is behind.
    pub to: ZoneId,
    /// Age of the oldest effect of ours it has not acknowledged, in milliseconds; 0 when it has all.
    pub lag_ms: u64,
    /// Effects of ours it has not acknowledged.
    pub entries: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl ZoneLag {
    /// As bytes: no effect is that small, and nodes of earlier releases read it as what it is, a number.
    const UNTOLD: u64 = 1;

    /// The same where the zone has not told what it has since the group has its leader: that is the most that it may lack.
    #[must_use]
    pub const fn untold(self) -> Self {
        Self {
            bytes: if self.entries == 0 { 0 } else { Self::UNTOLD },
            ..self
        }
    }

    /// Whether the zone has told what it has.
    pub const fn is_told(&self) -> bool {
        self.bytes != Self::UNTOLD
    }
}

/// What a core tells about one of its groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The group.
    pub group: crate::ids::GroupId,
    /// Its leader as known here.
    pub leader: Option<NodeId>,
    /// This node leads it.
    pub leads: bool,
    /// Raft term.
    pub term: u64,
    /// Commit index.
    pub commit: u64,
    /// Applied index.
    pub applied: u64,
    /// Entries of log kept.
    pub log_entries: u64,
    /// Bytes of log kept.
    pub log_bytes: u64,
    /// Bytes of effects kept for other zones.
    pub outbox_bytes: u64,
    /// Op ids remembered.
    pub op_ids: u64,
    /// The shard is catching up by comparing.
    pub comparing: bool,
    /// The shard has lost its disk, and does not have back what it had acknowledged.
    pub disk_lost: bool,
    /// Zones without which `ack = all` does for now.
    pub degraded: Vec<ZoneId>,
    /// Age of the oldest effect that some zone lacks, while it is past the keyspace's bound and this node leads.
    pub breach_ms: Option<u64>,
    /// What a client of this node would be refused. Never sent to another node.
    #[serde(skip)]
    pub refused: Refused,
    /// When the cut of the last whole backup was taken, in milliseconds since 1970; 0: none is known. Never sent, either.
    #[serde(skip)]
    pub backup_ms: u64,
    /// What the shard holds. Never sent, either.
    #[serde(skip)]
    pub holds: ShardCounts,
    /// Until when this leader grants no lease, as some may be held of which it knows nothing; in milliseconds since 1970. Never sent,
    /// either.
    #[serde(skip)]
    pub leases_from_ms: Option<u64>,
}

/// Counts of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardCounts {
    /// Live keys.
    pub keys: u64,
    /// Those of them in conflict.
    pub conflicts: u64,
    /// Writes that the group has ever taken from clients.
    pub written: u64,
}

/// Why a group takes no writes or reads: reasons as [`Error::reason`](crate::Error::reason) names them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Refused {
    /// Of writes that put something.
    pub writes: Option<&'static str>,
    /// Of linearizable reads.
    pub reads: Option<&'static str>,
}

impl Refused {
    /// Both, for one reason.
    pub(crate) const fn both(error: &Error) -> Self {
        let reason = Some(error.reason());
        Self {
            writes: reason,
            reads: reason,
        }
    }
}
