//! Paginated range scans and queries of secondary indexes.

use az::SaturatingAs;
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _, stream};
use meridian_proto::kv::v1 as wire;
use meridian_proto::kv::v1::operation::Operation;

use crate::calls::client::Client;
use crate::keys::result_streams::Entries;
use crate::values::entry::Entry;
use crate::values::error::Error;
use crate::values::index_query::IndexQuery;
use crate::values::options::ScanQuery;
use crate::values::results::{Page, Versions, parse_scan_response};
use crate::values::tokens_and_op_ids::SessionToken;

/// Maximum number of entries that a node returns in one page.
pub(crate) const PAGE_KEYS_MAX: u32 = 1000;

/// Without a page size, the first page has a node's default of 100 entries, and each later one this many times more.
const PAGE_KEYS_FIRST: u32 = 100;
const PAGE_GROWTH: u32 = 4;

/// A paginated scan of a key range, returned by [`Client::scan`], or of an index, returned by [`Client::query`].
///
/// At the default read level, each page is linearizable per shard, but the scan as a whole is not a
/// snapshot. All pages come from the zone that served the first page.
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Scan {
    client: Client,
    query: ScanQuery,
    /// The entries to read instead of the range of `query`.
    index: Option<IndexQuery>,
    token: Bytes,
    /// The session token returned with the last page.
    session: SessionToken,
    zone: Option<String>,
    /// The token that identifies the snapshot (`View`) to read from, or empty for a scan of current
    /// data.
    view: Bytes,
    large_maps: bool,
    pub(super) field_conflicts: bool,
    is_descending: bool,
    /// The size of the next page, unless the query has one.
    page_keys: u32,
    /// The number of entries that the scan may still return.
    remaining: usize,
    done: bool,
}

impl Client {
    /// Creates a scan that reads keys in order, one page at a time. No request is sent until the
    /// first page is fetched.
    pub fn scan(&self, query: ScanQuery) -> Scan {
        Scan::new(self, query)
    }

    /// Creates a scan of the keys that a secondary index selects, in the order of the index. Each key comes with all
    /// of its visible versions, of which at least one matches.
    ///
    /// A key whose indexed fields change between two pages can be missed or repeated, except in a
    /// [`View`](crate::View).
    pub fn query(&self, query: IndexQuery) -> Scan {
        Scan::of_index(self, query, Bytes::new())
    }
}

impl Scan {
    pub(crate) fn new(client: &Client, query: ScanQuery) -> Self {
        Self {
            client: client.waiting_for_rate_limit(),
            query,
            index: None,
            token: Bytes::new(),
            session: SessionToken::default(),
            zone: None,
            view: Bytes::new(),
            large_maps: false,
            field_conflicts: false,
            is_descending: false,
            page_keys: 0,
            remaining: usize::MAX,
            done: false,
        }
    }

    /// Creates a scan that reads only from `zone` and never fails over.
    pub(crate) fn in_zone(client: &Client, query: ScanQuery, zone: String) -> Self {
        Self {
            zone: Some(zone),
            ..Self::new(client, query)
        }
    }

    /// Creates a scan that reads from the open snapshot (`View`) identified by the token `view`.
    pub(crate) fn from_view(client: &Client, query: ScanQuery, view: Bytes) -> Self {
        Self {
            view,
            ..Self::new(client, query)
        }
    }

    /// Creates a scan of an index. `view` is the token of a snapshot, or empty.
    pub(crate) fn of_index(client: &Client, index: IndexQuery, view: Bytes) -> Self {
        let options = ScanQuery {
            page_size: index.page_size,
            keys_only: index.keys_only,
            read: index.read.clone(),
            ..ScanQuery::default()
        };
        Self {
            index: Some(index),
            ..Self::from_view(client, options, view)
        }
    }

    /// Sets whether a map that is too large for one value is listed without its fields, instead of
    /// failing the scan with `MAP_TOO_LARGE`. Its value is then a description, and its
    /// [`Map::is_complete`](crate::Map::is_complete) is false.
    #[must_use]
    pub fn with_large_maps(self, large_maps: bool) -> Self {
        Self { large_maps, ..self }
    }

    /// Sets whether the scan starts at the end of its range, and returns the keys in descending order. Call it before
    /// the first page is fetched.
    #[must_use]
    pub fn with_descending(self, is_descending: bool) -> Self {
        Self {
            is_descending,
            ..self
        }
    }

    /// Ends the scan after `limit` entries. Call it before the first page is fetched.
    #[must_use]
    pub fn with_limit(mut self, limit: usize) -> Self {
        if self.query.page_size == 0 {
            self.query.page_size = limit.saturating_as::<u32>().min(PAGE_KEYS_MAX);
        }
        Self {
            remaining: limit,
            ..self
        }
    }

    /// Returns the session token that came with the last page. It is empty unless the query had a
    /// session token.
    ///
    /// The token records all writes that the serving nodes had received, so a later read that
    /// passes it is at least as recent.
    pub const fn session(&self) -> &SessionToken {
        &self.session
    }

    /// Fetches the next page, or returns `None` after the last page. After an error, call it again
    /// to retry the same page.
    pub async fn next_page(&mut self) -> Result<Option<Page>, Error> {
        let entries = self.next_entries().await?;
        Ok(entries.map(|entries| Page {
            entries: entries.into_iter().map(Versions::from).collect(),
        }))
    }

    /// Fetches the next page like [`Scan::next_page`], but includes expiry times and map fields.
    pub async fn next_entries(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        let response = self.next_response().await?;
        Ok(response.map(|response| parse_scan_response(response).0))
    }

    pub(super) async fn next_response(&mut self) -> Result<Option<wire::ScanResponse>, Error> {
        if self.done || self.remaining == 0 {
            return Ok(None);
        }
        let mut scan = self.query.to_wire(self.token.clone());
        if !self.session.is_empty() {
            scan.session = self.session.as_bytes().clone();
        }
        scan.view = self.view.clone();
        scan.large_maps = self.large_maps;
        scan.field_conflicts = self.field_conflicts;
        if scan.limit == 0 {
            scan.limit = self.page_keys;
        }
        let operation = if let Some(index) = &self.index {
            Operation::Query(index.to_wire(scan, self.is_descending))
        } else if self.is_descending {
            Operation::DescendingScan(scan)
        } else {
            Operation::Scan(scan)
        };
        let mut response = self
            .client
            .scan_page(operation, self.zone.as_deref())
            .await?;
        self.page_keys = (self.page_keys.max(PAGE_KEYS_FIRST) * PAGE_GROWTH).min(PAGE_KEYS_MAX);
        if self.zone.is_none() {
            self.zone = response.served_by.as_ref().map(|by| by.zone.clone());
        }
        self.session = response.session.clone().into();
        let token = response.next_page_token.clone();
        if !token.is_empty() && token == self.token {
            self.done = true;
            return Err(Error::bad_response(
                "invalid response from the node: the scan returned the same page token twice",
            ));
        }
        self.done = token.is_empty();
        self.token = token;
        response.entries.truncate(self.remaining);
        self.remaining -= response.entries.len();
        Ok(Some(response))
    }

    /// Converts the scan into a stream of entries that fetches pages on demand. The stream ends
    /// after the first error.
    pub fn entries(self) -> impl Stream<Item = Result<Versions, Error>> + Send + Unpin {
        self.into_entries().map_ok(Versions::from)
    }

    /// Converts the scan into a stream like [`Scan::entries`], but includes expiry times and map
    /// fields.
    pub fn into_entries(self) -> Entries {
        let empty = Vec::new().into_iter();
        Entries::new(stream::unfold(Some((self, empty)), |state| async move {
            let (mut scan, mut entries) = state?;
            loop {
                if let Some(entry) = entries.next() {
                    return Some((Ok(entry), Some((scan, entries))));
                }
                match scan.next_entries().await {
                    Ok(Some(page)) => entries = page.into_iter(),
                    Ok(None) => return None,
                    Err(error) => return Some((Err(error), None)),
                }
            }
        }))
    }
}
