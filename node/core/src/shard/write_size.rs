//! Bounds the records that one log entry writes.
//!
//! The size of a request does not bound them: a short operation can remove thousands of members, and the
//! record of each field repeats its key.

use az::SaturatingAs;
use meridian_causal::Content;

use crate::catalog::feature_level::FeatureLevel;
use crate::collections::check_changed;
use crate::error::Error;
use crate::limits::{
    LARGE_WRITE_BYTES_MAX, LARGE_WRITE_RECORDS_MAX, SMALL_MAP_FIELDS_MAX, SMALL_UPDATE_FIELDS_MAX,
    SMALL_WRITE_OPERATIONS_MAX,
};
use crate::store::keys::SubkeySummary;

/// The records that the writes of one entry will change.
#[derive(Debug)]
pub(super) struct WriteSize {
    level: FeatureLevel,
    /// Whether the entry exceeds the limits of earlier releases. Only then are the totals limited, so that
    /// every request that those accept is still accepted.
    is_large: bool,
    records: usize,
    bytes: usize,
}

impl WriteSize {
    pub(super) const fn new(level: FeatureLevel, actions: usize) -> Self {
        Self {
            level,
            is_large: actions > SMALL_WRITE_OPERATIONS_MAX,
            records: 0,
            bytes: 0,
        }
    }

    /// Adds a write to `key`, which has the subkeys `stored`. Fails if the entry has become too large.
    pub(super) fn add(
        &mut self,
        key: &[u8],
        content: &Content,
        stored: Option<SubkeySummary>,
    ) -> Result<(), Error> {
        let records = if let Some(change) = content.fields() {
            check_changed(change.fields.len(), self.level)?;
            self.is_large |= change.fields.len() > SMALL_UPDATE_FIELDS_MAX;
            change.fields.len()
        } else {
            // The fields of a small map are deleted one by one.
            let fields = stored.map(|stored| stored.fields.saturating_as::<usize>());
            let deleted = fields.filter(|fields| *fields <= SMALL_MAP_FIELDS_MAX);
            1 + deleted.unwrap_or(0)
        };
        self.records += records;
        self.bytes += records * key.len() + content.size_bytes();
        if !self.is_large {
            return Ok(());
        }

        let what = "the number of keys and members that one write changes in a shard";
        check(what, self.records, LARGE_WRITE_RECORDS_MAX)?;
        let what = "the size in bytes of the members that one write changes, each with its key";
        check(what, self.bytes, LARGE_WRITE_BYTES_MAX)
    }
}

fn check(what: &str, found: usize, limit: usize) -> Result<(), Error> {
    if found > limit {
        return Err(Error::too_large(what, found, limit));
    }
    Ok(())
}
