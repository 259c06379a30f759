//! Maintains the summary of a key's subkeys, which is stored in the key's own record. It is updated
//! on every change to a subkey, whatever the origin of the change.

use meridian_causal::{Hlc, Label, Part, SiblingSet};

use crate::error::Error;
use crate::shard::step::Step;
use crate::shard::versions::count;
use crate::store::keys::{Parts, VersionKey};

/// Returns the combined size of a field's name and value, or `None` if the field is not visible.
pub(super) fn shown_bytes(name: &[u8], set: &SiblingSet, over_before_ms: u64) -> Option<usize> {
    let value = set.field_version(over_before_ms)?.value()?;
    Some(name.len() + value.len())
}

impl Parts {
    fn change_field(&mut self, name: &[u8], sets: [&SiblingSet; 2]) {
        let [before, after] = sets.map(|set| shown_bytes(name, set, self.over_before_ms));
        count(
            &mut self.fields,
            before.is_some().into(),
            after.is_some().into(),
        );
        count(&mut self.bytes, before.unwrap_or(0), after.unwrap_or(0));
    }
}

impl Step<'_, '_, '_> {
    /// Updates the parent key's summary after the record of a subkey was written or dropped. `sets`
    /// has the subkey's sibling set before and after the change.
    pub(in crate::shard) fn part_changed(
        &mut self,
        part: Part<'_>,
        sets: [Option<&SiblingSet>; 2],
    ) -> Result<(), Error> {
        let mut held = self.hold(part.key)?;
        let was = held.parts.unwrap_or_default();
        let mut parts = was;
        let [had, has] = sets.map(|set| usize::from(set.is_some()));
        count(&mut parts.records, had, has);
        let nothing = SiblingSet::new();
        let [before, after] = sets.map(|set| set.unwrap_or(&nothing));
        match part.label {
            Label::Field(name) => {
                parts.change_field(name, [before, after]);
                let written_ms = after.written_last().map_or(0, Hlc::wall_ms);
                parts.written_ms = parts.written_ms.max(written_ms);
            }
            Label::End => self.follow_end(part.key, &mut parts, after.over_before_ms())?,
        }
        held.parts = Some(parts).filter(|parts| parts.records > 0);
        // Adding or dropping a tombstone does not change the visible key. The record keeps its
        // header in that case, so clients that watch the key see no change.
        let shows = before.has_live() || after.has_live() || parts.fields != was.fields;
        let header = match &held.record {
            Some(record) if !shows => VersionKey::header(&held.stored, record)?,
            Some(_) | None => self.header,
        };
        self.store_as(part.key, held, header)
    }

    /// Recounts the visible fields if the map's expiry cutoff has changed, because the map expired
    /// or its expiry was revoked.
    fn follow_end(&self, key: &[u8], parts: &mut Parts, over_before_ms: u64) -> Result<(), Error> {
        if parts.over_before_ms == over_before_ms {
            return Ok(());
        }
        (parts.over_before_ms, parts.fields, parts.bytes) = (over_before_ms, 0, 0);
        let nothing = SiblingSet::new();
        for (name, set) in self.live_fields(key)? {
            parts.change_field(&name, [&nothing, &set]);
        }
        Ok(())
    }
}
