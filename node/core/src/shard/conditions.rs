//! Evaluates a transaction's comparisons against one state of a shard.

use meridian_causal::Sameness;
use meridian_storage::{Read, TolerantRead};

use super::range;
use super::whole::Whole;
use crate::api::transaction::Compare;
use crate::catalog::conflicts::Conflicts;
use crate::catalog::level::Level;
use crate::error::Error;
use crate::shard::versions;
use crate::store::keys::{Place, ShardMetaKey};

/// The settings that determine which versions of a key a comparison sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader {
    /// The keyspace's conflict policy.
    pub conflicts: Conflicts,
    /// The shard's feature level.
    pub level: Level,
    /// The rule for which siblings count as one version.
    pub sameness: Sameness,
}

/// Returns whether all comparisons hold, under the rules for a read and the shard's stored
/// settings.
pub(crate) fn all_hold(read: &dyn Read, place: Place, compare: &[Compare]) -> Result<bool, Error> {
    let meta = ShardMetaKey::newest(read, place)?;
    let reader = Reader {
        conflicts: meta.as_ref().map(|meta| meta.shows).unwrap_or_default(),
        level: meta.map(|meta| meta.level).unwrap_or_default(),
        sameness: Sameness::Content,
    };
    for one in compare {
        if !holds(read, place, one, reader)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether one comparison holds.
pub(crate) fn holds(
    read: &dyn Read,
    place: Place,
    compare: &Compare,
    reader: Reader,
) -> Result<bool, Error> {
    let set = |key: &[u8]| {
        let whole = Whole::logged(read, place);
        let set = if matches!(compare, Compare::Value { .. }) {
            whole.load(key)
        } else {
            whole.load_tolerant(key)
        };
        set.map(|set| reader.conflicts.compared(&set, reader.level).into_owned())
    };
    Ok(match compare {
        Compare::Unchanged { key, stamp } => versions::stamp(read, place, key)? == *stamp,
        Compare::RangeUnchanged {
            from, to, stamp, ..
        } => range::stamp(&TolerantRead(read), place, from, to)? == Some(*stamp),
        Compare::Absent { key } => !set(key)?.has_live(),
        Compare::Exists { key } => set(key)?.has_live(),
        Compare::Value { key, value } => versions::holds_value(&set(key)?, value, reader.sameness),
        Compare::Context { key, context } => set(key)?.is_covered_by(context),
    })
}
