//! What stands in the log of a data group: commands, each a list of operations.
//!
//! A command is proposed by a leader and applied by every replica. Everything `apply` may depend on stands in the
//! command or in the shard's state; no clock, no chance (invariant 10).

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, NotCounted, OpId, VersionVector, ZoneId,
};
use serde::{Deserialize, Serialize};

use crate::api::handover::AdoptOp;
use crate::api::lease::{AcquireOp, LeaseRef};
use crate::api::request::Write;
use crate::api::transaction::TransactionId;
use crate::api::write::{Crowding, Effect, Waiter, WriteIntent};
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::error::Error;
use crate::log::two_phase::{DecideOp, PrepareOp, ResolveOp, TransactOp};
use crate::store::record;

/// Version of the stored form of a [`Command`] that bears the agreed time.
pub const COMMAND_FORMAT: u8 = 2;

/// That of one that does not: of the levels before [`Level::AGREED_TIME`], and of a leader that is not certain of the time.
const FORMAT_WITHOUT_TIME: u8 = 1;

/// One entry of a data group's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The leader's hybrid time when it proposed this; strictly growing along a log.
    pub hlc: Hlc,
    /// What most nodes' clocks said then, in milliseconds since 1970; `None`: the leader was not certain of it. Unlike the hybrid time it
    /// may go back, and a clock that was wrong leaves no trace in it.
    #[serde(skip)]
    pub agreed_ms: Option<u64>,
    /// Applied in order, atomically.
    pub ops: Vec<Op>,
}

impl Command {
    /// The bytes that stand in the log: the format, then the command in postcard.
    pub fn encode(&self) -> Vec<u8> {
        let mut entry = Vec::with_capacity(
            self.ops
                .iter()
                .map(Op::encoded_bytes)
                .sum::<usize>()
                .saturating_add(16),
        );
        let Some(agreed_ms) = self.agreed_ms else {
            entry.push(FORMAT_WITHOUT_TIME);
            return record::append(entry, self);
        };
        entry.push(COMMAND_FORMAT);
        record::append(entry, &(agreed_ms, self))
    }

    /// Whether the bytes of an entry begin with the agreed time.
    pub(crate) fn has_time(entry: &[u8]) -> bool {
        entry.first() == Some(&COMMAND_FORMAT)
    }

    /// Reads what [`Command::encode`] wrote.
    pub fn decode(entry: &[u8]) -> Result<Self, Error> {
        let damaged = |reason: &dyn std::fmt::Display| Error::Corruption {
            detail: format!("cannot decode a log entry: {reason}"),
        };
        match entry.split_first() {
            Some((&FORMAT_WITHOUT_TIME, body)) => {
                record::decode_body(body).map_err(|error| damaged(&error))
            }
            Some((&COMMAND_FORMAT, body)) => {
                let (agreed_ms, command): (u64, Self) =
                    record::decode_body(body).map_err(|error| damaged(&error))?;
                Ok(Self {
                    agreed_ms: Some(agreed_ms),
                    ..command
                })
            }
            Some((format, _)) => Err(damaged(&format!(
                "unsupported format {format} (expected {COMMAND_FORMAT})"
            ))),
            None => Err(damaged(&"the entry is empty")),
        }
    }
}

impl Op {
    /// About how many bytes it takes in the log, rather too many than too few: what an entry is filled by.
    pub fn encoded_bytes(&self) -> usize {
        let variable = match self {
            Self::Write(write) => write.variable_bytes(),
            Self::Merge { effects, .. } => effects.iter().map(Effect::encoded_bytes).sum(),
            Self::CompareBegin { snapshot, .. } | Self::CompareEnd { snapshot } => {
                snapshot.len() * DOT_BYTES
            }
            Self::CompareJoin {
                snapshot,
                from,
                to,
                states,
            } => joined_bytes(snapshot, (from, to), states),
            Self::CompareJoinAt(join) => {
                joined_bytes(&join.snapshot, (&join.from, &join.to), &join.states)
            }
            Self::CompareRemember {
                snapshot,
                operations,
                ..
            } => {
                let bytes = |(id, record): &(Bytes, Bytes)| id.len() + record.len() + DOT_BYTES;
                snapshot.len() * DOT_BYTES + operations.iter().map(bytes).sum::<usize>()
            }
            Self::Trim { through } | Self::Found { base: through } => through.len() * DOT_BYTES,
            Self::DropTombstones { keys } => keys
                .iter()
                .map(|(key, dots)| key.len() + (1 + dots.len()) * DOT_BYTES)
                .sum(),
            Self::Transact(op) => op.part.encoded_bytes(),
            Self::Prepare(op) => op.part.encoded_bytes(),
            Self::Decide(op) => op.part.encoded_bytes() + op.others.len() * 3,
            Self::Adopt(op) => op.encoded_bytes(),
            Self::Forget { ids } => ids.len() * DOT_BYTES,
            Self::EvictOpIds { .. }
            | Self::Quarantine { .. }
            | Self::TakeIncarnation { .. }
            | Self::Seal { .. }
            | Self::SealKeepingLeases { .. }
            | Self::Unseal { .. }
            | Self::Rise { .. }
            | Self::Backup(_)
            | Self::Conflicts(_)
            | Self::Forgot { .. }
            | Self::Fence { .. }
            | Self::Resolve(_) => 0,
            Self::Degrade { short } => short.len() * DOT_BYTES,
            Self::LeaseAcquire(acquire) => acquire.name.len(),
            Self::LeaseEnd { leases, .. } => leases.iter().map(LeaseRef::encoded_bytes).sum(),
            Self::LeasedWrite { lease, write, .. } => {
                lease.encoded_bytes() + write.variable_bytes()
            }
            Self::LeaseGone { lease } => lease.encoded_bytes(),
            Self::Expire { keys } | Self::DropLost { keys } | Self::Lost { keys } => keys
                .iter()
                .map(|(key, dots)| key.len() + (1 + dots.len()) * DOT_BYTES)
                .sum(),
        };
        FIXED_BYTES + variable
    }
}

/// Bytes of everything in an operation or effect that has a fixed size, with lengths and tags.
const FIXED_BYTES: usize = 128;

/// Bytes of a dot, or of an entry of a vector.
const DOT_BYTES: usize = 20;

fn joined_bytes(
    snapshot: &VersionVector,
    (from, to): (&Bytes, &Bytes),
    states: &[(Bytes, Bytes)],
) -> usize {
    let states = states.iter();
    let states = states.map(|(key, set)| key.len() + set.len() + DOT_BYTES);
    snapshot.len() * DOT_BYTES + from.len() + to.len() + states.sum::<usize>()
}

fn context_bytes(context: &CausalContext) -> usize {
    (context.vector().len() + context.dots().len()) * DOT_BYTES
}

fn content_bytes(content: &Content) -> usize {
    content.size_bytes()
}

impl WriteOp {
    fn variable_bytes(&self) -> usize {
        let context = match &self.intent {
            WriteIntent::Context(context) | WriteIntent::IfContext(context) => {
                context_bytes(context)
            }
            WriteIntent::IfValue(value) => value.len(),
            WriteIntent::Blind | WriteIntent::Overwrite | WriteIntent::IfAbsent => 0,
        };
        self.key.len() + content_bytes(&self.content) + context
    }
}

impl Effect {
    /// Whether it belongs to the same transaction as the effect before it: the two travel together.
    pub fn continues(&self, before: &Self) -> bool {
        self.transaction.is_some() && self.transaction == before.transaction
    }

    /// About how many bytes it takes, rather too many than too few.
    pub fn encoded_bytes(&self) -> usize {
        FIXED_BYTES + self.key.len() + content_bytes(&self.content) + context_bytes(&self.replaced)
    }
}

/// One operation of a command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Op {
    /// A client's put or delete.
    Write(WriteOp),
    /// Effects of one incarnation received from another zone, contiguous from counter `first` (protocol rule 8).
    Merge {
        /// Whose effects.
        incarnation: Incarnation,
        /// Counter of the first effect.
        first: u64,
        /// Effects of the counters `first, first + 1, …`.
        effects: Vec<Effect>,
    },
    /// This shard starts to catch up by comparing with `source`, whose view holds `snapshot` (protocol rule 11).
    /// Until [`Op::CompareEnd`], merges of incarnations that `snapshot` is ahead of have no effect.
    CompareBegin {
        /// The zone compared with.
        source: ZoneId,
        /// What that zone's view had received.
        snapshot: VersionVector,
    },
    /// Joins the whole key states that `source` holds in `[from, to)`; a key of ours in the range that is not among
    /// `states` is joined with an empty set. No effect unless anti-entropy with this `snapshot` is under way.
    CompareJoin {
        /// Names the round of anti-entropy.
        snapshot: VersionVector,
        /// First key of the range.
        from: Bytes,
        /// End of the range, exclusive; empty means to the end of the shard.
        to: Bytes,
        /// Key and encoded sibling set, sorted by key.
        states: Vec<(Bytes, Bytes)>,
    },
    /// Every range is joined: the shard's vector becomes the maximum of itself and `snapshot`.
    CompareEnd {
        /// Names the round of anti-entropy.
        snapshot: VersionVector,
    },
    /// Drops outbox effects at or below `through`: every zone has them, or the outbox is past its bound.
    Trim {
        /// Per incarnation, the last counter to drop.
        through: VersionVector,
    },
    /// Drops keys that hold nothing but these tombstones, known to every zone (protocol rule 13).
    DropTombstones {
        /// Keys and the dots of all their tombstones.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// Forgets op ids that entered at or before log index `through_index`. The shard's floor rises to
    /// `floor_ms` first (protocol rule 16).
    EvictOpIds {
        /// Last log index whose op ids go.
        through_index: u64,
        /// Stamps below this are answered `OUTCOME_UNKNOWN` from now on.
        floor_ms: u64,
    },
    /// The store under this group is an old copy: writes of `incarnation` beyond `resume` were made here after it came
    /// back, and other zones may hold others with the same dots (protocol rule 5).
    Quarantine {
        /// The incarnation this is said of; no effect on a group that has another.
        incarnation: Incarnation,
        /// The last counter of the copy.
        resume: u64,
    },
    /// A group in quarantine goes on as `new`, and so do its writes since it came back.
    TakeIncarnation {
        /// The incarnation left; no effect on a group that has another.
        old: Incarnation,
        /// The one the control group gave.
        new: Incarnation,
    },
    /// A transaction in this shard alone.
    Transact(Box<TransactOp>),
    /// A part of a transaction that another shard decides.
    Prepare(Box<PrepareOp>),
    /// The part of the shard that decides.
    Decide(Box<DecideOp>),
    /// What becomes of a prepared part.
    Resolve(ResolveOp),
    /// Decisions that every part has followed.
    Forget {
        /// The attempts.
        ids: Vec<TransactionId>,
    },
    /// Somebody wants a lease.
    LeaseAcquire(AcquireOp),
    /// Leases end: their holders give them up, or their time is over. Those that stand no longer are left alone.
    LeaseEnd {
        /// The leases.
        leases: Vec<LeaseRef>,
        /// Who waits for the outcome; nobody when the time was over.
        waiter: Option<Waiter>,
    },
    /// A client's write that is to vanish with a lease.
    LeasedWrite {
        /// The lease.
        lease: LeaseRef,
        /// The lease is one of this shard.
        home: bool,
        /// The write.
        write: WriteOp,
    },
    /// A lease of another shard stands no longer: what was attached to it here vanishes.
    LeaseGone {
        /// The lease.
        lease: LeaseRef,
    },
    /// The keyspace moves on: no more writes of clients (`shard::seal`). Repeated until nothing is attached to a lease.
    Seal {
        /// The round of sealing ([`Alter::sealing`](crate::catalog::Alter)).
        round: u64,
    },
    /// It does not move on after all.
    Unseal {
        /// A later revision of the catalog, by which no such round is under way. No effect on a shard that was sealed by
        /// that one or a later one.
        revision: u64,
    },
    /// These versions are past their time, by the leader's clock (protocol rule 4).
    Expire {
        /// Keys and the dots of the versions.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// `ack = all` is relaxed to a majority while these zones are missing; none: it is in force again (protocol rule 20).
    Degrade {
        /// The zones, ascending.
        short: Vec<ZoneId>,
    },
    /// Operations that the view compared with remembers, and this shard may not. No effect unless anti-entropy with this
    /// `snapshot` is under way.
    CompareRemember {
        /// Names the round of anti-entropy.
        snapshot: VersionVector,
        /// Stamps below this are forgotten from now on.
        floor_ms: u64,
        /// Op ids, 16 bytes each, and the records of what they did.
        operations: Vec<(Bytes, Bytes)>,
    },
    /// The shard was made of a promoted mirror and holds all of it: whatever comes from elsewhere beyond this vector is a
    /// write that the mirror lacked, and is listed (`shard::returned`). No effect on a shard that has a base.
    Found {
        /// What the mirror's generation had received.
        base: VersionVector,
    },
    /// The cluster has risen to this feature level, and the log follows: entries after this one are applied by it.
    Rise {
        /// The level.
        level: Level,
    },
    /// As [`Op::CompareJoin`]; and what one side has expired too early lives on as the other side has it (protocol rule 4).
    CompareJoinAt(Box<JoinAt>),
    /// What a backup tells the shard. No effect below the feature level of backups.
    Backup(BackupNote),
    /// What writers are shown of conflicts from here on.
    Conflicts(Conflicts),
    /// Versions that have lost, and were kept for their time. No effect on those that have not lost.
    DropLost {
        /// Keys and the dots of the versions.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// These versions have lost, and every zone has what has won: the time for which they are kept begins. No effect on those that have
    /// not lost, nor below [`Level::AGREED_TIME`].
    Lost {
        /// Keys and the dots of the versions.
        keys: Vec<(Bytes, Vec<Dot>)>,
    },
    /// What was done before this was done on a disk that is lost, or after this store was copied.
    Forgot {
        /// Operations stamped before this that are not remembered are answered `OUTCOME_UNKNOWN` from now on.
        before_ms: u64,
    },
    /// A zone is lost for good (`shard::retired`).
    Fence {
        /// The last incarnation of its group.
        incarnation: Incarnation,
        /// What is known of its writes.
        fence: Fence,
    },
    /// Like [`Op::Seal`], but keys stay attached to their leases, which the successor adopts. From [`Level::HANDOVER`] on.
    SealKeepingLeases {
        /// The sealing round.
        round: u64,
    },
    /// Adopts a page of an old group's transaction op ids and leases (`shard::handover`). From [`Level::HANDOVER`] on.
    Adopt(Box<AdoptOp>),
}

/// What is known of the writes of a zone that is lost for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fence {
    /// No more of them are taken, but by comparing with zones that are left.
    Open,
    /// What has been received is all that anybody has.
    Last,
    /// All zones have that, and nobody keeps anything for the lost one. No effect before [`Fence::Last`].
    Gone,
}

/// What a backup tells a shard (`shard::gone`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupNote {
    /// One begins: keys that go are noted from now on.
    Begins,
    /// One is whole.
    Whole {
        /// What went by this log index is forgotten.
        through: u64,
        /// When its cut was taken, in milliseconds since 1970.
        cut_ms: u64,
    },
}

/// The whole key states that another zone holds in a range, and what time it is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JoinAt {
    /// Versions that end later than this, by the agreed clock, were to live on.
    pub ends_after_ms: u64,
    /// Names the round of anti-entropy.
    pub snapshot: VersionVector,
    /// First key of the range.
    pub from: Bytes,
    /// End of the range, exclusive; empty means to the end of the shard.
    pub to: Bytes,
    /// Key and encoded sibling set, sorted by key.
    pub states: Vec<(Bytes, Bytes)>,
}

/// A client's write as it stands in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteOp {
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
    /// Who waits for the outcome. Replicas other than that node ignore it.
    pub waiter: Waiter,
}

impl WriteOp {
    /// A write that is proposed, and who waits for it.
    pub(crate) fn of(write: Write, waiter: Waiter) -> Self {
        Self {
            key: write.key,
            content: write.content,
            intent: write.intent,
            op_id: write.op_id,
            expires_at_ms: write.expires_at_ms,
            waiter,
        }
    }
}

/// What became of one [`Op::Write`], decided in apply.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteOutcome {
    /// It took effect now, or a write with the same op id did before: `repeated`.
    Written {
        /// The dot it got.
        dot: Dot,
        /// The context the client may go on with (protocol rule 1).
        context: CausalContext,
        /// True when an earlier attempt had already taken effect.
        repeated: bool,
        /// Of an add: the sum, as this zone knows it.
        number: Option<i64>,
    },
    /// The condition did not hold. No effect.
    VersionMismatch {
        /// Context of what was found.
        found: CausalContext,
    },
    /// The op id's stamp is below the shard's floor: whether an earlier attempt took effect is forgotten.
    OutcomeUnknown,
    /// The same op id was used for another key before. No effect of this one.
    OpIdReused,
    /// Nothing can be added to what the key holds, or kept of it. No effect.
    NotCounted(NotCounted),
    /// The key would hold more siblings than the limit, or larger ones. No effect.
    Crowded(Crowding),
    /// The key is part of a prepared transaction. No effect; to be proposed again once that is resolved.
    Locked,
    /// The lease it was to be attached to does not stand. No effect.
    LeaseNotFound,
    /// The shard is sealed. No effect here.
    Moving,
}

impl WriteOutcome {
    /// What the key held has decided it, just now.
    pub(crate) const fn is_judged(&self) -> bool {
        match self {
            Self::Written { repeated, .. } => !*repeated,
            Self::VersionMismatch { .. } | Self::NotCounted(_) | Self::Crowded(_) => true,
            Self::OutcomeUnknown
            | Self::OpIdReused
            | Self::Locked
            | Self::LeaseNotFound
            | Self::Moving => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::ids::RequestId;
    use meridian_causal::TransactionTag;
    use proptest::prelude::*;

    fn write(key: Bytes, value: Option<Bytes>, intent: WriteIntent) -> Op {
        Op::Write(WriteOp {
            key,
            content: value.map_or(Content::Tombstone, Content::Value),
            intent,
            op_id: OpId {
                stamp_ms: 7,
                id: u128::MAX,
            },
            expires_at_ms: Some(9),
            waiter: Waiter {
                node: NodeId(3),
                boot: 4,
                ticket: RequestId(5),
            },
        })
    }

    fn leased_write(lease: LeaseRef, key: Bytes) -> Op {
        let Op::Write(write) = write(key.clone(), Some(key), WriteIntent::Blind) else {
            panic!("a write is a write");
        };
        Op::LeasedWrite {
            lease,
            home: true,
            write,
        }
    }

    fn every_op(key: &Bytes, counter: u64) -> Vec<Op> {
        let incarnation = Incarnation::new(ZoneId(2), counter);
        let dot = Dot::new(incarnation, counter.max(1));
        let snapshot = VersionVector::from_iter([(incarnation, counter.max(1))]);
        let context = CausalContext::from_dot(dot);
        let effect = Effect {
            key: key.clone(),
            content: Content::Value(key.clone()),
            replaced: context.clone(),
            written_at: Hlc(counter),
            expires_at_ms: None,
            op_id: None,
            transaction: Some(TransactionTag { id: 1, parts: 2 }),
        };
        let (from, to, states) = (key.clone(), Bytes::new(), vec![(key.clone(), key.clone())]);
        [
            write(key.clone(), None, WriteIntent::Blind),
            write(
                key.clone(),
                Some(key.clone()),
                WriteIntent::Context(context.clone()),
            ),
            write(
                key.clone(),
                Some(Bytes::new()),
                WriteIntent::IfContext(context),
            ),
            Op::Merge {
                incarnation,
                first: counter,
                effects: vec![effect],
            },
            Op::CompareBegin {
                source: ZoneId(1),
                snapshot: snapshot.clone(),
            },
            Op::CompareJoin {
                snapshot: snapshot.clone(),
                from,
                to,
                states,
            },
            Op::CompareEnd {
                snapshot: snapshot.clone(),
            },
            Op::CompareRemember {
                snapshot: snapshot.clone(),
                floor_ms: counter,
                operations: vec![(key.clone(), key.clone())],
            },
            Op::Trim { through: snapshot },
            Op::DropTombstones {
                keys: vec![(key.clone(), vec![dot])],
            },
            Op::EvictOpIds {
                through_index: counter,
                floor_ms: counter,
            },
            Op::Quarantine {
                incarnation,
                resume: counter,
            },
            Op::TakeIncarnation {
                old: incarnation,
                new: incarnation,
            },
        ]
        .into_iter()
        .chain(later_ops(key, counter, dot))
        .collect()
    }

    fn later_ops(key: &Bytes, counter: u64, dot: Dot) -> Vec<Op> {
        let lease = LeaseRef {
            name: key.clone(),
            token: counter,
        };
        vec![
            Op::LeaseAcquire(AcquireOp {
                name: key.clone(),
                ttl_ms: counter,
                owner: u128::MAX,
                waiter: Waiter::default(),
            }),
            Op::LeaseEnd {
                leases: vec![lease.clone(), lease.clone()],
                waiter: Some(Waiter::default()),
            },
            leased_write(lease.clone(), key.clone()),
            Op::LeaseGone { lease },
            Op::Expire {
                keys: vec![(key.clone(), vec![dot, dot])],
            },
            Op::Rise {
                level: Level::NEWEST,
            },
            Op::Backup(BackupNote::Begins),
            Op::Conflicts(Conflicts::Newest { keep_ms: counter }),
            Op::DropLost {
                keys: vec![(key.clone(), vec![dot, dot])],
            },
            Op::Lost {
                keys: vec![(key.clone(), vec![dot, dot])],
            },
            Op::Forgot { before_ms: counter },
            Op::Fence {
                incarnation: dot.incarnation,
                fence: Fence::Gone,
            },
            Op::Backup(BackupNote::Whole {
                through: counter,
                cut_ms: counter,
            }),
            Op::CompareJoinAt(Box::new(JoinAt {
                ends_after_ms: counter,
                snapshot: VersionVector::from_iter([(dot.incarnation, dot.counter)]),
                from: key.clone(),
                to: key.clone(),
                states: vec![(key.clone(), key.clone())],
            })),
        ]
    }

    proptest! {
        #[test]
        fn a_command_reads_back_and_one_cut_short_is_refused(
            key in prop::collection::vec(any::<u8>(), 0..40), counter: u64, agreed_ms: Option<u64>,
        ) {
            let command = Command { hlc: Hlc(counter), agreed_ms, ops: every_op(&Bytes::from(key), counter) };
            let entry = command.encode();
            prop_assert_eq!(Command::decode(&entry), Ok(command));
            for end in 0..entry.len() {
                let cut = Command::decode(&entry[..end]);
                let refused = matches!(cut, Err(Error::Corruption { .. }));
                prop_assert!(refused);
            }
        }

        #[test]
        fn foreign_bytes_never_panic(mut entry: Vec<u8>) {
            let _decided = Command::decode(&entry).is_ok();
            if let Some(format) = entry.first_mut() {
                *format = COMMAND_FORMAT;
            }
            let _decided = Command::decode(&entry).is_ok();
        }
    }

    #[test]
    fn an_entry_of_another_format_is_refused_by_number() {
        let detail = "cannot decode a log entry: unsupported format 9 (expected 2)".to_owned();
        assert_eq!(
            Command::decode(&[9, 1, 1]),
            Err(Error::Corruption { detail })
        );
        let mut trailing = Command {
            hlc: Hlc(1),
            agreed_ms: None,
            ops: vec![],
        }
        .encode();
        trailing.push(0);
        assert!(Command::decode(&trailing).is_err());
    }

    #[test]
    fn the_estimate_of_an_operations_bytes_is_not_below_them() {
        for op in every_op(&Bytes::from(vec![1; 500]), 1 << 40) {
            let bytes = Command {
                hlc: Hlc(u64::MAX),
                agreed_ms: Some(u64::MAX),
                ops: vec![op.clone()],
            }
            .encode()
            .len();
            assert!(
                (bytes..bytes + 250).contains(&op.encoded_bytes()),
                "{:.40}",
                format!("{op:?}")
            );
        }
    }
}
