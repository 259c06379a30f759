//! One change, as a watcher is told of it: of a key, never of a part.
//!
//! Changes of the parts of a map that stand in one page are told as one, with all that the map holds when the page is read. So whoever keeps
//! what it is told has the map, whether or not it knows of fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, Dot, Hlc, Part, TransactionTag, key_of};

use crate::catalog::conflicts::Conflicts;
use crate::error::Error;
use crate::shard::whole::Whole;

/// One change of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// Its number.
    pub number: u64,
    /// The key.
    pub key: Bytes,
    /// What was written.
    pub content: Content,
    /// The dot of the version; its zone is where it was written.
    pub dot: Dot,
    /// Hybrid time of the write.
    pub written_at: Hlc,
    /// Absolute wall-clock milliseconds at which the version expires.
    pub expires_at_ms: Option<u64>,
    /// The transaction it belongs to.
    pub transaction: Option<TransactionTag>,
    /// Nobody deleted it: it came to its end.
    pub expired: bool,
}

impl Change {
    /// About how many bytes it takes in memory and on a wire.
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.content.size_bytes() + 64
    }
}

/// Changes of keys and parts as those of keys; and the last number that they reach to, where they would be of more bytes.
pub(super) fn of_keys(
    changes: Vec<Change>,
    whole: Whole<'_>,
    shows: Conflicts,
    bytes_max: usize,
) -> Result<(Vec<Change>, Option<u64>), Error> {
    let last_of = |change: &Change| (change.key.slice_ref(key_of(&change.key)), change.number);
    let last: BTreeMap<Bytes, u64> = changes.iter().map(last_of).collect();
    let (mut told, mut map_bytes) = (Vec::with_capacity(changes.len()), 0);
    for change in changes {
        let is_of_part = Part::named(&change.key).is_some();
        let is_last = last.get(key_of(&change.key)) == Some(&change.number);
        if !is_of_part && (change.content.is_live() || !is_last) {
            told.push(change);
        } else if is_last && map_bytes > bytes_max {
            return Ok((told, Some(change.number.saturating_sub(1))));
        } else if is_last && let Some(change) = as_it_stands(change, whole, shows)? {
            map_bytes += change.content.map().map_or(0, |_| change.size_bytes());
            told.push(change);
        }
    }
    Ok((told, None))
}

/// Fields that a delete had not seen are still there. A value that shows in the place of a map has its own change.
fn as_it_stands(
    change: Change,
    whole: Whole<'_>,
    shows: Conflicts,
) -> Result<Option<Change>, Error> {
    let key = change.key.slice_ref(key_of(&change.key));
    let set = whole.load(&key)?;
    let shown = shows.read(&set);
    let map = shown
        .siblings()
        .iter()
        .find(|one| one.content.map().is_some());
    let (content, expires_at_ms) = match map {
        Some(map) => (map.content.clone(), map.expires_at_ms),
        None if key == change.key => return Ok(Some(change)),
        None if shown.has_live() => return Ok(None),
        None => (Content::Tombstone, None),
    };
    let expired = change.expired && map.is_none();
    Ok(Some(Change {
        key,
        content,
        expires_at_ms,
        expired,
        ..change
    }))
}
