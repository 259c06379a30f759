//! Maintains the summary of a map, such as the number and size of its fields, which is stored in
//! the record of the map's key. It is updated on every change to a subkey, whatever the origin of
//! the change.

use meridian_causal::{CollectionKind, Hlc, SiblingSet, Subkey, SubkeyKind};

use crate::error::Error;
use crate::shard::applier::Applier;
use crate::shard::records::collection_reader::visible_field_bytes;
use crate::shard::records::versions::adjust_total;
use crate::store::keys::{SubkeySummary, VersionKey};

impl SubkeySummary {
    /// Returns `false` if every record of the map is a visible field, so that none is its expiry time.
    pub(in crate::shard) const fn may_have_expiry(self) -> bool {
        self.is_recounting || self.records != self.fields
    }

    /// Adjusts the totals for a field that changes between `sets`, which have no cleared versions.
    /// Returns whether the field is now visible, if that has changed.
    pub(super) fn apply_field_change(
        &mut self,
        name: &[u8],
        sets: [&SiblingSet; 2],
    ) -> Option<bool> {
        let [before, after] = sets.map(|set| visible_field_bytes(name, set, self.cutoff_ms));
        adjust_total(
            &mut self.fields,
            before.is_some().into(),
            after.is_some().into(),
        );
        adjust_total(&mut self.bytes, before.unwrap_or(0), after.unwrap_or(0));
        Some(after.is_some()).filter(|is_visible| *is_visible != before.is_some())
    }
}

impl Applier<'_, '_, '_> {
    /// Updates a map's summary, such as its field count and size, after the record of one of its
    /// subkeys was written or dropped. `sets` has the subkey's sibling set before and after the change.
    pub(in crate::shard) fn update_map_summary(
        &mut self,
        subkey: Subkey<'_>,
        sets: [Option<&SiblingSet>; 2],
    ) -> Result<(), Error> {
        let mut state = self.load_key(subkey.key)?;
        let old_summary = state.subkeys.unwrap_or_default();
        let mut summary = old_summary;
        let [had_record, has_record] = sets.map(|set| usize::from(set.is_some()));
        adjust_total(&mut summary.records, had_record, has_record);
        let empty = SiblingSet::new();
        let [before, after] = sets.map(|set| set.unwrap_or(&empty));
        if let SubkeyKind::Field(_) = subkey.kind {
            summary.written_ms = summary
                .written_ms
                .max(after.last_written_at().map_or(0, Hlc::wall_ms));
        }
        // Adding or dropping a tombstone does not change the visible key. The record keeps its
        // header in that case, so clients that watch the key see no change.
        let is_visible_change = if let Some(collection) = &mut state.collection {
            self.collection(subkey.key, &mut summary, collection)
                .apply_change(subkey.kind, [before, after])?
        } else {
            self.update_unindexed_map(subkey, &mut summary, [before, after])?;
            let has_clear = after.clears().next().is_some();
            let is_member = matches!(subkey.kind, SubkeyKind::Field(name) if CollectionKind::of_field(name).is_some());
            if has_clear || is_member || self.needs_index(summary) {
                self.collection(
                    subkey.key,
                    &mut summary,
                    state.collection.insert(Box::default()),
                )
                .create()?;
            }
            has_clear || before.has_live() || after.has_live()
        };
        state.subkeys = Some(summary).filter(|summary| summary.records > 0);
        let header = match &state.record {
            Some(record) if !is_visible_change && summary.fields == old_summary.fields => {
                VersionKey::header(&state.store_key, record)?
            }
            Some(_) | None => self.header,
        };
        self.store_with_header(subkey.key, state, header)
    }

    fn update_unindexed_map(
        &self,
        subkey: Subkey<'_>,
        summary: &mut SubkeySummary,
        [before, after]: [&SiblingSet; 2],
    ) -> Result<(), Error> {
        match subkey.kind {
            SubkeyKind::Field(name) => {
                summary.apply_field_change(name, [before, after]);
            }
            // The map has expired, or its expiry is revoked.
            SubkeyKind::Expiry if summary.cutoff_ms != after.expiry_cutoff_ms() => {
                (summary.cutoff_ms, summary.fields, summary.bytes) =
                    (after.expiry_cutoff_ms(), 0, 0);
                for (name, set) in self.live_fields(subkey.key)? {
                    summary.apply_field_change(&name, [&SiblingSet::new(), &set]);
                }
            }
            SubkeyKind::Expiry | SubkeyKind::Clear(_) => {}
        }
        Ok(())
    }
}
