//! Checks that all values which a read-only transaction has read were current at one instant.
//!
//! Shards validate at different instants. Stamps still prove it, because a key with an unchanged stamp has had
//! its value all the time since the read. That fails for the results of operations on a collection, and for an
//! absent key if the validation outlasts a tombstone. A commit without writes can check those too, but it locks
//! the keys, so only a transaction that has had its turn with the writers uses one.

use std::time::{Duration, Instant};

use meridian_core::limits::TOMBSTONE_RETENTION_MS_MIN;
use meridian_node_server::service::{CallContext, ShardOp};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::dependencies::Dependencies;
use super::injected_bugs::INJECTED_BUGS;
use crate::backend::KeyspaceClient;
use crate::protocol::reply::Reply;

impl KeyspaceClient<'_> {
    /// Returns whether the reads are known to be consistent.
    pub(super) async fn validate_reads(
        &self,
        dependencies: &Dependencies<'_>,
        may_lock: bool,
    ) -> Result<bool, Reply> {
        // One linearizable read is consistent by itself.
        let (read_set, bugs) = (dependencies.read_set, &*INJECTED_BUGS);
        let is_trusted =
            !read_set.has_tentative_reads() || bugs.skip_single_read_validation.is_on();
        if dependencies.len() <= usize::from(is_trusted) || read_set.is_one_snapshot() {
            return Ok(true);
        }

        let Some((stamps, results)) = dependencies.by_stamps().zip(dependencies.by_results())
        else {
            return Ok(false);
        };
        let across_shards = if bugs.validate_by_results.is_on() {
            &results
        } else {
            &stamps
        };
        let started = Instant::now();
        let holds = self.read_with_retries(|timeout| {
            let access = CallContext::new(&self.permissions, timeout);
            let at_one_instant = dependencies.has_results().then_some(&*results);
            self.service
                .comparisons_hold(self.keyspace, across_shards, at_one_instant, access)
        });
        let holds = holds.await?;

        let is_too_slow = started.elapsed() >= Duration::from_millis(TOMBSTONE_RETENTION_MS_MIN)
            && dependencies.has_absent_key();
        if holds && !is_too_slow {
            return Ok(true);
        }
        let may_still_hold = holds || dependencies.has_results();
        Ok(may_still_hold && may_lock && self.hold_under_locks(results).await)
    }

    /// Evaluates the conditions at one instant. Any failure leaves the reads unproven, and they are repeated.
    async fn hold_under_locks(&self, compare: Vec<kv::Compare>) -> bool {
        let transact = kv::Transact {
            compare,
            ..kv::Transact::default()
        };
        self.execute_one(ShardOp::Client(Operation::Transact(transact)))
            .await
            .is_ok()
    }
}
