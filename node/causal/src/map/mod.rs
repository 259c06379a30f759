//! Maps: keys whose fields are stored as separate records ([subkeys](crate::Subkey)), which all
//! zones can write.
//!
//! If a field is written concurrently, reads return the newest write, and the older one (the
//! last-writer-wins *loser*) is kept until the field is written again. Increments of a field are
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

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use bytes::Bytes;

pub use assemble::MapBuilder;
pub use change::{FieldChange, MapChange};

use crate::codec::{
    CanonicalReader, DecodeError, put_incarnation, put_len, put_varint, serde_by_bytes,
};
use crate::{CausalContext, Dot, Hlc, VersionVector};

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

/// A map as readers see it, assembled from the separately stored fields of a key.
///
/// Invariants:
/// * There is at least one field, unless the map was [stripped of its fields](Map::without_fields).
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
}

impl Map {
    /// Builds a map from all live versions of all fields. Returns `None` if there are none.
    fn from_versions(mut versions: Vec<FieldVersion>, seen: VersionVector) -> Option<Self> {
        versions.sort_unstable();
        let (mut fields, mut losers) = (Vec::<FieldVersion>::new(), Vec::new());
        for version in versions {
            losers.extend(fields.pop_if(|older| older.name == version.name));
            fields.push(version);
        }
        let text = json::to_json(&fields);
        (!fields.is_empty()).then_some(Self {
            fields,
            losers,
            seen,
            text,
        })
    }

    /// Returns a map with the same causal context but no fields and no JSON text, for scans that
    /// return only keys.
    #[must_use]
    pub fn without_fields(&self) -> Self {
        Self::empty(self.seen.clone())
    }

    const fn empty(seen: VersionVector) -> Self {
        Self {
            fields: Vec::new(),
            losers: Vec::new(),
            seen,
            text: Bytes::new(),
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
        self.versions().map(bytes).sum()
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

    fn comparison_key(&self) -> (&[FieldVersion], &[FieldVersion]) {
        (&self.fields, &self.losers)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.context().encode(out);
        put_len(out, self.versions().count());
        self.versions().for_each(|field| field.encode(out));
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let seen = CausalContext::read(reader)?;
        let count = reader.item_count(FIELD_BYTES_MIN)?;
        let versions = (0..count).map(|_| FieldVersion::read(reader));
        let versions: Vec<FieldVersion> = versions.collect::<Result<_, _>>()?;
        let map = Self::from_versions(versions.clone(), seen.vector().clone());
        let map = Some(map.unwrap_or_else(|| Self::empty(seen.vector().clone())));
        let map = map.filter(|map| seen.dots().is_empty() && map.versions().eq(&versions));
        map.ok_or(DecodeError::Malformed("inconsistent map state"))
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = CanonicalReader::new(bytes);
        let map = Self::read(&mut reader)?;
        reader.finish().map(|()| map)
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
