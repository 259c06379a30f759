//! Reads the keys of a keyspace as records.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_client::collections::CollectionType;
use meridian_client::{Client, Entry, Error, FieldSelection, ReadOptions};

use super::records::{Record, RecordMembers};

/// The number of keys, fields or members in a page.
pub(super) const PAGE_KEYS: u32 = 1000;

/// Returns a record for each live sibling, and whether it is a large collection, which must be read in parts.
pub(super) fn records_of(entry: &Entry) -> impl Iterator<Item = (Record, bool)> {
    let siblings = entry.values().count().saturating_as::<u32>();
    let live = entry
        .siblings
        .iter()
        .enumerate()
        .filter(|(_, sibling)| !sibling.deleted);

    (1..).zip(live).map(move |(sibling, (index, version))| {
        let (map, collection) = (entry.map(index), entry.collection(index));
        let record = Record {
            key: entry.key.clone(),
            value: version.value.clone(),
            fields: map.map(|map| map.fields.clone()),
            part: 0,
            members: collection.map(|collection| RecordMembers {
                collection: collection.r#type(),
                members: collection.members.clone(),
                index: 0,
            }),
            sibling: (sibling, siblings),
            expires_at_ms: entry.expiry(index).map(|expiry| expiry.at_ms),
        };
        let is_large = map.is_some_and(|map| !map.is_complete())
            || collection.is_some_and(|collection| collection.members.is_empty());
        (record, is_large)
    })
}

/// Replaces the fields or members of `record` by the page that starts at `from`. Returns whether it has
/// any, and the start of the next page.
pub(super) async fn read_part(
    client: &Client,
    read: &ReadOptions,
    record: &mut Record,
    from: Bytes,
) -> Result<(bool, Option<Bytes>), Error> {
    let Some(part) = &mut record.members else {
        let page = client
            .read_fields(&record.key, &FieldSelection::page(from, PAGE_KEYS), read)
            .await?;
        return Ok((!record.fields.insert(page.map.fields).is_empty(), page.next));
    };

    let page = client
        .member_page(&record.key, from, PAGE_KEYS, read)
        .await?;
    let page = page
        .filter(|page| page.r#type() == part.collection)
        .unwrap_or_default();
    if part.collection == CollectionType::List {
        part.index = part
            .index
            .saturating_add(part.members.len().saturating_as::<u32>());
    }
    part.members = page.members;
    Ok((!part.members.is_empty(), page.next))
}
