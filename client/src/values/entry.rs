//! The result of reading a key: its versions, expiry times and map fields.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::reason;
use crate::values::error::{Error, ErrorKind};
use crate::values::options::millis;
use crate::values::results::Versions;

/// The result of reading a key: all of its versions, with their expiry times and map fields.
///
/// `Entry` dereferences to [`Versions`], so it also has the fields and methods of that type.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The versions of the key.
    pub versions: Versions,
    /// The expiry time of each sibling, in the order of `siblings`. `None` means that the sibling
    /// does not expire.
    pub expiries: Vec<Option<Expiry>>,
    /// The index and fields of the sibling that is a map, if there is one.
    pub(crate) map: Option<(usize, Map)>,
    pub(crate) collection: Option<CollectionSibling>,
}

/// The index and the members of the sibling that is a set, a sorted set or a list.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CollectionSibling(usize, Box<wire::Collection>);

// A score is never NaN.
impl Eq for CollectionSibling {}

impl CollectionSibling {
    pub(crate) fn take_from(siblings: &mut [wire::Sibling]) -> Option<Self> {
        siblings
            .iter_mut()
            .enumerate()
            .find_map(|(index, sibling)| Some(Self(index, sibling.collection.take()?.into())))
    }
}

/// A map value: named fields that are written independently, like a Redis hash. The sibling that
/// holds the map also has the fields as a JSON object in its `value`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Map {
    /// The field values by field name.
    pub fields: BTreeMap<Bytes, Bytes>,
    /// Field values that were superseded by a newer, concurrent write in another zone. They are kept
    /// until their field is [resolved](crate::Client::resolve_fields) or deleted.
    pub lost: Vec<LostField>,
    /// Set if `fields` has only some of the map's fields: their total number, and the name at which the
    /// next page starts.
    pub(crate) extent: Option<(u64, Option<Bytes>)>,
}

/// A map field value that is hidden because a concurrent write to the same field is newer
/// (last-writer-wins).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostField {
    /// The name of the field.
    pub name: Bytes,
    /// The field value that lost to the newer concurrent write.
    pub value: Bytes,
    /// The zone in which the value was written.
    pub zone: String,
    /// The time of the write, in milliseconds since the Unix epoch.
    pub written_at_ms: u64,
}

impl Map {
    /// Returns whether `fields` has all fields. It has none if a scan
    /// [lists a large map](crate::Scan::with_large_maps).
    pub const fn is_complete(&self) -> bool {
        self.extent.is_none()
    }

    /// Returns the number of fields in the map, including those that were not read.
    pub fn field_count(&self) -> u64 {
        self.extent
            .as_ref()
            .map_or(self.fields.len() as u64, |(count, _)| *count)
    }

    /// Finds the sibling that holds a map value, moves the map out of it, and returns the sibling's
    /// index and the map.
    pub(crate) fn take_from(siblings: &mut [wire::Sibling]) -> Option<(usize, Self)> {
        let mut indexed = siblings.iter_mut().enumerate();
        let (index, map) =
            indexed.find_map(|(index, sibling)| Some((index, sibling.map.take()?)))?;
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
            index,
            Self {
                extent: map.extent.map(|extent| (extent.fields, extent.next)),
                fields: fields.collect(),
                lost: map.lost.into_iter().map(lost).collect(),
            },
        ))
    }
}

/// The expiry time of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The expiry time by the cluster's clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The remaining TTL when the node responded.
    pub left: Duration,
}

impl Expiry {
    /// Returns the expiry after `ttl`, estimated with the local clock.
    pub(crate) fn after(ttl: Duration) -> Self {
        Self {
            at_ms: unix_time_ms().saturating_add(millis(ttl)),
            left: ttl,
        }
    }

    /// Returns the expiry at `at_ms`, with the remaining TTL estimated by the local clock.
    pub(crate) fn at(at_ms: u64) -> Self {
        Self {
            at_ms,
            left: Duration::from_millis(at_ms.saturating_sub(unix_time_ms())),
        }
    }

    pub(crate) fn from_wire(sibling: &wire::Sibling) -> Option<Self> {
        (sibling.expires_at_ms > 0).then(|| Self {
            at_ms: sibling.expires_at_ms,
            left: Duration::from_millis(sibling.expires_in_ms),
        })
    }

    /// Returns the expiry time of each sibling in a response.
    pub(crate) fn from_siblings(siblings: &[wire::Sibling]) -> Vec<Option<Self>> {
        siblings.iter().map(Self::from_wire).collect()
    }
}

pub(crate) const fn has_all_members(collection: &wire::Collection) -> bool {
    collection.members.len() as u64 >= collection.size
}

fn unix_time_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, millis)
}

impl Entry {
    /// Returns the values of all siblings that are not tombstones. There is exactly one, unless the
    /// key is absent or in conflict.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        let live = self.siblings.iter().filter(|sibling| !sibling.deleted);
        live.map(|sibling| &sibling.value)
    }

    /// Consumes the entry and returns its key and the values of all siblings that are not
    /// tombstones.
    pub fn into_parts(self) -> (Bytes, Vec<Bytes>) {
        let values = self.values().cloned().collect();
        (self.versions.key, values)
    }

    /// Returns whether the entry has all its contents. A map or a collection that is too large for one value has none, and
    /// a description as its value.
    pub fn is_complete(&self) -> bool {
        self.map.as_ref().is_none_or(|(_, map)| map.is_complete())
            && self
                .collection
                .as_ref()
                .is_none_or(|found| has_all_members(&found.1))
    }

    /// Returns the expiry time of the sibling at this index, or `None` if it does not expire or
    /// does not exist.
    pub fn expiry(&self, sibling: usize) -> Option<Expiry> {
        self.expiries.get(sibling).copied().flatten()
    }

    /// Returns the time at which the key's last value expires. `None` if the key is absent or has a value without a TTL.
    pub fn last_expiry(&self) -> Option<Expiry> {
        let live = self
            .siblings
            .iter()
            .enumerate()
            .filter(|(_, sibling)| !sibling.deleted);
        let expiries: Vec<Expiry> = live
            .map(|(index, _)| self.expiry(index))
            .collect::<Option<_>>()?;
        expiries.into_iter().max_by_key(|expiry| expiry.at_ms)
    }

    /// Returns the fields of the map, or none if the key is absent. Fails like [`Entry::only_map`].
    pub fn fields(&self) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        Ok(self
            .only_map()?
            .map(|map| map.fields.clone())
            .unwrap_or_default())
    }

    /// Returns the fields of the map as text. Fails with `WRONG_TYPE` if a name or a value is not UTF-8.
    pub fn text_fields(&self) -> Result<BTreeMap<String, String>, Error> {
        let as_text = |(name, value): (Bytes, Bytes)| {
            let both = str::from_utf8(&name).ok().zip(str::from_utf8(&value).ok());
            let both = both.map(|(name, value)| (name.to_owned(), value.to_owned()));
            both.ok_or_else(|| {
                let name = name.escape_ascii();
                let message = format!("field {name} is not UTF-8 text: read the map with `fields`");
                Error::new(ErrorKind::Refused, reason::WRONG_TYPE, message)
            })
        };
        self.fields()?.into_iter().map(as_text).collect()
    }

    /// Returns the fields of the sibling at this index, or `None` if that sibling is not a map.
    pub fn map(&self, sibling: usize) -> Option<&Map> {
        self.map
            .as_ref()
            .filter(|(index, _)| *index == sibling)
            .map(|(_, map)| map)
    }

    /// Returns the members of the sibling at this index, or `None` if that sibling is not a set, a sorted set
    /// or a list.
    pub fn collection(&self, sibling: usize) -> Option<&wire::Collection> {
        self.collection
            .as_ref()
            .filter(|found| found.0 == sibling)
            .map(|found| &*found.1)
    }

    /// Returns the map that the key holds, or `None` if the key is absent.
    ///
    /// Fails with `WRONG_TYPE` if the key holds a plain value, either alone or in conflict with a
    /// map.
    pub fn only_map(&self) -> Result<Option<&Map>, Error> {
        match (self.values().count(), &self.map) {
            (0, _) => Ok(None),
            (1, Some((_, map))) => Ok(Some(map)),
            _ => Err(Error::new(
                ErrorKind::Refused,
                reason::WRONG_TYPE,
                "cannot read map fields: the key holds another type, or concurrent writes left it with both a plain value and a map; \
                 read the key with `get`",
            )),
        }
    }

    pub(crate) fn from_wire(key: Bytes, mut get: wire::GetResponse) -> Self {
        Self {
            map: Map::take_from(&mut get.siblings),
            collection: CollectionSibling::take_from(&mut get.siblings),
            expiries: Expiry::from_siblings(&get.siblings),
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

/// Creates an entry without expiry times or map fields.
impl From<Versions> for Entry {
    fn from(versions: Versions) -> Self {
        Self {
            versions,
            expiries: Vec::new(),
            map: None,
            collection: None,
        }
    }
}

impl From<Entry> for Versions {
    fn from(entry: Entry) -> Self {
        entry.versions
    }
}

/// Parses an integer in the canonical decimal form that nodes use. Forms such as `+1` and `007` are
/// rejected.
pub(crate) fn parse_counter(text: &Bytes) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

/// Returns the value of a counter after an increment. An absent counter starts at 0.
pub(crate) fn add_to_counter(value: Option<&Bytes>, by: i64) -> Result<Bytes, Error> {
    let before = value
        .map_or(Some(0), parse_counter)
        .ok_or_else(not_a_number)?;
    Ok(before
        .checked_add(by)
        .ok_or_else(out_of_range)?
        .to_string()
        .into())
}

pub(crate) fn out_of_range() -> Error {
    let message = "the increment would overflow the counter, which is a signed 64-bit integer";
    Error::new(ErrorKind::InvalidArgument, reason::OUT_OF_RANGE, message)
}

pub(crate) fn not_a_number() -> Error {
    let message = "the key cannot be used as a counter: its value is not a 64-bit decimal integer, or it has conflicting values \
        from concurrent writes";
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
        let expiries = [0, 1, 2, 3].map(|index| entry.expiry(index));
        assert_eq!(expiries, [None, None, Some(second), None]);
    }
}
