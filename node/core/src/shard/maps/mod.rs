//! Maps in apply (`docs/internals/maps.md`): whether a write of a key with parts may be done (`plan`), its effects (`write`), and what the key's
//! own record knows of its parts (`summary`).
//!
//! Invariants:
//! * an effect is of one part, or of the key itself; other zones apply it without knowing of maps, but for the summary;
//! * changing a field reads and writes that field, the key's end and its record, however many fields there are;
//! * the last effect of a write bears its op id, and no other.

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
    /// Reads keys as this entry has left them so far.
    pub(super) fn whole(&self) -> Whole<'_> {
        Whole::logged(&*self.work, self.place)
    }

    /// Visits all parts of a key, with stand-ins for damaged values.
    fn visit_parts(&self, key: &[u8], visit: &mut VisitPart<'_>) -> Result<(), Error> {
        self.whole().tolerant(|whole| whole.parts(key, visit))
    }

    fn part(&self, key: &[u8], label: Label<'_>) -> Result<SiblingSet, Error> {
        versions::load_tolerant(&*self.work, self.place, &Part { key, label }.name())
    }

    /// The fields of a key that have a live version, shown or not.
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
