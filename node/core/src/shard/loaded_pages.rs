//! The totals that a load of staged pages passes to the log entry that installs them.

use bytes::Bytes;
use meridian_causal::SiblingSet;

use crate::api::index_query::IndexSize;

/// The result of a load, for the entry that installs its pages.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadedPages {
    pub(super) keys: u64,
    pub(super) live_bytes: u64,
    pub(super) visible_bytes: u64,
    /// The entries that were added to each of the shard's secondary indexes.
    pub(super) index_sizes: Vec<IndexSize>,
    /// The lowest store key that was added to the expiry index.
    pub(super) first_expiry: Option<Vec<u8>>,
    /// The keys that are not plain, or are out of order.
    pub(super) others: Vec<(Bytes, SiblingSet)>,
    pub(super) has_invalid_keys: bool,
    /// The store keys of the loaded keys, if the simulator observes them.
    pub(super) observed_keys: Vec<Bytes>,
}
