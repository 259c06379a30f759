//! Applies writes to maps, whose fields and expiry time are stored as subkeys
//! (`docs/internals/maps.md`).
//!
//! `plan` checks whether a write to a key with subkeys is allowed, `write` produces its effects,
//! and `summary` maintains the summary of the subkeys in the key's own record.
//!
//! Invariants:
//! * each effect changes one subkey or the key itself, so other zones apply it without any map
//!   logic except for updating the summary;
//! * changing a field reads and writes only that field, the expiry subkey and the key's own record,
//!   however many fields the map has;
//! * only the last effect of a write carries its op id.

mod plan;
mod summary;
mod write;

use bytes::Bytes;
use meridian_causal::{Label, Part, SiblingSet};

use super::step::Step;
use super::versions;
use super::whole::{VisitPart, Whole};
use crate::error::Error;

impl Step<'_, '_, '_> {
    /// Returns a reader that sees the changes this entry has made so far.
    pub(super) fn whole(&self) -> Whole<'_> {
        Whole::logged(&*self.work, self.place)
    }

    /// Visits all subkeys of a key, with stand-ins for damaged values.
    fn visit_parts(&self, key: &[u8], visit: &mut VisitPart<'_>) -> Result<(), Error> {
        self.whole().tolerant(|whole| whole.parts(key, visit))
    }

    fn part(&self, key: &[u8], label: Label<'_>) -> Result<SiblingSet, Error> {
        versions::load_tolerant(&*self.work, self.place, &Part { key, label }.name())
    }

    /// Returns the fields of a key that have a live version, including those hidden because the map
    /// has expired.
    fn live_fields(&self, key: &[u8]) -> Result<Vec<(Bytes, SiblingSet)>, Error> {
        let mut fields = Vec::new();
        self.visit_parts(key, &mut |label, set| {
            if let (Label::Field(name), true) = (label, set.has_live()) {
                fields.push((Bytes::copy_from_slice(name), set));
            }
        })?;
        Ok(fields)
    }
}
