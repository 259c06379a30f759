//! Implements `KEYS` and `SCAN` inside a script: takes the result from the store, and applies the
//! transaction's own changes to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_node_server::redis_state::glob;

use super::{StoredValue, TxnOverlay};
use crate::backend::scan::{KeyListing, ScanArgs};
use crate::commands::CommandArgs;
use crate::protocol::arguments;
use crate::protocol::reply::Reply;

/// The store's result for each `KEYS` or `SCAN` command, indexed by the command's arguments.
pub(crate) type KeyListings = BTreeMap<Vec<Bytes>, Result<KeyListing, Reply>>;

impl TxnOverlay {
    pub(crate) fn set_listings(&mut self, listings: Arc<KeyListings>) {
        let sizes = listings.iter().map(|(args, listing)| {
            let arg_bytes: usize = args.iter().map(Bytes::len).sum();
            arg_bytes + listing.as_ref().map_or(0, KeyListing::size_bytes)
        });
        self.read_bytes += sizes.sum::<usize>();
        self.listings = listings;
    }

    pub(crate) fn keys(&mut self, args: CommandArgs<'_>) -> Result<Reply, Reply> {
        let pattern = arguments::check_pattern(args.at(1))?;
        let listing = self.listing(args, |key, _| glob::matches(pattern, key))?;
        Ok(listing.into_keys_reply())
    }

    pub(crate) fn scan(&mut self, args: CommandArgs<'_>) -> Result<Reply, Reply> {
        let request = ScanArgs::parse(args.0)?;
        // The keys that the transaction has written are all on the first page.
        let is_on_page =
            |key: &[u8], kind: &str| request.cursor == 0 && request.matches_key(key, kind);
        Ok(self.listing(args, is_on_page)?.into_scan_reply())
    }

    /// Returns the result of the `KEYS` or `SCAN` command `args` as the transaction sees it: the
    /// keys from the store's result that it has not changed, and the keys that it has written for
    /// which `is_listed` returns true.
    fn listing(
        &mut self,
        args: CommandArgs<'_>,
        is_listed: impl Fn(&[u8], &str) -> bool,
    ) -> Result<KeyListing, Reply> {
        let Some(stored) = self.listings.get(args.0) else {
            self.missing_listing.get_or_insert_with(|| args.0.to_vec());
            return Ok(KeyListing::default());
        };
        let mut listing = stored.clone()?;
        listing.keys.retain(|key| !self.changes.contains_key(key));
        let written = self.changes.keys().filter(|key| {
            matches!(self.values.get(*key), Some(StoredValue::Present(value)) if is_listed(key, value.type_name()))
        });
        listing.keys.extend(written.cloned());
        Ok(listing)
    }
}
