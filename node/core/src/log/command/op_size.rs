//! Estimates the encoded size of operations, with which a leader bounds the size of an entry.

use bytes::Bytes;
use meridian_causal::{CausalContext, Content, VersionVector};

use super::{Op, WriteOp};
use crate::api::lease::LeaseRef;
use crate::api::write::{Effect, WriteIntent};

impl Op {
    /// Returns an upper estimate of the encoded size in bytes. Used to decide how many operations
    /// fit in one entry.
    #[expect(clippy::too_many_lines, reason = "one arm for each operation")]
    pub fn encoded_bytes(&self) -> usize {
        let variable = match self {
            Self::Write(write) => write.variable_bytes(),
            Self::Merge { effects, .. } => effects.iter().map(Effect::encoded_bytes).sum(),
            Self::AntiEntropyBegin { snapshot, .. } | Self::AntiEntropyEnd { snapshot } => {
                snapshot.len() * DOT_BYTES
            }
            Self::AntiEntropyJoin {
                snapshot,
                from,
                to,
                states,
            } => join_op_bytes(snapshot, (from, to), states),
            Self::AntiEntropyJoinAt(join) | Self::AntiEntropyCopy(join) => {
                join_op_bytes(&join.snapshot, (&join.from, &join.to), &join.states)
            }
            Self::AntiEntropyOpIds {
                snapshot,
                operations,
                ..
            } => op_ids_bytes(snapshot, operations),
            Self::StagePage(op) => op.records.len(),
            Self::SetIndexes { indexes, .. } => indexes
                .iter()
                .map(|index| index.definition.size_bytes())
                .sum(),
            Self::TrimOutbox { through } | Self::SetPromotionBase { base: through } => {
                through.len() * DOT_BYTES
            }
            Self::Transact(op) => op.part.encoded_bytes(),
            Self::Prepare(op) | Self::PrepareBranches(op, _) => op.part.encoded_bytes(),
            Self::Decide(op) => op.part.encoded_bytes() + op.others.len() * 3,
            Self::DecideWithReads(op, reads, _) => {
                let reads = reads.then.encoded_bytes() + reads.otherwise.encoded_bytes();
                op.part.encoded_bytes() + op.others.len() * 3 + reads
            }
            Self::Adopt(op) => op.encoded_bytes(),
            Self::Inherit(page) => page.encoded_bytes(),
            Self::Erase(removal, _) => removal.size_bytes(),
            Self::TrimOutboxKeepingTimes(op) => {
                (op.through.len() + op.first_missing.len() + 1) * DOT_BYTES
            }
            Self::ForgetDecisions { ids } => ids.len() * DOT_BYTES,
            Self::EvictOpIds { .. }
            | Self::Quarantine { .. }
            | Self::TakeIncarnation { .. }
            | Self::Seal { .. }
            | Self::SealKeepingLeases { .. }
            | Self::Unseal { .. }
            | Self::RaiseLevel { .. }
            | Self::Backup(_)
            | Self::SetConflictPolicy(_)
            | Self::MarkOpIdsLost { .. }
            | Self::InstallPages
            | Self::DropInheritance
            | Self::CountLiveBytes
            | Self::BuildIndex { .. }
            | Self::Fence { .. }
            | Self::Resolve(_) => 0,
            Self::Degrade { zones } => zones.len() * DOT_BYTES,
            Self::LeaseAcquire(acquire) => acquire.name.len(),
            Self::LeaseEnd { leases, .. } => leases.iter().map(LeaseRef::encoded_bytes).sum(),
            Self::LeasedWrite { lease, write, .. } => {
                lease.encoded_bytes() + write.variable_bytes()
            }
            Self::RemoteLeaseEnded { lease } => lease.encoded_bytes(),
            Self::RemoveStrandedTombstones { tombstones } => tombstones_bytes(tombstones),
            Self::DropTombstones { keys }
            | Self::Expire { keys }
            | Self::DropLwwLosers { keys }
            | Self::MarkLwwLosers { keys } => keys
                .iter()
                .map(|(key, dots)| key.len() + (1 + dots.len()) * DOT_BYTES)
                .sum(),
        };
        FIXED_BYTES + variable
    }
}

fn tombstones_bytes<T>(tombstones: &[(Bytes, T)]) -> usize {
    tombstones
        .iter()
        .map(|(key, _)| key.len() + 2 * DOT_BYTES)
        .sum()
}

fn op_ids_bytes(snapshot: &VersionVector, operations: &[(Bytes, Bytes)]) -> usize {
    let bytes = |(id, record): &(Bytes, Bytes)| id.len() + record.len() + DOT_BYTES;
    snapshot.len() * DOT_BYTES + operations.iter().map(bytes).sum::<usize>()
}

/// Bytes that size estimates allow for all fixed-size fields of a log operation or a replicated
/// write, including lengths and tags.
const FIXED_BYTES: usize = 128;

/// Bytes that size estimates allow for a dot, or for one entry of a version vector.
const DOT_BYTES: usize = 20;

fn join_op_bytes(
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
            WriteIntent::Context(context)
            | WriteIntent::IfContext(context)
            | WriteIntent::BlindAfter(context)
            | WriteIntent::OverwriteAfter(context) => context_bytes(context),
            WriteIntent::IfValue(value) => value.len(),
            WriteIntent::IfWithin(bounds) => crate::api::write::SumBounds::encoded_bytes(bounds),
            WriteIntent::Blind | WriteIntent::Overwrite | WriteIntent::IfAbsent => 0,
        };
        self.key.len() + content_bytes(&self.content) + context
    }
}

impl Effect {
    /// Returns an upper estimate of the encoded size in bytes.
    pub fn encoded_bytes(&self) -> usize {
        FIXED_BYTES + self.key.len() + content_bytes(&self.content) + context_bytes(&self.replaced)
    }
}
