//! Opens a view, and compares a query of each shard with a filtered scan of it.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_causal::SiblingSet;
use meridian_core::api::index_query::IndexQuery;
use meridian_core::api::request::{
    LocalRequest, Query, Read, ReadLevel, ReadResult, Request, Response, ScanFilter,
};
use meridian_core::api::transaction::ViewHandle;
use meridian_core::catalog::indexes::{Index, IndexId};
use meridian_core::config::IndexBugs;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::indexes::position::Position;
use meridian_core::limits::SCAN_KEYS_MAX;
use meridian_core::reads::merge_scan_pages::ScanOrder;
use rand::rngs::SmallRng;

use super::model::ModelQuery;
use crate::rng::RandomDraws;

type Keys = Vec<(Bytes, SiblingSet)>;

pub(super) struct Probe {
    index: Index,
    view: Option<(ViewHandle, ModelQuery)>,
    shard: usize,
    /// The result of the shard's scan, once it is complete.
    scanned: Option<Keys>,
    /// The earlier pages of the current scan or query, and the bound of the next.
    found: Keys,
    bound: Option<Bytes>,
    page_keys: usize,
}

impl Probe {
    pub(super) const fn new(index: Index) -> Self {
        Self {
            index,
            view: None,
            shard: 0,
            scanned: None,
            found: Vec::new(),
            bound: None,
            page_keys: 1,
        }
    }

    pub(super) const fn index_id(&self) -> IndexId {
        self.index.id
    }

    pub(super) fn request(&self) -> Request {
        let keyspace = KeyspaceId::DEFAULT;
        let pinned = self
            .view
            .as_ref()
            .and_then(|(view, query)| Some((view.id, *view.pins.get(self.shard)?, query)));
        let Some((id, node, query)) = pinned else {
            return Request::Local(LocalRequest::ViewOpen { keyspace });
        };

        Read {
            keyspace,
            level: ReadLevel::View { id, node },
            query: self.page_query(query),
            session: None,
        }
        .into()
    }

    fn page_query(&self, query: &ModelQuery) -> Query {
        let (shard, selection, bound) = (
            ShardId(self.shard.saturating_as()),
            query.selection(),
            self.bound.clone(),
        );
        if self.scanned.is_none() {
            let (from, to) = selection.key_range();
            return Query::Scan {
                shard,
                from: bound.unwrap_or_else(|| from.into()),
                to: to.map(Bytes::from),
                limit: SCAN_KEYS_MAX,
                filter: ScanFilter::Live,
                keys_only: false,
            };
        }

        let (from, to) = if query.is_descending {
            (None, bound)
        } else {
            (bound, None)
        };
        Query::Index(Box::new(IndexQuery {
            shard,
            selection,
            from: from.unwrap_or_default(),
            to,
            limit: self.page_keys,
            is_descending: query.is_descending,
            keys_only: false,
            conflicts: query.conflicts,
            bugs: IndexBugs::default(),
        }))
    }

    pub(super) fn close_request(self) -> Option<Request> {
        self.view
            .map(|(view, _)| Request::Local(LocalRequest::ViewClose { view }))
    }

    /// Returns whether all shards have been compared.
    pub(super) fn on_response(
        &mut self,
        response: Response,
        rng: &mut SmallRng,
    ) -> Result<bool, String> {
        if let Response::ViewOpened(view) = response {
            self.view = Some((view, ModelQuery::draw(&self.index, rng)));
            return Ok(false);
        }
        let (Response::Read(ReadResult::Page { keys, more }), Some((view, query))) =
            (response, &self.view)
        else {
            return Err("a read of a view has returned no page".to_owned());
        };

        let is_descending = query.is_descending && self.scanned.is_some();
        let order = if is_descending {
            ScanOrder::Descending
        } else {
            ScanOrder::Ascending
        };
        self.bound = keys
            .last()
            .filter(|_| more)
            .map(|(last, _)| order.bound_after(last));
        self.found
            .extend(keys.into_iter().filter(|(_, set)| set.has_live()));
        self.page_keys = 1 + rng.index(4) + self.found.len();
        if more {
            return Ok(false);
        }

        let found = std::mem::take(&mut self.found);
        if let Some(scanned) = self.scanned.take() {
            compare(query, &scanned, found)?;
            self.shard += 1;
        } else {
            self.scanned = Some(found);
        }
        Ok(self.shard == view.pins.len())
    }
}

fn compare(
    query: &ModelQuery,
    scanned: &[(Bytes, SiblingSet)],
    mut found: Keys,
) -> Result<(), String> {
    for (position, _) in &mut found {
        let parts = Position::parse(&query.index.definition, position);
        *position = position.slice_ref(parts.map_err(|error| error.to_string())?.key);
    }

    let expected = query.filter(scanned);
    if found == expected {
        return Ok(());
    }
    let [found, expected] =
        [found, expected].map(|keys| keys.into_iter().map(|(key, _)| key).collect::<Vec<_>>());
    Err(format!(
        "{query:?} has returned {found:?}, but a scan of its view has {expected:?}, or other versions of them"
    ))
}
