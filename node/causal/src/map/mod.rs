//! Maps: keys whose fields are stored as separate records ([subkeys](crate::Subkey)), which all
//! zones can write.
//!
//! If a field is written concurrently, reads return the newest write, and the older one (the
//! last-writer-wins *loser*) is kept (`lost_values`). Increments of a field are
//! summed, as in any counter. A write wins over a delete that had not seen it.
//!
//! A [`Map`] exists only in read results. It is assembled from the subkeys on each read, appears as
//! one version among the key's siblings, and is never stored.
//!
//! `change` defines the updates that clients request, `assemble` builds a map from its subkeys, and
//! `json` formats a map for clients without map support.

mod assemble;
mod change;
mod json;
mod lost_values;

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use bytes::Bytes;

pub use assemble::MapBuilder;
pub use change::{FieldChange, MapChange};

use crate::codec::{
    CanonicalReader, DecodeError, put_incarnation, put_len, put_varint, serde_by_bytes,
};
use crate::{CausalContext, CollectionKind, Dot, Hlc, MemberResult, VersionVector};

/// Minimum encoded size of a field: name, value, writer id, sequence number, timestamp and counter
/// flag.
const FIELD_BYTES_MIN: usize = 19;

/// One version of one map field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FieldVersion {
    /// The field's name.
    pub name: Bytes,
    /// The timestamp of the version's latest write.
    pub written_at: Hlc,
    /// The unique id of the latest write of this field version.
    pub dot: Dot,
    /// The field's value. For a counter, this is the sum as decimal text.
    pub value: Bytes,
    /// Whether the field is a counter.
    pub is_counter: bool,
}

/// Takes the place of the number of field versions in the encoding of a partial map.
const PARTIAL: u64 = u64::MAX;

/// Describes the whole of a map of which a read has returned only some fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MapExtent {
    /// The number of fields in the map.
    pub fields: u64,
    /// The total size of their names and values.
    pub bytes: u64,
    /// After a page of fields, the name at which the next page starts.
    pub next: Option<Bytes>,
    /// Whether the read requested all fields, and has none because the map is too large.
    pub is_too_large: bool,
    /// The type and the number of the visible members, unless the key is a map.
    pub members: Option<(CollectionKind, u64)>,
    /// The results of the operations on members that the read has requested.
    pub results: Vec<MemberResult>,
}

/// A map as readers see it, assembled from the separately stored fields of a key.
///
/// Invariants:
/// * There is at least one field, unless the map is partial or was
///   [stripped of its fields](Map::without_fields).
/// * `fields` is sorted by name, and each name occurs once.
/// * `losers`, the versions hidden by a newer concurrent write, is sorted, and each belongs to a
///   field in `fields`.
#[derive(Clone, Debug)]
pub struct Map {
    fields: Vec<FieldVersion>,
    losers: Vec<FieldVersion>,
    /// The latest write of each writer to any of the map's fields or its expiry, including deletes.
    /// Map equality ignores this field, because zones drop tombstones at different times.
    seen: VersionVector,
    text: Bytes,
    /// Set if the map is partial: it has only the fields that a read has selected, and no text.
    extent: Option<MapExtent>,
}

impl Map {
    /// Builds a map from all live versions of all fields. Returns `None` if there are none.
    fn from_versions(versions: Vec<FieldVersion>, seen: VersionVector) -> Option<Self> {
        let mut map = Self::with_extent(versions, seen, None);
        map.text = json::to_json(&map);
        (!map.fields.is_empty()).then_some(map)
    }

    /// Builds a map without text from all live versions of some fields.
    fn with_extent(
        mut versions: Vec<FieldVersion>,
        seen: VersionVector,
        extent: Option<MapExtent>,
    ) -> Self {
        versions.sort_unstable();
        let (mut fields, mut losers) = (Vec::<FieldVersion>::new(), Vec::new());
        for version in versions {
            losers.extend(fields.pop_if(|older| older.name == version.name));
            fields.push(version);
        }
        Self {
            fields,
            losers,
            seen,
            text: Bytes::new(),
            extent,
        }
    }

    /// Returns the description of the whole map, if this map is partial.
    pub const fn extent(&self) -> Option<&MapExtent> {
        self.extent.as_ref()
    }

    /// Returns the type of the visible members, or `None` for a map.
    pub fn kind(&self) -> Option<CollectionKind> {
        if let Some(extent) = &self.extent {
            return extent.members.map(|(kind, _)| kind);
        }
        let after_members = CollectionKind::List.field_name(&[u8::MAX; 17]);
        let end = self
            .fields
            .partition_point(|field| field.name < after_members);
        CollectionKind::of_field(&self.fields.get(end.checked_sub(1)?)?.name).map(|(kind, _)| kind)
    }

    /// Returns the type and the number of all visible members, or `None` for a map.
    pub fn member_count(&self) -> Option<(CollectionKind, u64)> {
        if let Some(extent) = &self.extent {
            return extent.members;
        }
        let kind = self.kind()?;
        let prefix = kind.field_name(&[]);
        let members = self
            .fields
            .iter()
            .filter(|field| field.name.starts_with(&prefix));
        Some((kind, members.count() as u64))
    }

    /// Returns a partial map with the fields that `is_selected` accepts, in order. Its extent has `next`.
    #[must_use]
    pub(crate) fn select(&self, is_selected: impl Fn(&Bytes) -> bool, next: Option<Bytes>) -> Self {
        let sizes = self
            .fields
            .iter()
            .map(|field| (field.name.len() + field.value.len()) as u64);
        let extent = MapExtent {
            fields: self.fields.len() as u64,
            bytes: sizes.sum(),
            next,
            is_too_large: false,
            members: self.member_count(),
            results: Vec::new(),
        };
        let versions = self.versions().filter(|field| is_selected(&field.name));
        Self::with_extent(versions.cloned().collect(), self.seen.clone(), Some(extent))
    }

    /// Returns a map with the same causal context but no fields and no JSON text, for scans that
    /// return only keys.
    #[must_use]
    pub fn without_fields(&self) -> Self {
        if self.kind().is_some() {
            let extent = self
                .extent
                .clone()
                .or_else(|| self.select(|_| false, None).extent);
            return Self {
                extent,
                ..Self::empty(self.seen.clone())
            };
        }
        Self::empty(self.seen.clone())
    }

    const fn empty(seen: VersionVector) -> Self {
        Self {
            fields: Vec::new(),
            losers: Vec::new(),
            seen,
            text: Bytes::new(),
            extent: None,
        }
    }

    /// Returns the newest version of each field, sorted by name.
    pub fn fields(&self) -> &[FieldVersion] {
        &self.fields
    }

    /// Returns the field versions that last-writer-wins hides: those that are concurrent with the
    /// visible version, but older.
    pub fn losers(&self) -> &[FieldVersion] {
        &self.losers
    }

    /// Returns the map formatted as a JSON object.
    pub const fn text(&self) -> &Bytes {
        &self.text
    }

    /// Returns a causal context that covers every stored version of the map's fields and of its
    /// expiry.
    pub fn context(&self) -> CausalContext {
        CausalContext::from_vector(self.seen.clone())
    }

    /// Returns the approximate size of the fields on the wire, excluding the JSON text.
    pub(crate) fn size_bytes(&self) -> usize {
        let bytes =
            |field: &FieldVersion| field.name.len() + field.value.len() + 2 * FIELD_BYTES_MIN;
        let results = self.extent.iter().flat_map(|extent| &extent.results);
        self.versions()
            .map(bytes)
            .chain(results.map(MemberResult::size_bytes))
            .sum()
    }

    /// Returns all field versions: first the visible ones, then those hidden by a newer concurrent
    /// write.
    pub fn versions(&self) -> impl Iterator<Item = &FieldVersion> {
        self.fields.iter().chain(&self.losers)
    }

    fn newest(&self) -> Option<&FieldVersion> {
        let lww_order = |field: &&FieldVersion| (field.written_at, field.dot);
        self.fields.iter().max_by_key(lww_order)
    }

    fn comparison_key(&self) -> (&[FieldVersion], &[FieldVersion], Option<&MapExtent>) {
        (&self.fields, &self.losers, self.extent())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.context().encode(out);
        if let Some(extent) = &self.extent {
            put_varint(out, PARTIAL);
            extent.encode(out);
        }
        put_len(out, self.versions().count());
        self.versions().for_each(|field| field.encode(out));
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let seen = CausalContext::read(reader)?;
        let (extent, count) = match reader.varint()? {
            PARTIAL => (Some(MapExtent::read(reader)?), reader.varint()?),
            count => (None, count),
        };
        let versions = (0..count).map(|_| FieldVersion::read(reader));
        let versions: Vec<FieldVersion> = versions.collect::<Result<_, _>>()?;
        let mut map = Self::with_extent(versions.clone(), seen.vector().clone(), extent);
        if map.extent.is_none() && !versions.is_empty() {
            map.text = json::to_json(&map);
        }
        let map = Some(map).filter(|map| seen.dots().is_empty() && map.versions().eq(&versions));
        map.ok_or(DecodeError::Malformed("inconsistent map state"))
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        let map = Self::read(&mut reader)?;
        reader.finish().map(|()| map)
    }
}

impl MapExtent {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.fields);
        put_varint(out, self.bytes);
        out.extend([u8::from(self.is_too_large), u8::from(self.next.is_some())]);
        if let Some(next) = &self.next {
            put_len(out, next.len());
            out.extend_from_slice(next);
        }
        out.push(self.members.map_or(0, |(kind, _)| kind.tag()));
        self.members
            .into_iter()
            .for_each(|(_, count)| put_varint(out, count));
        put_len(out, self.results.len());
        self.results.iter().for_each(|result| result.encode(out));
    }

    fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let (fields, bytes) = (reader.varint()?, reader.varint()?);
        let [is_too_large @ (0 | 1), has_next @ (0 | 1)] = reader.array()? else {
            return Err(DecodeError::Malformed("invalid map extent"));
        };
        let next = (has_next == 1).then(|| reader.value()).transpose()?;
        let members = match reader.byte()? {
            0 => None,
            tag => Some((
                CollectionKind::from_tag(tag)
                    .ok_or(DecodeError::Malformed("unknown type of collection"))?,
                reader.varint()?,
            )),
        };
        let results = (0..reader.item_count(1)?).map(|_| MemberResult::read(reader));
        Ok(Self {
            results: results.collect::<Result<_, _>>()?,
            members,
            fields,
            bytes,
            next,
            is_too_large: is_too_large == 1,
        })
    }
}

impl FieldVersion {
    fn encode(&self, out: &mut Vec<u8>) {
        for bytes in [&self.name, &self.value] {
            put_len(out, bytes.len());
            out.extend_from_slice(bytes);
        }
        put_incarnation(out, self.dot.incarnation);
        put_varint(out, self.dot.counter);
        out.extend_from_slice(&self.written_at.0.to_be_bytes());
        out.push(self.is_counter.into());
    }

    fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let (name, value) = (reader.value()?, reader.value()?);
        let (incarnation, counter) = (reader.incarnation()?, reader.varint()?);
        let (written_at, kind) = (Hlc(u64::from_be_bytes(reader.array()?)), reader.byte()?);
        if counter == 0 || kind > 1 {
            return Err(DecodeError::Malformed("invalid map field"));
        }
        Ok(Self {
            name,
            written_at,
            dot: Dot::new(incarnation, counter),
            value,
            is_counter: kind == 1,
        })
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        self.comparison_key() == other.comparison_key()
    }
}

impl Eq for Map {}

impl PartialOrd for Map {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Map {
    fn cmp(&self, other: &Self) -> Ordering {
        self.comparison_key().cmp(&other.comparison_key())
    }
}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.comparison_key().hash(state);
    }
}

serde_by_bytes!(Map);
