//! A scan in progress: pages are asked for one at a time.

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _, stream};

use crate::client::Client;
use crate::entry::Entry;
use crate::error::Error;
use crate::ids::SessionToken;
use crate::options::ScanQuery;
use crate::results::{Page, Versions, entries_of};
use crate::streams::Entries;

/// A scan in progress. Linearizable per shard and page; all pages come from the zone of the first.
pub struct Scan {
    client: Client,
    query: ScanQuery,
    token: Bytes,
    /// What the last page has brought.
    session: SessionToken,
    zone: Option<String>,
    /// The view that is read, if it is one.
    view: Bytes,
    done: bool,
}

impl Client {
    /// Reads keys in order, page by page.
    pub fn scan(&self, query: ScanQuery) -> Scan {
        Scan::new(self.clone(), query)
    }
}

impl Scan {
    pub(crate) fn new(client: Client, query: ScanQuery) -> Self {
        Self {
            client,
            query,
            token: Bytes::new(),
            session: SessionToken::default(),
            zone: None,
            view: Bytes::new(),
            done: false,
        }
    }

    /// A scan of one zone, whether or not it answers.
    pub(crate) fn in_zone(client: Client, query: ScanQuery, zone: String) -> Self {
        Self {
            zone: Some(zone),
            ..Self::new(client, query)
        }
    }

    /// A scan of an open view.
    pub(crate) fn of_view(client: Client, query: ScanQuery, view: Bytes) -> Self {
        Self {
            view,
            ..Self::new(client, query)
        }
    }

    /// The session token of the last page, if the query bore one: it covers all that the nodes which answered had received.
    pub const fn session(&self) -> &SessionToken {
        &self.session
    }

    /// The next page, `None` after the last one. After an error the same page may be asked for again.
    pub async fn next_page(&mut self) -> Result<Option<Page>, Error> {
        let entries = self.next_entries().await?;
        Ok(entries.map(|entries| Page {
            entries: entries.into_iter().map(Versions::from).collect(),
        }))
    }

    /// The next page, with the time that each version has left.
    pub async fn next_entries(&mut self) -> Result<Option<Vec<Entry>>, Error> {
        if self.done {
            return Ok(None);
        }
        let mut scan = self.query.to_wire(self.token.clone());
        scan.view = self.view.clone();
        let response = self.client.scan_page(scan, self.zone.as_deref()).await?;
        if self.zone.is_none() {
            self.zone = response.served_by.as_ref().map(|by| by.zone.clone());
        }
        self.session = response.session.clone().into();
        let (entries, token) = entries_of(response);
        if !token.is_empty() && token == self.token {
            self.done = true;
            return Err(Error::bad_answer(
                "invalid response from the node: the scan returned the same page token twice",
            ));
        }
        self.done = token.is_empty();
        self.token = token;
        Ok(Some(entries))
    }

    /// All entries, one by one, fetching pages as they are needed. Ends after the first error.
    pub fn entries(self) -> impl Stream<Item = Result<Versions, Error>> + Send + Unpin {
        self.into_entries().map_ok(Versions::from)
    }

    /// The same, with the time that each version has left.
    pub fn into_entries(self) -> Entries {
        let nothing = Vec::new().into_iter();
        Entries::new(stream::unfold(Some((self, nothing)), |state| async move {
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
