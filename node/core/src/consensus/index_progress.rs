//! Tracks the steps that a replica proposes for its secondary indexes, and reports their progress.

use crate::api::index_query::IndexStatus;
use crate::log::command::Op;
use crate::shard::Shard;

#[derive(Default)]
pub(super) struct IndexProgress {
    /// The term and the index of the last proposed step.
    pub(super) proposed: (u64, u64),
    /// The reason for which the build is paused, and the time of the next attempt.
    pub(super) pause: Option<(&'static str, u64)>,
}

impl IndexProgress {
    /// Returns the state of the indexes in a replica. Only a leader knows of a pause.
    pub(super) fn status(&self, shard: Option<&Shard>, is_leader: bool) -> Vec<IndexStatus> {
        let pause = self.pause.filter(|_| is_leader);
        let indexes = shard
            .into_iter()
            .flat_map(|shard| &shard.meta().indexes.all);
        let status = indexes.map(|state| IndexStatus {
            id: state.index.id,
            size: state.size,
            is_built: state.cursor.is_none(),
            pause: state.cursor.as_ref().and(pause).map(|(reason, _)| reason),
        });
        status.collect()
    }
}

pub(super) const fn is_step(op: &Op) -> bool {
    matches!(op, Op::SetIndexes { .. } | Op::BuildIndex { .. })
}
