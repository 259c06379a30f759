//! The content of a key, in a form that is equal for a backup and a live keyspace.

use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use meridian_backup::{visible_fields, visible_members};
use meridian_client::collections::CollectionType;
use meridian_client::proto::admin::v1::BackupVersion;
use meridian_client::{Client, Entry, Error, ReadLevel, ReadOptions};

use crate::backup::BackedUpKey;
use crate::exit::Failure;
use crate::human_format;
use crate::transfer::live_records::{read_part, records_of};
use crate::transfer::records::{Record, RecordMembers};

/// One complete record for each live sibling. A collection has no `value`, and a set is sorted by member.
pub(super) struct KeyContent(pub(super) Vec<Record>);

pub(super) fn read_options() -> ReadOptions {
    ReadOptions::level(ReadLevel::Linearizable)
}

impl KeyContent {
    pub(super) fn from_backup(key: &BackedUpKey) -> Result<Self, Failure> {
        let records = key
            .versions
            .iter()
            .map(|version| to_record(&key.key, version));
        let records = records.collect::<Option<_>>().ok_or_else(|| {
            let key = human_format::escaped(&key.key);
            Failure::other(format!(
                "the backup has an invalid member of key {key}; select another backup with --at ID"
            ))
        })?;
        Ok(Self::normalized(records))
    }

    /// Reads the parts of a large collection that `entry` omits.
    pub(super) async fn from_entry(client: &Client, entry: &Entry) -> Result<Self, Error> {
        let mut records = Vec::new();
        for (mut record, is_large) in records_of(entry) {
            if is_large {
                Box::pin(read_all_parts(client, &mut record)).await?;
            }
            records.push(record);
        }
        Ok(Self::normalized(records))
    }

    fn normalized(mut records: Vec<Record>) -> Self {
        for record in &mut records {
            if record.fields.is_some() || record.members.is_some() {
                record.value = Bytes::new();
            }
            if let Some(part) = record
                .members
                .as_mut()
                .filter(|part| part.collection != CollectionType::List)
            {
                part.members.sort_by(|a, b| a.value.cmp(&b.value));
            }
        }
        Self(records)
    }

    /// Returns a hash that does not depend on the order of the siblings.
    pub(super) fn hash(&self, hasher: &RandomState) -> u64 {
        let hashes = self.0.iter().map(|record| {
            let members = record.members.as_ref().map(|part| {
                let members = part
                    .members
                    .iter()
                    .map(|member| (&member.value, member.score.to_bits()));
                (part.collection, members.collect::<Vec<_>>())
            });
            hasher.hash_one((&record.value, &record.fields, members, record.expires_at_ms))
        });
        hashes.fold(0, u64::wrapping_add)
    }
}

fn to_record(key: &Bytes, version: &BackupVersion) -> Option<Record> {
    let mut record = Record::new(key.clone(), version.value.clone()).ok()?;
    record.expires_at_ms = Some(version.expires_at_ms).filter(|ms| *ms > 0);

    if version.collection {
        let (collection, members) = visible_members(&version.fields)?;
        record.members = Some(RecordMembers {
            collection,
            members,
            index: 0,
        });
    } else if !version.fields.is_empty() {
        record.fields = Some(visible_fields(&version.fields));
    }
    Some(record)
}

async fn read_all_parts(client: &Client, whole: &mut Record) -> Result<(), Error> {
    let (mut part, mut from) = (whole.clone(), Some(Bytes::new()));
    while let Some(first) = from {
        (_, from) = read_part(client, &read_options(), &mut part, first).await?;
        if let Some((all, page)) = whole.fields.as_mut().zip(part.fields.take()) {
            all.extend(page);
        }
        if let Some((all, page)) = whole.members.as_mut().zip(part.members.as_mut()) {
            all.members.append(&mut page.members);
        }
    }
    Ok(())
}
