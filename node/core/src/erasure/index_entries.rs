//! Finds the traces of a prefix in secondary indexes that outlast its keys: the cursor of a build, and the entries of
//! values that were unreadable when they were replaced. All other entries are deleted with their keys.

use bytes::Bytes;
use meridian_storage::Read;

use super::survey::{ShardSurvey, visit};
use crate::api::erasure::Trace;
use crate::error::Error;
use crate::indexes::position::Position;
use crate::store::keys::{IndexEntryKey, ShardMetaKey, ShardPrefix};

pub(super) fn find(
    read: &dyn Read,
    shard: ShardPrefix,
    prefix: &[u8],
    survey: &mut ShardSurvey,
) -> Result<(), Error> {
    let meta = ShardMetaKey::load_latest(read, shard)?;
    for state in meta.iter().flat_map(|meta| &meta.indexes.all) {
        survey.key_records += u64::from(
            state
                .cursor
                .as_ref()
                .is_some_and(|cursor| cursor.starts_with(prefix)),
        );
        if !state.has_obsolete_entries {
            continue;
        }

        visit(
            read,
            &IndexEntryKey::all(shard, state.index.id),
            |store_key, _| {
                let position = IndexEntryKey::position(store_key)?;
                if Position::parse(&state.index.definition, position)?
                    .key
                    .starts_with(prefix)
                {
                    survey.key_records += 1;
                    survey.list(Trace::IndexEntry(
                        state.index.id,
                        Bytes::copy_from_slice(position),
                    ));
                }
                Ok(())
            },
        )?;
    }
    Ok(())
}
