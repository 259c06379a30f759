//! Implements `KEYS` and `SCAN` inside a script: takes the result from the store, and applies the
//! transaction's own changes to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::{Held, View};
use crate::pattern;
use crate::redis::arguments;
use crate::redis::commands::Words;
use crate::redis::reply::Reply;
use crate::redis::scanning::{Listing, Wanted};

/// The store's result for each `KEYS` or `SCAN` command, indexed by the command's arguments.
pub(in crate::redis) type Listings = BTreeMap<Vec<Bytes>, Result<Listing, Reply>>;

impl View {
    pub(in crate::redis) fn set_listings(&mut self, listings: Arc<Listings>) {
        let sizes = listings.iter().map(|(words, listing)| {
            let word_bytes: usize = words.iter().map(Bytes::len).sum();
            word_bytes + listing.as_ref().map_or(0, Listing::size_bytes)
        });
        self.read_bytes += sizes.sum::<usize>();
        self.listings = listings;
    }

    pub(in crate::redis) fn keys(&mut self, words: Words<'_>) -> Result<Reply, Reply> {
        let pattern = arguments::pattern(words.at(1))?;
        let listing = self.listing(words, |key, _| pattern::matches(pattern, key))?;
        Ok(listing.into_keys_reply())
    }

    pub(in crate::redis) fn scan(&mut self, words: Words<'_>) -> Result<Reply, Reply> {
        let wanted = Wanted::read(words.0)?;
        // The keys that the transaction has written are all on the first page.
        let is_on_page = |key: &[u8], is_hash| wanted.cursor == 0 && wanted.has(key, is_hash);
        Ok(self.listing(words, is_on_page)?.into_scan_reply())
    }

    /// Returns the stored keys that the transaction has not changed, and the changed keys for which
    /// `is_listed` returns true.
    fn listing(
        &mut self,
        words: Words<'_>,
        is_listed: impl Fn(&[u8], bool) -> bool,
    ) -> Result<Listing, Reply> {
        let Some(stored) = self.listings.get(words.0) else {
            self.missing_listing.get_or_insert_with(|| words.0.to_vec());
            return Ok(Listing::default());
        };
        let mut listing = stored.clone()?;
        listing.keys.retain(|key| !self.changes.contains_key(key));
        let written = self.changes.keys().filter(|key| {
            matches!(self.held.get(*key), Some(Held::One(value)) if is_listed(key, value.fields.is_some()))
        });
        listing.keys.extend(written.cloned());
        Ok(listing)
    }
}
