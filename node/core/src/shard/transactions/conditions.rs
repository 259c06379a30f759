//! Evaluates a transaction's comparisons against one state of a shard.

use meridian_causal::SiblingDedup;
use meridian_storage::{Read, TolerantRead};

use super::range_reads;
use crate::api::field_selection::FieldSelection;
use crate::api::transaction::TransactionComparison;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::collections::{is_rejection, results_of_read};
use crate::error::Error;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::records::versions;
use crate::store::keys::{ShardMetaKey, ShardPrefix};

/// The settings that determine which versions of a key a transaction's comparison sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CompareRules {
    /// The keyspace's conflict policy.
    pub conflict_policy: ConflictPolicy,
    /// The shard's feature level.
    pub feature_level: FeatureLevel,
    /// The rule for when several siblings count as one version in a comparison of values.
    pub dedup: SiblingDedup,
}

/// Returns whether all of a transaction's comparisons hold, for a check that is served as a read.
/// Uses the shard's stored conflict policy and feature level, and counts siblings with equal
/// content as one version.
pub(crate) fn all_hold(
    read: &dyn Read,
    prefix: ShardPrefix,
    comparisons: &[TransactionComparison],
) -> Result<bool, Error> {
    let meta = ShardMetaKey::load_latest(read, prefix)?;
    let rules = CompareRules {
        conflict_policy: meta
            .as_ref()
            .map(|meta| meta.conflict_policy)
            .unwrap_or_default(),
        feature_level: meta.map(|meta| meta.feature_level).unwrap_or_default(),
        dedup: SiblingDedup::Content,
    };
    for comparison in comparisons {
        if !holds(read, prefix, comparison, rules)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether one of a transaction's comparisons, such as "this key exists", holds in the
/// shard's state.
pub(crate) fn holds(
    read: &dyn Read,
    prefix: ShardPrefix,
    compare: &TransactionComparison,
    rules: CompareRules,
) -> Result<bool, Error> {
    let set = |key: &[u8]| {
        let key_reader = LogicalKeyReader::as_logged(read, prefix);
        let set = if matches!(compare, TransactionComparison::Value { .. }) {
            key_reader.load(key)
        } else {
            key_reader.load_tolerant(key)
        };
        set.map(|set| {
            rules
                .conflict_policy
                .for_condition(&set, rules.feature_level)
                .into_owned()
        })
    };
    Ok(match compare {
        TransactionComparison::Unchanged { key, stamp } => {
            versions::last_change_index(read, prefix, key)? == *stamp
        }
        TransactionComparison::RangeUnchanged {
            from, to, stamp, ..
        } => range_reads::stamp(&TolerantRead(read), prefix, from, to)? == Some(*stamp),
        TransactionComparison::Anchor { .. } => true,
        TransactionComparison::Absent { key } => !set(key)?.has_live(),
        TransactionComparison::Exists { key } => set(key)?.has_live(),
        TransactionComparison::Value { key, value } => {
            versions::has_single_value(&set(key)?, value, rules.dedup)
        }
        TransactionComparison::Context { key, context } => set(key)?.is_covered_by(context),
        TransactionComparison::Members { key, ops, digest } => {
            let selection = FieldSelection::Members(ops.clone());
            let level = rules.feature_level;
            let reader = LogicalKeyReader {
                level,
                ..LogicalKeyReader::as_logged(read, prefix)
            };
            let stored = reader.load_stamped(key, Some(&selection));
            match stored
                .and_then(|(_, set)| results_of_read(&rules.conflict_policy.read(&set), ops, level))
            {
                Err(error) if is_rejection(&error) => false,
                results => results?.iter().fold(0, meridian_causal::results_digest) == *digest,
            }
        }
    })
}
