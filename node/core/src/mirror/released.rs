//! Serves a read that a core has released: from the store, from a state that was kept for it, or from a generation of a mirror.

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
    /// A read of a generation that a mirror holds.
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

    /// The request that another replica could serve instead; `None` for a read of a mirror.
    pub(crate) fn into_request(self) -> Option<ReadRequest> {
        let (level, session) = self.request?;
        Some(ReadRequest {
            keyspace: self.keyspace,
            level,
            query: self.query,
            session,
        })
    }

    /// Serves it: from the pinned state, or from the engine as it is now. `shards` is how many the keyspace has.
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
    /// A state as it is.
    pub(crate) fn of(view: Box<dyn View>) -> Self {
        Self {
            view: Arc::from(view),
            over: Vec::new(),
        }
    }

    /// Whether records count instead of the state's own.
    pub(crate) fn is_overlaid(&self) -> bool {
        !self.over.is_empty()
    }

    /// Reads from it.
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
