//! The values that a transaction has read, in the form in which they are stored with its op id. A
//! retry of the transaction returns them.

use bytes::Bytes;
use meridian_causal::SiblingSet;
use serde::{Deserialize, Serialize};

use crate::api::transaction::{ActionResult, Transaction, TransactionAction, TransactionPart};
use crate::limits::TRANSACTION_STORED_READS_BYTES_MAX;

/// The bytes that size estimates allow for the lengths of a key and its siblings.
const LENGTHS_BYTES: usize = 8;

/// The keys that one branch of a transaction has read, each with its encoded siblings.
///
/// Invariants:
/// * the keys are sorted and distinct. All reads precede the transaction's writes, so a key has one
///   result;
/// * the size is at most [`TRANSACTION_STORED_READS_BYTES_MAX`]. Larger reads are omitted entirely.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReads(Vec<(Bytes, Bytes)>);

/// The reads of the shards that have prepared a transaction, for each branch that may still run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParticipantReads {
    /// The reads of the `then` branch.
    pub then: StoredReads,
    /// The reads of the `otherwise` branch.
    pub otherwise: StoredReads,
}

impl StoredReads {
    /// Adds `sets`, the results of the reads in `branch`. Returns no reads if the total is too large.
    #[must_use]
    pub fn with_branch(mut self, branch: &[TransactionAction], sets: &[SiblingSet]) -> Self {
        let mut bytes = self.encoded_bytes();
        let reads = branch.iter().filter(|action| !action.is_write());
        for (read, set) in reads.zip(sets) {
            let mut encoded = Vec::new();
            set.encode(&mut encoded);
            bytes += read.key().len() + encoded.len() + LENGTHS_BYTES;
            if bytes > TRANSACTION_STORED_READS_BYTES_MAX {
                return Self::default();
            }
            self.0.push((read.key().clone(), encoded.into()));
        }

        self.0.sort_by(|(one, _), (other, _)| one.cmp(other));
        self.0.dedup_by(|(one, _), (other, _)| one == other);
        self
    }

    /// Returns whether no read is stored.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys that were read.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter().map(|(key, _)| key)
    }

    /// Returns an upper estimate of the encoded size in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let bytes = |(key, set): &(Bytes, Bytes)| key.len() + set.len() + LENGTHS_BYTES;
        self.0.iter().map(bytes).sum()
    }

    /// Returns one result for each action of `branch`, or no results unless all its reads are stored.
    ///
    /// Reads are matched by key, so a different request with the same op id never receives the
    /// value of a key that it did not name.
    pub fn results(&self, branch: &[TransactionAction]) -> Vec<ActionResult> {
        if self.is_empty() {
            return Vec::new();
        }
        let result = |action: &TransactionAction| {
            if action.is_write() || *action == WRITE_PLACEHOLDER {
                return Some(ActionResult::Written(None));
            }
            let position = self.0.binary_search_by(|(key, _)| key.cmp(action.key()));
            let (_, set) = self.0.get(position.ok()?)?;
            SiblingSet::decode_shared(set).ok().map(ActionResult::Read)
        };
        let results: Option<_> = branch.iter().map(result).collect();
        results.unwrap_or_default()
    }
}

impl ParticipantReads {
    /// Returns the reads of the `then` branch if `holds` is set, and otherwise those of the other one.
    pub const fn branch(&self, holds: bool) -> &StoredReads {
        if holds { &self.then } else { &self.otherwise }
    }
}

/// Keeps the position of a write in a [`retry_part`]. No client can read the empty key.
static WRITE_PLACEHOLDER: TransactionAction = TransactionAction::Get { key: Bytes::new() };

/// Returns the part with which the anchor shard responds to the retry of a committed transaction
/// over several shards. It lists the reads of all shards, and cannot change any key.
pub(crate) fn retry_part(transaction: &Transaction) -> TransactionPart {
    let without_writes = |branch: &[TransactionAction]| {
        if branch.iter().all(TransactionAction::is_write) {
            return Vec::new();
        }
        let read = |action: &TransactionAction| {
            if action.is_write() {
                WRITE_PLACEHOLDER.clone()
            } else {
                action.clone()
            }
        };
        branch.iter().map(read).collect()
    };
    TransactionPart {
        compare: Vec::new(),
        then: without_writes(&transaction.then),
        otherwise: without_writes(&transaction.otherwise),
    }
}
