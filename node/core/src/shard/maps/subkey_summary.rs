//! Maintains the summary of a map, such as the number and size of its fields, which is stored in
//! the record of the map's key. It is updated on every change to a subkey (a field or the map's
//! expiry time), whatever the origin of the change.

use meridian_causal::{Hlc, SiblingSet, Subkey, SubkeyKind};

use crate::error::Error;
use crate::shard::applier::Applier;
use crate::shard::records::versions::adjust_total;
use crate::store::keys::{SubkeySummary, VersionKey};

/// Returns the combined size of a field's name and value, or `None` if the field is not visible.
pub(super) fn visible_field_bytes(name: &[u8], set: &SiblingSet, cutoff_ms: u64) -> Option<usize> {
    let value = set.field_version(cutoff_ms)?.value()?;
    Some(name.len() + value.len())
}

impl SubkeySummary {
    fn apply_field_change(&mut self, name: &[u8], sets: [&SiblingSet; 2]) {
        let [before, after] = sets.map(|set| visible_field_bytes(name, set, self.cutoff_ms));
        adjust_total(
            &mut self.fields,
            before.is_some().into(),
            after.is_some().into(),
        );
        adjust_total(&mut self.bytes, before.unwrap_or(0), after.unwrap_or(0));
    }
}

impl Applier<'_, '_, '_> {
    /// Updates a map's summary, such as its field count and size, after the record of one of its
    /// subkeys (a field or its expiry time) was written or dropped. `sets` has the subkey's sibling
    /// set before and after the change.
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
        match subkey.kind {
            SubkeyKind::Field(name) => {
                summary.apply_field_change(name, [before, after]);
                let written_ms = after.last_written_at().map_or(0, Hlc::wall_ms);
                summary.written_ms = summary.written_ms.max(written_ms);
            }
            SubkeyKind::Expiry => {
                self.apply_map_cutoff(subkey.key, &mut summary, after.expiry_cutoff_ms())?;
            }
        }
        state.subkeys = Some(summary).filter(|summary| summary.records > 0);
        // Adding or dropping a tombstone does not change the visible key. The record keeps its
        // header in that case, so clients that watch the key see no change.
        let is_visible_change =
            before.has_live() || after.has_live() || summary.fields != old_summary.fields;
        let header = match &state.record {
            Some(record) if !is_visible_change => VersionKey::header(&state.store_key, record)?,
            Some(_) | None => self.header,
        };
        self.store_with_header(subkey.key, state, header)
    }

    /// Recounts a map's visible fields if its cutoff, the time before which fields count as
    /// expired, has changed. That happens when the map expires or its expiry is revoked.
    fn apply_map_cutoff(
        &self,
        key: &[u8],
        summary: &mut SubkeySummary,
        cutoff_ms: u64,
    ) -> Result<(), Error> {
        if summary.cutoff_ms == cutoff_ms {
            return Ok(());
        }
        (summary.cutoff_ms, summary.fields, summary.bytes) = (cutoff_ms, 0, 0);
        let empty = SiblingSet::new();
        for (name, set) in self.live_fields(key)? {
            summary.apply_field_change(&name, [&empty, &set]);
        }
        Ok(())
    }
}
