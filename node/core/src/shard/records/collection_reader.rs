//! Reads a collection that has a member index, at a cost that depends on the result and not on the
//! size of the collection.

use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{MapBuilder, MapExtent, SiblingSet, Subkey, SubkeyKind, subkey_prefix};
use meridian_storage::{Read, prefix_end};

use super::versions;
use crate::api::field_selection::FieldSelection;
use crate::catalog::feature_level::FeatureLevel;
use crate::collections::{Draft, Writer};
use crate::error::Error;
use crate::limits::{
    FIELD_READ_BYTES_MAX, FIELD_READ_FIELDS_MAX, VISITS_PER_FIELD_MAX, WHOLE_MAP_BYTES_MAX,
    WHOLE_MAP_FIELDS_MAX,
};
use crate::shard::cleanup::expiry::with_expiry_applied;
use crate::shard::records::indexed_members::IndexedMembers;
use crate::store::keys::{CollectionState, ShardPrefix, SubkeySummary, VersionKey};
use crate::store::member_index::MemberIndex;

/// The number of records per visible member up to which a scan of the records is faster than lookups
/// through the index.
const DENSE_RECORDS_PER_MEMBER: u64 = 2;

/// A callback that receives the name and the stored sibling set of a member.
pub(in crate::shard) type MemberVisitor<'v> = dyn FnMut(&[u8], SiblingSet) -> ControlFlow<()> + 'v;

/// Visits the records of the members of `key` from the name `from` on, including deleted members.
pub(in crate::shard) fn scan_members(
    read: &dyn Read,
    prefix: ShardPrefix,
    (key, from): (&[u8], &[u8]),
    visit: &mut MemberVisitor<'_>,
) -> Result<(), Error> {
    let (first, end) = (
        Subkey {
            key,
            kind: SubkeyKind::Field(from),
        }
        .name(),
        prefix_end(&subkey_prefix(key)),
    );
    versions::scan(
        read,
        prefix,
        (&first, Some(&end)),
        &mut |store_key, record| {
            let Some(Subkey {
                kind: SubkeyKind::Field(name),
                ..
            }) = Subkey::parse(VersionKey::user_key(store_key)?)
            else {
                return Ok(ControlFlow::Continue(()));
            };
            Ok(visit(
                name,
                VersionKey::decode_borrowed(store_key, record)?.1,
            ))
        },
    )
}

/// Returns the combined size of a field's name and value, or `None` if the field has expired or has no
/// live version.
pub(in crate::shard) fn visible_field_bytes(
    name: &[u8],
    set: &SiblingSet,
    cutoff_ms: u64,
) -> Option<usize> {
    let value = set.field_version(cutoff_ms)?.value()?;
    Some(name.len() + value.len())
}

/// The limits of one page of members.
#[derive(Clone, Copy)]
struct PageLimits {
    fields: usize,
    bytes: usize,
}

/// Reads one collection.
pub(in crate::shard) struct CollectionReader<'r> {
    pub(in crate::shard) read: &'r dyn Read,
    pub(in crate::shard) prefix: ShardPrefix,
    pub(in crate::shard) key: &'r [u8],
    pub(in crate::shard) summary: SubkeySummary,
    pub(in crate::shard) state: &'r CollectionState,
    /// The time at which the collection's TTL is evaluated, if its expiry may not be logged yet.
    pub(in crate::shard) expire_at_ms: Option<u64>,
    pub(in crate::shard) level: FeatureLevel,
}

impl CollectionReader<'_> {
    /// Returns `own` with the whole map, or with a map without fields if it is too large.
    pub(super) fn whole(&self, own: SiblingSet) -> Result<SiblingSet, Error> {
        let Some(mut map) = self.begin()? else {
            return Ok(own);
        };
        let limits = PageLimits {
            fields: WHOLE_MAP_FIELDS_MAX,
            bytes: WHOLE_MAP_BYTES_MAX,
        };
        if self.fits_whole() && self.add_page(&mut map, &[], limits)?.is_none() {
            return Ok(map.finish(own));
        }
        map.remove_fields();
        Ok(self.finish(
            map,
            own,
            MapExtent {
                is_too_large: true,
                ..self.extent()
            },
        ))
    }

    /// Returns whether the totals of the summary are within the limits of a read of the whole map.
    pub(super) const fn fits_whole(&self) -> bool {
        self.summary.fields <= WHOLE_MAP_FIELDS_MAX as u64
            && self.summary.bytes <= WHOLE_MAP_BYTES_MAX as u64
    }

    /// Returns `own` with the selected fields of the map.
    pub(super) fn select(
        &self,
        own: SiblingSet,
        selection: &FieldSelection,
    ) -> Result<SiblingSet, Error> {
        let Some(mut map) = self.begin()? else {
            return Ok(own);
        };
        let mut extent = self.extent();
        match selection {
            FieldSelection::Named(names) => self.add_named(&mut map, names)?,
            FieldSelection::Page { from, limit } => {
                let limits = PageLimits {
                    fields: (*limit).clamp(1, FIELD_READ_FIELDS_MAX),
                    bytes: FIELD_READ_BYTES_MAX,
                };
                extent.next = self.add_page(&mut map, from, limits)?;
            }
            FieldSelection::Members(ops) => match IndexedMembers::open(self)? {
                // The index does not reflect an expiry that is due but not logged.
                Some(_) if map.cutoff_ms() != self.summary.cutoff_ms => return self.whole(own),
                Some(members)
                    if !members.has_index() && !self.summary.is_recounting && self.fits_whole() =>
                {
                    return self.whole(own);
                }
                Some(members) => {
                    extent.results = Draft::new(members, Writer::DRY_RUN)
                        .at_level(self.level)
                        .run_all(ops)?;
                }
                None => {}
            },
        }
        Ok(self.finish(map, own, extent))
    }

    /// Visits the members from the name `from` on, without their cleared versions. It may also visit
    /// members that are deleted or have expired.
    pub(in crate::shard) fn visit(
        &self,
        from: &[u8],
        visit: &mut MemberVisitor<'_>,
    ) -> Result<(), Error> {
        let is_sparse =
            self.summary.records > self.summary.fields.saturating_mul(DENSE_RECORDS_PER_MEMBER);
        if is_sparse && !self.summary.is_recounting {
            let index = MemberIndex::new(self.prefix, self.key);
            if self.summary.fields == 0
                || index.visit(self.read, from, &mut |name| {
                    Ok(visit(name, self.load(SubkeyKind::Field(name))?))
                })?
            {
                return Ok(());
            }
        }
        scan_members(
            self.read,
            self.prefix,
            (self.key, from),
            &mut |name, set| visit(name, self.state.visible(set)),
        )
    }

    /// Returns a map without fields, or `None` if the whole map has expired.
    fn begin(&self) -> Result<Option<MapBuilder>, Error> {
        let mut map = MapBuilder::default();
        if self.summary.may_have_expiry() {
            let (key, kind) = (self.key, SubkeyKind::Expiry);
            let expiry = versions::load(self.read, self.prefix, &Subkey { key, kind }.name())?;
            map.add_subkey(kind, &with_expiry_applied(expiry, self.expire_at_ms));
        }
        map.add_context(&self.state.seen);
        Ok((map.cutoff_ms() <= self.state.started_ms).then_some(map))
    }

    fn add_named(&self, map: &mut MapBuilder, names: &[Bytes]) -> Result<(), Error> {
        let mut bytes = 0;
        for name in names {
            let set = self.load(SubkeyKind::Field(name))?;
            bytes += visible_field_bytes(name, &set, map.cutoff_ms()).unwrap_or(0);
            if bytes > FIELD_READ_BYTES_MAX {
                return Err(Error::too_large(
                    "the size of the selected fields in bytes",
                    bytes,
                    FIELD_READ_BYTES_MAX,
                ));
            }
            map.add_subkey(SubkeyKind::Field(name), &set);
        }
        Ok(())
    }

    /// Adds consecutive fields to `map`, and returns the name at which the next page starts.
    fn add_page(
        &self,
        map: &mut MapBuilder,
        from: &[u8],
        limits: PageLimits,
    ) -> Result<Option<Bytes>, Error> {
        let (mut fields, mut bytes, mut visits, mut skipped_bytes, mut next) = (0, 0, 0, 0, None);
        self.visit(from, &mut |name, set| {
            let size = visible_field_bytes(name, &set, map.cutoff_ms());
            fields += usize::from(size.is_some());
            bytes += size.unwrap_or(0);
            visits += 1;
            if size.is_none() {
                skipped_bytes += set
                    .siblings()
                    .iter()
                    .map(|sibling| sibling.content.size_bytes())
                    .sum::<usize>();
            }
            let is_full = fields > limits.fields || bytes > limits.bytes;
            if visits > 1
                && (is_full
                    || visits > limits.fields * VISITS_PER_FIELD_MAX
                    || skipped_bytes > FIELD_READ_BYTES_MAX)
            {
                next = Some(Bytes::copy_from_slice(name));
                return ControlFlow::Break(());
            }
            map.add_subkey(SubkeyKind::Field(name), &set);
            ControlFlow::Continue(())
        })?;
        Ok(next)
    }

    pub(super) fn load(&self, kind: SubkeyKind<'_>) -> Result<SiblingSet, Error> {
        let set = versions::load(
            self.read,
            self.prefix,
            &Subkey {
                key: self.key,
                kind,
            }
            .name(),
        )?;
        Ok(self.state.visible(set))
    }

    fn extent(&self) -> MapExtent {
        MapExtent {
            fields: self.summary.fields.max(1),
            bytes: self.summary.bytes,
            next: None,
            is_too_large: false,
            members: self.state.visible_members(),
            results: Vec::new(),
        }
    }

    fn finish(&self, map: MapBuilder, own: SiblingSet, extent: MapExtent) -> SiblingSet {
        match self.state.newest {
            Some((written_at, dot)) => map.finish_partial(&own, extent, (dot, written_at)),
            None => own,
        }
    }
}
