//! Executes a read that a core has released (cleared to run), against the live store, a pinned
//! storage snapshot, or a mirror's copy of a snapshot.

use std::sync::Arc;

use meridian_storage::{Read, View};

use crate::api::inputs_outputs::{PinnedSnapshot, ReleasedRead};
use crate::api::mirror::MirrorReadInfo;
use crate::api::request::{Query, Read as ReadRequest, ReadResult};
use crate::catalog::Sharding;
use crate::error::Error;
use crate::ids::{KeyspaceId, RequestId};
use crate::reads::index_query::with_overlay_entries;
use crate::store::keys::ShardPrefix;
use crate::store::write_workspace::WriteWorkspace;
use crate::{mirror, reads};

impl ReleasedRead {
    /// Creates a read of the mirror's generation that `stamp` identifies. It hides the versions that
    /// are due at `expired_by_ms`.
    pub(crate) fn for_mirror(
        id: RequestId,
        keyspace: KeyspaceId,
        query: Query,
        pinned: PinnedSnapshot,
        stamp: MirrorReadInfo,
        expired_by_ms: Option<u64>,
    ) -> Self {
        Self {
            id,
            peer: None,
            keyspace,
            query,
            pinned: Some(pinned),
            applied: 0,
            expired_by_ms,
            metadata: None,
            mirror: Some(stamp),
            request: None,
        }
    }

    /// Converts the read into a request that another replica could serve instead. Returns `None`
    /// for a read of a mirror.
    pub(crate) fn into_request(self) -> Option<ReadRequest> {
        let (level, session) = self.request?;
        Some(ReadRequest {
            keyspace: self.keyspace,
            level,
            query: self.query,
            session,
        })
    }

    /// Executes the read against the storage snapshot that was pinned for it, if any, and otherwise
    /// against the current state of `engine`.
    pub fn serve(&self, engine: &dyn Read, sharding: Sharding) -> Result<ReadResult, Error> {
        if let (Some(stamp), Some(pinned)) = (self.mirror, &self.pinned) {
            let (view, query) = (&*pinned.view, &self.query);
            return mirror::serve(
                view,
                self.keyspace,
                sharding,
                query,
                stamp,
                self.expired_by_ms,
            );
        }
        let result = match &self.pinned {
            Some(pinned) => pinned.read(|state| self.run_on_overlay(state, pinned, sharding)),
            None => self.run_query(engine, sharding),
        };
        let result = result.map(|result| result.with_unchanged_through(self.applied))?;
        match (&self.metadata, &self.pinned) {
            (None, _) => Ok(result),
            (Some(metadata), Some(pinned)) => metadata.annotate(result, &*pinned.view),
            (Some(metadata), None) => metadata.annotate(result, engine),
        }
    }
}

impl ReleasedRead {
    fn run_on_overlay(
        &self,
        state: &dyn Read,
        pinned: &PinnedSnapshot,
        sharding: Sharding,
    ) -> Result<ReadResult, Error> {
        if let Query::Index(query) = &self.query
            && pinned.has_overlay()
        {
            let (keyspace, shard) = (self.keyspace, query.shard);
            let indexed = with_overlay_entries(
                state,
                ShardPrefix { keyspace, shard },
                query,
                &pinned.overlay,
            )?;
            return self.run_query(&indexed, sharding);
        }
        self.run_query(state, sharding)
    }

    fn run_query(&self, state: &dyn Read, sharding: Sharding) -> Result<ReadResult, Error> {
        reads::serve_at(
            state,
            self.keyspace,
            sharding,
            &self.query,
            self.expired_by_ms,
        )
    }
}

impl PinnedSnapshot {
    /// Wraps a storage snapshot, with no records that override it.
    pub(crate) fn new(view: Box<dyn View>) -> Self {
        Self {
            view: Arc::from(view),
            overlay: Vec::new(),
        }
    }

    /// Returns whether any records override the storage snapshot. They come from transactions that
    /// belong to the snapshot but were resolved after it was taken.
    pub(crate) fn has_overlay(&self) -> bool {
        !self.overlay.is_empty()
    }

    /// Calls `read_fn` with the pinned storage snapshot, overlaid with the records of its
    /// transactions that were resolved later.
    pub(crate) fn read<T>(
        &self,
        read_fn: impl FnOnce(&dyn Read) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.overlay.is_empty() {
            return read_fn(&*self.view);
        }
        let mut state = WriteWorkspace::new(&*self.view, false);
        // The member indexes do not reflect the overlay. Without them, readers scan the members' records.
        let kind = crate::store::keys::RecordKind::MemberIndex.number();
        state.delete_range(vec![kind], vec![kind + 1]);
        for (key, record) in &self.overlay {
            match record {
                Some(record) => state.put(key.clone(), record.clone()),
                None => state.delete(key.clone()),
            }
        }
        read_fn(&state)
    }
}
