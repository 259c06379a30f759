//! Converts the content of a Redis key into records, each small enough for one write.

use std::io;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_client::collections::{CollectionType, Member};

use crate::transfer::records::{NAME_BYTES_MAX, Record, RecordMembers, VALUE_BYTES_MAX};

/// The number of members, and their size, after which a part ends. With the largest member, it still fits one write.
pub(super) const PART_MEMBERS: usize = 1000;
pub(super) const PART_BYTES: usize = 512 << 10;

/// A Redis type that Meridian can store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RedisType {
    String,
    Hash,
    Set,
    SortedSet,
    List,
}

impl RedisType {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        [
            Self::String,
            Self::Hash,
            Self::Set,
            Self::SortedSet,
            Self::List,
        ]
        .into_iter()
        .find(|known| known.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
        }
    }

    /// Groups the strings of a reply into elements: pairs for a hash or a sorted set.
    pub(super) fn elements(self, strings: Vec<Bytes>) -> io::Result<Vec<Element>> {
        let malformed = || {
            io::Error::other(format!(
                "malformed reply for a key of the type {}",
                self.name()
            ))
        };
        let (mut strings, mut elements) = (strings.into_iter(), Vec::new());
        while let Some(first) = strings.next() {
            let (field, value, score) = match self {
                Self::Hash => (first, strings.next().ok_or_else(malformed)?, 0.0),
                Self::SortedSet => {
                    let score = strings
                        .next()
                        .and_then(|score| str::from_utf8(&score).ok()?.parse().ok());
                    (Bytes::new(), first, score.ok_or_else(malformed)?)
                }
                Self::String | Self::Set | Self::List => (Bytes::new(), first, 0.0),
            };
            elements.push(Element {
                field,
                member: Member { value, score },
            });
        }
        Ok(elements)
    }
}

/// A string, a field of a hash, or a member of another collection.
pub(super) struct Element {
    /// The name of the field, in a hash.
    pub(super) field: Bytes,
    pub(super) member: Member,
}

impl Element {
    pub(super) const fn is_too_large(&self) -> bool {
        self.field.len() > NAME_BYTES_MAX || self.member.value.len() > VALUE_BYTES_MAX
    }
}

/// A whole key, or some members of a collection.
pub(super) struct KeyPart {
    pub(super) record: Record,
    /// The number of members in the whole collection.
    pub(super) length: usize,
}

/// Splits the elements of one key into numbered parts.
pub(super) struct PartSplitter {
    redis_type: RedisType,
    length: usize,
    /// The key and the expiry time, with the number of the previous part.
    template: Record,
    /// The number of elements in the previous parts.
    index: u32,
}

impl PartSplitter {
    pub(super) const fn new(template: Record, redis_type: RedisType, length: usize) -> Self {
        Self {
            redis_type,
            length,
            template,
            index: 0,
        }
    }

    /// Returns the parts that hold `elements`, which follow the elements of the previous calls.
    pub(super) fn split(&mut self, elements: Vec<Element>) -> Vec<KeyPart> {
        let (mut elements, mut parts) = (elements.into_iter().peekable(), Vec::new());
        while elements.peek().is_some() {
            let (mut chunk, mut bytes) = (Vec::new(), 0);
            while let Some(element) =
                elements.next_if(|_| chunk.len() < PART_MEMBERS && bytes <= PART_BYTES)
            {
                bytes += element.field.len() + element.member.value.len();
                chunk.push(element);
            }
            parts.push(KeyPart {
                record: self.record(chunk),
                length: self.length,
            });
        }
        parts
    }

    fn record(&mut self, mut chunk: Vec<Element>) -> Record {
        self.template.part += u32::from(self.redis_type != RedisType::String);
        let (mut record, index) = (self.template.clone(), self.index);
        self.index = index.saturating_add(chunk.len().saturating_as::<u32>());
        let collection = match self.redis_type {
            RedisType::String => {
                record.value = chunk
                    .pop()
                    .map(|element| element.member.value)
                    .unwrap_or_default();
                return record;
            }
            RedisType::Hash => {
                record.fields = Some(
                    chunk
                        .into_iter()
                        .map(|element| (element.field, element.member.value))
                        .collect(),
                );
                return record;
            }
            RedisType::Set => CollectionType::Set,
            RedisType::SortedSet => CollectionType::SortedSet,
            RedisType::List => CollectionType::List,
        };
        let members = chunk.into_iter().map(|element| element.member).collect();
        record.members = Some(RecordMembers {
            collection,
            members,
            index,
        });
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_bounded_and_continue_across_pages() {
        let template = Record::new("k".into(), Bytes::new()).unwrap();
        let mut splitter = PartSplitter::new(template, RedisType::List, 1503);
        let pages = [
            vec![Bytes::from("a"); 1500],
            vec![Bytes::from(vec![0; 400 << 10]); 3],
        ];
        let parts = pages
            .into_iter()
            .flat_map(|page| splitter.split(RedisType::List.elements(page).unwrap()));
        let shape = |KeyPart { record, .. }| {
            record
                .members
                .map(|part| (record.part, part.index, part.members.len()))
                .unwrap()
        };
        assert_eq!(
            parts.map(shape).collect::<Vec<_>>(),
            [(1, 0, 1000), (2, 1000, 500), (3, 1500, 2), (4, 1502, 1)]
        );
    }

    #[test]
    fn reply_with_a_missing_value_or_a_bad_score_is_rejected() {
        assert!(RedisType::Hash.elements(vec!["field".into()]).is_err());
        assert!(
            RedisType::SortedSet
                .elements(vec!["member".into(), "high".into()])
                .is_err()
        );
        assert!(
            RedisType::SortedSet
                .elements(vec!["member".into(), "-inf".into()])
                .is_ok()
        );
    }
}
