//! A key as a node shows it: all versions, and when each expires.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::error::{Error, ErrorKind};
use crate::reason;
use crate::results::Versions;

/// All versions of one key, with the time that each has left.
///
/// It can be used like the [`Versions`] in it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// What the key holds.
    pub versions: Versions,
    /// For each sibling, in their order: when it expires; `None`: never.
    pub expiries: Vec<Option<Expiry>>,
    /// The sibling that is a map, by its place, with its fields.
    pub(crate) map: Option<(usize, Map)>,
}

/// The fields of a sibling. Its value is their JSON text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Map {
    /// Names and values.
    pub fields: BTreeMap<Bytes, Bytes>,
    /// What other zones wrote to these fields at the same time, and is older. It is kept until the field is written again.
    pub lost: Vec<LostField>,
}

/// A value of a field that does not show.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostField {
    /// The field.
    pub name: Bytes,
    /// What was written.
    pub value: Bytes,
    /// Where.
    pub zone: String,
    /// When, in milliseconds since 1970.
    pub written_at_ms: u64,
}

impl Map {
    /// Takes it out of siblings, if one is a map.
    pub(crate) fn among(siblings: &mut [wire::Sibling]) -> Option<(usize, Self)> {
        let mut all = siblings.iter_mut().enumerate();
        let (place, map) = all.find_map(|(place, one)| Some((place, one.map.take()?)))?;
        let lost = |field: wire::Field| LostField {
            name: field.name,
            value: field.value,
            zone: field.zone,
            written_at_ms: field.written_at_ms,
        };
        let fields = map
            .fields
            .into_iter()
            .map(|field| (field.name, field.value));
        Some((
            place,
            Self {
                fields: fields.collect(),
                lost: map.lost.into_iter().map(lost).collect(),
            },
        ))
    }
}

/// When a version expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// By the clock of the cluster, in milliseconds since 1970.
    pub at_ms: u64,
    /// What was left as the node answered. A put with this time to live expires at the same time.
    pub left: Duration,
}

impl Expiry {
    pub(crate) fn from_wire(sibling: &wire::Sibling) -> Option<Self> {
        (sibling.expires_at_ms > 0).then(|| Self {
            at_ms: sibling.expires_at_ms,
            left: Duration::from_millis(sibling.expires_in_ms),
        })
    }

    /// Of the siblings of an answer.
    pub(crate) fn of_all(siblings: &[wire::Sibling]) -> Vec<Option<Self>> {
        siblings.iter().map(Self::from_wire).collect()
    }
}

impl Entry {
    /// The values of all live siblings: one, unless the key is absent or in conflict.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        let live = self.siblings.iter().filter(|sibling| !sibling.deleted);
        live.map(|sibling| &sibling.value)
    }

    /// Gives its key away, with the values of all live siblings.
    pub fn into_parts(self) -> (Bytes, Vec<Bytes>) {
        let values = self.values().cloned().collect();
        (self.versions.key, values)
    }

    /// When a sibling expires, by its place; `None`: never.
    pub fn expiry(&self, sibling: usize) -> Option<Expiry> {
        self.expiries.get(sibling).copied().flatten()
    }

    /// The fields of the sibling at this place, if it is a map.
    pub fn map(&self, sibling: usize) -> Option<&Map> {
        self.map
            .as_ref()
            .filter(|(place, _)| *place == sibling)
            .map(|(_, map)| map)
    }

    /// The map; none where the key holds nothing. Fails with `WRONG_TYPE` where it holds a value, alone or in conflict with a map.
    pub fn only_map(&self) -> Result<Option<&Map>, Error> {
        match (self.values().count(), &self.map) {
            (0, _) => Ok(None),
            (1, Some((_, map))) => Ok(Some(map)),
            _ => Err(Error::new(
                ErrorKind::Refused,
                reason::WRONG_TYPE,
                "cannot read map fields: the key holds a plain value, either alone or in conflict with a map; read it with get",
            )),
        }
    }

    pub(crate) fn from_wire(key: Bytes, mut get: wire::GetResponse) -> Self {
        Self {
            map: Map::among(&mut get.siblings),
            expiries: Expiry::of_all(&get.siblings),
            versions: Versions::from_wire(key, get),
        }
    }
}

impl Deref for Entry {
    type Target = Versions;

    fn deref(&self) -> &Versions {
        &self.versions
    }
}

/// Of a key that was read without its expiries.
impl From<Versions> for Entry {
    fn from(versions: Versions) -> Self {
        Self {
            versions,
            expiries: Vec::new(),
            map: None,
        }
    }
}

impl From<Entry> for Versions {
    fn from(entry: Entry) -> Self {
        entry.versions
    }
}

/// The number that a text is, spelled as nodes spell numbers: not `+1`, nor `007`.
pub(crate) fn number_of(text: &Bytes) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

pub(crate) fn not_a_number() -> Error {
    let message = "the key cannot be used as a counter: its value is not a 64-bit decimal integer, or it has conflicting versions";
    Error::new(ErrorKind::Refused, reason::NOT_A_NUMBER, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sibling_has_its_own_expiry() {
        let sibling = |value: &'static str, expires_at_ms| wire::Sibling {
            value: value.into(),
            expires_at_ms,
            expires_in_ms: expires_at_ms / 2,
            ..wire::Sibling::default()
        };
        let deleted = wire::Sibling {
            deleted: true,
            ..wire::Sibling::default()
        };
        let get = wire::GetResponse {
            siblings: vec![sibling("a", 0), deleted, sibling("b", 3_000)],
            ..wire::GetResponse::default()
        };
        let entry = Entry::from_wire("k".into(), get);
        assert_eq!(entry.values().collect::<Vec<_>>(), ["a", "b"]);
        let left = Duration::from_millis(1_500);
        let second = Expiry { at_ms: 3_000, left };
        let expiries = [0, 1, 2, 3].map(|place| entry.expiry(place));
        assert_eq!(expiries, [None, None, Some(second), None]);
    }
}
