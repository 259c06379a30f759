//! Applies writes to maps. Each field of a map, and the map's expiry time, is stored under its own
//! internal key, a *subkey* (`docs/internals/maps.md`).
//!
//! `plan_write` checks whether a write to a key with subkeys is allowed, `write` splits it into
//! effects, and `subkey_summary` maintains the summary of the subkeys in the key's own record.
//! `collection` maintains the member index of a larger map, and `sweep` removes the fields that a clear
//! has deleted. `member_write` turns a write of a set, a sorted set or a list into changes of fields.
//!
//! Invariants:
//! * each effect changes one subkey or the key itself, so other zones apply it without any map
//!   logic except for updating the summary;
//! * changing a field reads and writes only that field, the expiry subkey and the key's own record,
//!   and one index page per level, however many fields the map has;
//! * only the last effect of a write carries its op id.

mod collection;
mod member_write;
mod plan_write;
mod subkey_summary;
mod sweep;
mod write;

use bytes::Bytes;
use meridian_causal::{SiblingSet, Subkey, SubkeyKind};

use super::applier::{Applier, LoadedKey};
use super::records::key_reader::{LogicalKeyReader, SubkeyVisitor};
use super::records::versions;
use crate::error::Error;

impl Applier<'_, '_, '_> {
    /// Returns a reader that sees the changes this entry has made so far.
    pub(super) fn key_reader(&self) -> LogicalKeyReader<'_> {
        LogicalKeyReader::as_logged(&*self.work, self.prefix)
    }

    /// Visits all subkeys of a key (its map's fields and expiry time). Damaged values are replaced
    /// by placeholders.
    fn visit_subkeys(&self, key: &[u8], visit: &mut SubkeyVisitor<'_>) -> Result<(), Error> {
        self.key_reader()
            .with_stand_ins(|reader| reader.scan_subkeys(key, visit))
    }

    fn load_subkey(&self, key: &[u8], kind: SubkeyKind<'_>) -> Result<SiblingSet, Error> {
        versions::load_tolerant(&*self.work, self.prefix, &Subkey { key, kind }.name())
    }

    /// Loads a field of the key with the record `parent`, without the versions that a clear hides.
    pub(in crate::shard) fn load_field(
        &self,
        key: &[u8],
        parent: &LoadedKey,
        name: &[u8],
    ) -> Result<SiblingSet, Error> {
        let set = self.load_subkey(key, SubkeyKind::Field(name))?;
        Ok(match &parent.collection {
            Some(collection) => collection.visible(set),
            None => set,
        })
    }

    /// Returns the fields of a key that have a live version, including those hidden because the map
    /// has expired.
    fn live_fields(&self, key: &[u8]) -> Result<Vec<(Bytes, SiblingSet)>, Error> {
        let mut fields = Vec::new();
        self.visit_subkeys(key, &mut |kind, set| {
            if let (SubkeyKind::Field(name), true) = (kind, set.has_live()) {
                fields.push((Bytes::copy_from_slice(name), set));
            }
        })?;
        Ok(fields)
    }
}
