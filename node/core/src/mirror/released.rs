//! Executes a read that a core has released, against the live store, a pinned snapshot or a mirror
//! generation.

use std::sync::Arc;

use meridian_storage::{Read, View};

use crate::api::mirror::MirrorStamp;
use crate::api::output::{Pinned, ReleasedRead};
use crate::api::request::{Answer, Query, Read as ReadRequest};
use crate::error::Error;
use crate::ids::{KeyspaceId, RequestId};
use crate::store::workspace::Workspace;
use crate::{mirror, reads};

impl ReleasedRead {
    /// Creates a read of the mirror generation that `stamp` names.
    pub(crate) fn of_mirror(
        id: RequestId,
        keyspace: KeyspaceId,
        query: Query,
        pinned: Pinned,
        stamp: MirrorStamp,
    ) -> Self {
        Self {
            id,
            keyspace,
            query,
            pinned: Some(pinned),
            applied: 0,
            ended_by_ms: None,
            shown: None,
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

    /// Executes the read against its pinned state if it has one, and otherwise against the current
    /// state of `engine`. `shards` is the keyspace's shard count.
    pub fn serve(&self, engine: &dyn Read, shards: u16) -> Result<Answer, Error> {
        if let (Some(stamp), Some(pinned)) = (self.mirror, &self.pinned) {
            return mirror::serve(&*pinned.view, self.keyspace, shards, &self.query, stamp);
        }
        let answer = match &self.pinned {
            Some(pinned) => pinned.read(|state| self.read(state, shards)),
            None => self.read(engine, shards),
        };
        let answer = answer.map(|answer| answer.held_through(self.applied))?;
        match (&self.shown, &self.pinned) {
            (None, _) => Ok(answer),
            (Some(shown), Some(pinned)) => shown.around(answer, &*pinned.view),
            (Some(shown), None) => shown.around(answer, engine),
        }
    }
}

impl ReleasedRead {
    fn read(&self, state: &dyn Read, shards: u16) -> Result<Answer, Error> {
        reads::serve_at(state, self.keyspace, shards, &self.query, self.ended_by_ms)
    }
}

impl Pinned {
    /// Wraps a storage view, with no overlay.
    pub(crate) fn of(view: Box<dyn View>) -> Self {
        Self {
            view: Arc::from(view),
            over: Vec::new(),
        }
    }

    /// Returns whether any overlay records override those of the view.
    pub(crate) fn is_overlaid(&self) -> bool {
        !self.over.is_empty()
    }

    /// Calls `read_fn` with the pinned state, which is the view with the overlay records applied.
    pub(crate) fn read<T>(
        &self,
        act: impl FnOnce(&dyn Read) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.over.is_empty() {
            return act(&*self.view);
        }
        let mut state = Workspace::new(&*self.view, false);
        for (key, record) in &self.over {
            match record {
                Some(record) => state.put(key.clone(), record.clone()),
                None => state.delete(key.clone()),
            }
        }
        act(&state)
    }
}
