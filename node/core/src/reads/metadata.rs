//! Reads of a key's metadata: whether it exists, its type, its expiry and the length of its value.
//!
//! The separate files that store large values are not read. A short value is returned as it is, so
//! counters and lock tokens need no second read. A long value is replaced by a summary that gives
//! its length, and a map is returned without its fields.

use bytes::Bytes;
use meridian_causal::{Content, Dot, SiblingSet};

use crate::api::field_selection::FieldSelection;
use crate::api::request::ReadResult;
use crate::error::Error;
use crate::shard::records::key_reader::LogicalKeyReader;

/// Maximum length of a value that a metadata read returns unchanged. Any number fits within it, and
/// the summary that replaces a longer value always exceeds it.
const VALUE_BYTES_MAX: usize = 40;

/// Returns the original length of a long value that a metadata read has replaced with the summary
/// `value`, or `None` if `value` is not a summary.
pub fn omitted_length(value: &[u8]) -> Option<usize> {
    let summary = Some(value).filter(|value| value.len() > VALUE_BYTES_MAX)?;
    let (length, _) = std::str::from_utf8(summary).ok()?.split_once(':')?;
    length.parse().ok()
}

/// Returns the stamp and the metadata of a key.
pub(crate) fn load(
    reader: LogicalKeyReader<'_>,
    key: &[u8],
) -> Result<(Option<u64>, SiblingSet), Error> {
    let (stamp, mut set) = reader.load_stamped_without_values(key, Some(&FieldSelection::NONE))?;
    summarize(&mut set);
    Ok((stamp, set))
}

pub(super) fn read(reader: LogicalKeyReader<'_>, key: &[u8]) -> Result<ReadResult, Error> {
    let (stamp, set) = load(reader, key)?;
    Ok(ReadResult::StampedKey {
        set,
        stamp,
        unchanged_through: 0,
    })
}

/// Replaces each long value with a summary: its length and the index of the first equal value.
/// Siblings with equal values therefore still count as one version.
fn summarize(set: &mut SiblingSet) {
    set.clear_map();
    let long = |content: &Content| {
        let value = content.value();
        value.filter(|value| value.len() > VALUE_BYTES_MAX).cloned()
    };
    let siblings = set.siblings().iter();
    let values: Vec<(Dot, Bytes)> = siblings
        .filter_map(|sibling| Some((sibling.dot, long(&sibling.content)?)))
        .collect();
    for (index, (dot, value)) in values.iter().enumerate() {
        let mut earlier = values.iter().take(index);
        let first = earlier.position(|(_, other)| other == value);
        let summary = format!("{:020}:{:020}", value.len(), first.unwrap_or(index));
        set.replace_value(*dot, summary.into());
    }
}
