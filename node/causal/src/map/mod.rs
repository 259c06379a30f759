//! Maps: keys whose [parts](crate::Part) are fields that all zones write.
//!
//! Of two writes of a field at once the newest shows, and the other is kept until the field is written again. Adds add up, as in any
//! count. A write wins over a delete that had not seen it.
//!
//! A [`Map`] is what readers are shown: made of the parts when it is read, one version among the siblings of its key, and never stored.
//!
//! Read `change` (what is asked for), `parts` (what they say together), `text` (what whoever knows no maps is shown).

mod change;
mod parts;
mod text;

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use bytes::Bytes;

pub use change::{FieldChange, MapChange};
pub use parts::Gathering;

use crate::codec::{DecodeError, Reader, put_incarnation, put_len, put_varint, serde_by_bytes};
use crate::{CausalContext, Dot, Hlc, VersionVector};

/// Name and value, incarnation, counter, time, whether it is a count.
const FIELD_BYTES_MIN: usize = 19;

/// One version of one field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Field {
    /// Its name.
    pub name: Bytes,
    /// When it was written last.
    pub written_at: Hlc,
    /// By which write.
    pub dot: Dot,
    /// What it says; of a count, the number.
    pub value: Bytes,
    /// Whether zones add to it.
    pub is_count: bool,
}

/// See the module.
///
/// Invariants: a field at least, unless it is [bare](Map::bare); fields are sorted by name, each name once; what has lost is sorted, and of a field that is there.
#[derive(Clone, Debug)]
pub struct Map {
    fields: Vec<Field>,
    lost: Vec<Field>,
    /// The last write of each group that a part holds, deletes too. Zones drop those at different times, so maps are equal without it.
    seen: VersionVector,
    text: Bytes,
}

impl Map {
    /// Of all live versions of all fields; none if there are none.
    fn of(mut versions: Vec<Field>, seen: VersionVector) -> Option<Self> {
        versions.sort_unstable();
        let (mut fields, mut lost) = (Vec::<Field>::new(), Vec::new());
        for version in versions {
            lost.extend(fields.pop_if(|older| older.name == version.name));
            fields.push(version);
        }
        let text = text::json(&fields);
        (!fields.is_empty()).then_some(Self {
            fields,
            lost,
            seen,
            text,
        })
    }

    /// The same in a scan of keys alone: no fields and no text, and the same context.
    #[must_use]
    pub fn bare(&self) -> Self {
        Self::bare_of(self.seen.clone())
    }

    const fn bare_of(seen: VersionVector) -> Self {
        Self {
            fields: Vec::new(),
            lost: Vec::new(),
            seen,
            text: Bytes::new(),
        }
    }

    /// What shows, sorted by name.
    pub fn fields(&self) -> &[Field] {
        &self.fields
    }

    /// What was written at the same time as what shows, and is older.
    pub fn lost(&self) -> &[Field] {
        &self.lost
    }

    /// One JSON object.
    pub const fn text(&self) -> &Bytes {
        &self.text
    }

    /// What covers all that its parts hold.
    pub fn context(&self) -> CausalContext {
        CausalContext::from_vector(self.seen.clone())
    }

    /// Bytes of its fields as they travel beside the text, about.
    pub(crate) fn size_bytes(&self) -> usize {
        let bytes = |field: &Field| field.name.len() + field.value.len() + 2 * FIELD_BYTES_MIN;
        self.versions().map(bytes).sum()
    }

    /// What shows, then what has lost.
    pub fn versions(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().chain(&self.lost)
    }

    fn newest(&self) -> Option<&Field> {
        let age = |field: &&Field| (field.written_at, field.dot);
        self.fields.iter().max_by_key(age)
    }

    fn compared(&self) -> (&[Field], &[Field]) {
        (&self.fields, &self.lost)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.context().encode(out);
        put_len(out, self.versions().count());
        self.versions().for_each(|field| field.encode(out));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let seen = CausalContext::read(reader)?;
        let count = reader.count(FIELD_BYTES_MIN)?;
        let versions = (0..count).map(|_| Field::read(reader));
        let versions: Vec<Field> = versions.collect::<Result<_, _>>()?;
        let map = Self::of(versions.clone(), seen.vector().clone());
        let map = Some(map.unwrap_or_else(|| Self::bare_of(seen.vector().clone())));
        let map = map.filter(|map| seen.dots().is_empty() && map.versions().eq(&versions));
        map.ok_or(DecodeError::Malformed("inconsistent map state"))
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let map = Self::read(&mut reader)?;
        reader.finish().map(|()| map)
    }
}

impl Field {
    fn encode(&self, out: &mut Vec<u8>) {
        for bytes in [&self.name, &self.value] {
            put_len(out, bytes.len());
            out.extend_from_slice(bytes);
        }
        put_incarnation(out, self.dot.incarnation);
        put_varint(out, self.dot.counter);
        out.extend_from_slice(&self.written_at.0.to_be_bytes());
        out.push(self.is_count.into());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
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
            is_count: kind == 1,
        })
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        self.compared() == other.compared()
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
        self.compared().cmp(&other.compared())
    }
}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.compared().hash(state);
    }
}

serde_by_bytes!(Map);
