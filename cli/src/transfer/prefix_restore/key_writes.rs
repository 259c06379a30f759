//! Writes one key of a backup to a live keyspace.
//!
//! Invariant: a key that exists on both sides is never absent in between.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_client::collections::{CollectionType, Member, sets, sorted_sets};
use meridian_client::{Client, Context, Error, Fields, Intent, ScanQuery, WriteOptions, reason};

use super::key_content::{KeyContent, read_options};
use crate::transfer::import_writes::PendingWrite;
use crate::transfer::records::Record;

/// The most fields or members, and about the most bytes of their names, that one write removes.
const REMOVED_NAMES_MAX: usize = 1000;
const REMOVED_BYTES: usize = 512 << 10;

/// Replaces whatever the key has with `content`.
pub(super) async fn overwrite(client: &Client, content: KeyContent) -> Result<(), Error> {
    let mut intent = Intent::Overwrite;
    for record in content.0 {
        let intent = std::mem::replace(&mut intent, Intent::Context(Context::default()));
        PendingWrite::new(0, record, intent).store(client).await?;
    }
    Ok(())
}

pub(super) async fn delete(client: &Client, key: Bytes) -> Result<(), Error> {
    let record = Record::new(key, Bytes::new()).expect("a scan returns no empty key");
    PendingWrite::delete(0, record).store(client).await
}

/// Returns an existing key to `content`. Of a map, set or sorted set, only the differences are written.
pub(super) async fn update(client: &Client, content: KeyContent) -> Result<(), Error> {
    if let [wanted] = content.0.as_slice()
        && let Some(wanted_parts) = named_parts(wanted)
        && let [live] = read_live(client, &wanted.key).await?.0.as_slice()
        && collection_type(live) == collection_type(wanted)
        && let Some(live_parts) = named_parts(live)
    {
        let mut added = wanted.clone();
        // A new expiry time is set together with one of the parts.
        let renews = wanted.expires_at_ms.is_some() && wanted.expires_at_ms != live.expires_at_ms;
        let carrier = wanted_parts.keys().next().filter(|_| renews);
        let differs =
            |name: &Bytes| wanted_parts.get(name) != live_parts.get(name) || carrier == Some(&name);
        if let Some(fields) = &mut added.fields {
            fields.retain(|name, _| differs(name));
        }
        if let Some(part) = &mut added.members {
            part.members.retain(|member| differs(&member.value));
        }

        if wanted.expires_at_ms.is_none() && live.expires_at_ms.is_some() {
            client
                .expire(&wanted.key, None, &WriteOptions::default())
                .await?;
        }
        PendingWrite::new(0, added, Intent::Context(Context::default()))
            .store(client)
            .await?;
        let surplus = live_parts
            .into_keys()
            .filter(|name| !wanted_parts.contains_key(name));
        return remove_parts(client, wanted, surplus.collect()).await;
    }
    overwrite(client, content).await
}

/// The value of a field, or the score of a member.
#[derive(PartialEq)]
enum Part<'a> {
    Value(&'a Bytes),
    Score(u64),
}

/// Returns the fields or members by name, or `None` for a plain value or a list.
fn named_parts(record: &Record) -> Option<BTreeMap<&Bytes, Part<'_>>> {
    fn member_part(member: &Member) -> (&Bytes, Part<'_>) {
        (&member.value, Part::Score(member.score.to_bits()))
    }

    if let Some(fields) = &record.fields {
        return Some(
            fields
                .iter()
                .map(|(name, value)| (name, Part::Value(value)))
                .collect(),
        );
    }
    let part = record
        .members
        .as_ref()
        .filter(|part| part.collection != CollectionType::List)?;
    Some(part.members.iter().map(member_part).collect())
}

fn collection_type(record: &Record) -> Option<CollectionType> {
    record.members.as_ref().map(|part| part.collection)
}

async fn read_live(client: &Client, key: &Bytes) -> Result<KeyContent, Error> {
    match client.entry(key, &read_options()).await {
        Err(error) if error.reason() == reason::MAP_TOO_LARGE => {}
        entry => return KeyContent::from_entry(client, &entry?).await,
    }

    // A scan lists a large collection without its parts.
    let query = ScanQuery {
        prefix: key.clone(),
        page_size: 1,
        read: read_options(),
        ..ScanQuery::default()
    };
    let page = client
        .scan(query)
        .with_large_maps(true)
        .next_entries()
        .await?;
    match page.iter().flatten().find(|entry| entry.key == key) {
        Some(entry) => KeyContent::from_entry(client, entry).await,
        None => Ok(KeyContent(Vec::new())),
    }
}

async fn remove_parts(client: &Client, record: &Record, names: Vec<&Bytes>) -> Result<(), Error> {
    let (key, options) = (&record.key, WriteOptions::default());
    let mut names = names.into_iter().peekable();
    while names.peek().is_some() {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while let Some(name) =
            names.next_if(|_| chunk.len() < REMOVED_NAMES_MAX && bytes <= REMOVED_BYTES)
        {
            bytes += name.len();
            chunk.push(name);
        }

        let Some(collection) = collection_type(record) else {
            let fields = chunk.into_iter().fold(Fields::new(), Fields::delete);
            client.change_fields(key, fields, &options).await?;
            continue;
        };
        let remove = if collection == CollectionType::Set {
            sets::remove(chunk)
        } else {
            sorted_sets::remove(chunk)
        };
        client.open_here().run(key, remove).await?;
    }
    Ok(())
}
