//! Creates and drops the indexes of a shard, and adds the existing keys to a new one, a page per log entry.

use std::ops::ControlFlow;

use az::SaturatingAs;
use meridian_storage::{Read, prefix_end};

use super::{entries_of_record, maintenance};
use crate::api::index_query::IndexSize;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::indexes::{Index, IndexId};
use crate::error::Error;
use crate::limits::INDEX_BUILD_KEY_BYTES;
use crate::log::command::Op;
use crate::shard::applier::Applier;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::records::versions::RecordVisitor;
use crate::store::keys::{IndexEntryKey, ShardPrefix, VersionKey, successor};
use crate::store::shard_indexes::{ShardIndex, ShardIndexes};

/// Applies [`Op::SetIndexes`].
pub(in crate::shard) fn set_indexes(
    applier: &mut Applier<'_, '_, '_>,
    revision: u64,
    indexes: &[Index],
) -> Result<(), Error> {
    let is_stale = revision <= applier.meta.indexes.revision
        && !applier.injected_bugs.indexes.follow_stale_catalog.is_on();
    if is_stale || applier.meta.feature_level < FeatureLevel::INDEXES {
        return Ok(());
    }
    maintenance::write_changes(applier)?;

    let old = std::mem::take(&mut applier.meta.indexes);
    for dropped in old
        .all
        .iter()
        .filter(|state| !indexes.contains(&state.index))
    {
        let (from, to) = IndexEntryKey::all(applier.prefix, dropped.index.id);
        applier.work.delete_range(from, to);
    }

    let has_keys = applier.meta.keys > 0;
    let new_state = |index: &Index| ShardIndex {
        index: index.clone(),
        cursor: has_keys.then(|| index.definition.key_prefix(None)),
        size: IndexSize::default(),
        has_obsolete_entries: false,
    };
    let all = indexes.iter().map(|index| {
        old.get(index.id)
            .cloned()
            .unwrap_or_else(|| new_state(index))
    });
    applier.meta.indexes = ShardIndexes {
        revision,
        all: all.collect(),
    };
    Ok(())
}

/// Applies [`Op::BuildIndex`].
pub(in crate::shard) fn add_keys(
    applier: &mut Applier<'_, '_, '_>,
    id: IndexId,
    keys: u32,
) -> Result<(), Error> {
    maintenance::write_changes(applier)?;
    let mut indexes = applier.meta.indexes.all.iter().enumerate();
    let Some((slot, state)) = indexes.find(|(_, state)| state.index.id == id) else {
        return Ok(());
    };

    let reader = LogicalKeyReader::as_logged(applier.work, applier.prefix);
    let (mut entries, mut visited, mut cursor) = (Vec::new(), 0, None);
    visit_remaining(reader, state, &mut |store_key, record| {
        entries.extend(entries_of_record(
            reader,
            &state.index,
            (store_key, record),
        )?);
        visited += 1;
        if visited < keys {
            return Ok(ControlFlow::Continue(()));
        }
        cursor = Some(successor(VersionKey::user_key(store_key)?));
        Ok(ControlFlow::Break(()))
    })?;

    for store_key in entries {
        maintenance::put_entry(applier, slot, store_key);
    }
    if let Some(state) = applier.meta.indexes.all.get_mut(slot) {
        state.cursor = cursor;
    }
    Ok(())
}

/// Returns the next step of a build, and subtracts its keys from `budget`, which must be positive.
///
/// It reads the values of the step. Damage then fails here, instead of stopping the replica that applies the step.
pub(crate) fn plan_step(
    read: &dyn Read,
    shard: ShardPrefix,
    state: &ShardIndex,
    budget: &mut usize,
) -> Result<Op, Error> {
    let mut keys = 0_usize;
    visit_remaining(
        LogicalKeyReader::as_logged(read, shard),
        state,
        &mut |_, record| {
            keys += 1;
            *budget = budget.saturating_sub(record.len().div_ceil(INDEX_BUILD_KEY_BYTES));
            Ok(if *budget == 0 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            })
        },
    )?;

    // The rest of the budget is for keys that arrive before the step is applied. They would otherwise need another.
    let (id, keys) = (state.index.id, (keys + *budget).saturating_as());
    Ok(Op::BuildIndex { id, keys })
}

/// Visits the records of the keys that a build has not reached.
fn visit_remaining(
    reader: LogicalKeyReader<'_>,
    state: &ShardIndex,
    visit: &mut RecordVisitor<'_>,
) -> Result<(), Error> {
    let Some(cursor) = &state.cursor else {
        return Ok(());
    };
    let prefix = state.index.definition.key_prefix(None);
    let end = (!prefix.is_empty()).then(|| prefix_end(&prefix));
    reader.scan((cursor, end.as_deref()), visit)
}
