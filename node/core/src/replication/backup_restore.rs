//! Imports versions from a backup into a shard, by merging them like writes replicated from another
//! zone, or by staging the pages of its sorted stream (`shard::staged_pages`).

use super::Replicator;
use super::receiver::ReceivedEffects;
use crate::api::backup::{LoadProgress, RestoreBatch, RestorePage, RestoreProgress};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::consensus::Proposer;
use crate::log::command::{Op, PageOrigin, StagePageOp};
use crate::node_context::NodeContext;
use crate::time::Now;

/// The time after a request of a sorted stream for which more of it is expected.
const STREAM_IDLE_MS: u64 = 10_000;

/// A leader's state of the sorted stream that it receives.
#[derive(Default)]
pub(super) struct SortedStream {
    /// The nonce of the stream, and the last number that was proposed.
    pub(super) proposed: Option<(u64, u64)>,
    idle_at_ns: u64,
}

impl SortedStream {
    /// Returns whether a stream is arriving. It bypasses the outbox, so a zone that is ahead asks for
    /// anti-entropy, which would copy the same keys more slowly.
    pub(super) fn is_arriving(&self, now: Now) -> bool {
        now.mono_ns < self.idle_at_ns
    }
}

impl Replicator {
    /// Proposes to stage a page if it is the next of its stream, and to install the staged pages once
    /// they fill a table. Returns the progress that has been applied.
    pub(crate) fn restore_page(
        &mut self,
        proposer: &mut Proposer<'_>,
        page: RestorePage,
        node: &NodeContext,
    ) -> LoadProgress {
        let Some(meta) = proposer.shard().map(crate::shard::Shard::meta) else {
            return LoadProgress::default();
        };
        let (nonce, progress) = (page.nonce, meta.load_progress(page.nonce));
        let is_full = meta.staged.bytes >= node.config.bounds.table_bytes() as u64;
        if is_full || (page.flush && meta.staged.pages > 0) {
            proposer.install_pages();
        }

        let stream = &mut self.sorted_stream;
        stream.idle_at_ns = node.now.after_ms(STREAM_IDLE_MS);
        let proposed = stream.proposed.filter(|(other, _)| *other == nonce);
        let accepted = progress.received.max(proposed.map_or(0, |(_, last)| last));
        let last = page.through.iter().map(|(_, counter)| counter).max();
        if let Some(last) = last.filter(|_| page.first.checked_sub(1) == Some(accepted))
            && !proposer.group().is_install_behind()
        {
            stream.proposed = Some((nonce, last));
            let origin = PageOrigin::Restore {
                nonce,
                first: page.first,
                through: page.through,
            };
            let records = page.records;
            proposer.enqueue(Op::StagePage(Box::new(StagePageOp { origin, records })));
        }
        progress
    }

    /// Proposes to merge the versions from a backup that this shard does not have yet, and returns
    /// how far the restore has been applied. The caller continues to send from that position.
    ///
    /// The op id floor (the oldest operation timestamp for which retries are recognized) is
    /// reported as 0 until the shard has applied the conflict policy `policy`. This keeps the
    /// keyspace from serving before then.
    pub(crate) fn restore(
        &mut self,
        proposer: &mut Proposer<'_>,
        restored: RestoreBatch,
        policy: ConflictPolicy,
    ) -> RestoreProgress {
        let Some(meta) = proposer.shard().map(crate::shard::Shard::meta) else {
            return RestoreProgress::default();
        };
        let (floor_ms, is_ready) = (meta.op_floor_ms, meta.conflict_policy == policy);
        let received = RestoreProgress {
            through: meta.received.get(restored.incarnation),
            op_floor_ms: if is_ready { floor_ms } else { 0 },
        };
        if restored.op_floor_ms > floor_ms {
            proposer.enqueue(Op::EvictOpIds {
                through_index: 0,
                floor_ms: restored.op_floor_ms,
            });
        }
        self.receiver.merge_new_effects(
            proposer,
            ReceivedEffects {
                incarnation: restored.incarnation,
                first: restored.first,
                effects: restored.effects,
            },
        );
        received
    }
}
