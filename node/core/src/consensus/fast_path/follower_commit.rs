//! Lets a follower commit entries and acknowledge the writes that it has forwarded.
//!
//! With three voters, the leader's durable copy and the follower's are a majority. Appends are sent
//! before the leader's fsync, so the leader reports its copy separately, after the fsync. With more
//! voters, or with read leases in every zone, followers also report to each other.
//!
//! A lost report costs only time, because the leader still sends its commit index and its response.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

use super::state::{DurableCopy, FastPathState};
use super::{has_fast_paths, send};
use crate::api::core_routing::without_core_index;
use crate::api::fast_path::{FastPathBody, StoredReport};
use crate::api::request_origin::RequestOrigin;
use crate::api::write::ProposalWaiter;
use crate::catalog::wan_settings::ReadLeases;
use crate::consensus::raft_view::RaftView;
use crate::ids::{NodeId, ReplicaId, RequestId};
use crate::log::command::Op;
use crate::tracker::RequestTracker;
use crate::tracker::wait_reason::WaitReason;

/// The number of zones that a follower lists in a receipt: its own and the leader's.
const RECEIPT_ZONES: u16 = 2;

impl FastPathState {
    /// Records the writes in a new entry whose outcome a follower may return.
    pub(in crate::consensus) fn record_proposed_writes(&mut self, view: RaftView<'_>, ops: &[Op]) {
        if !has_fast_paths(view) || view.is_ack_all() {
            return;
        }
        let proposed = &mut self.enter_term(view.raft.term).proposed;
        for op in ops {
            if let Op::Write(write) = op {
                proposed.push(write.waiter);
            } else if let Op::Transact(transaction) = op {
                proposed.push(transaction.waiter);
            }
        }
    }

    /// Reports this replica's log to the followers. Must be called only while the entire log is
    /// durable. A leader announces no entry beyond `fence`.
    pub(crate) fn report_stored(
        &mut self,
        view: RaftView<'_>,
        fence: u64,
        tracker: &mut RequestTracker,
    ) {
        let is_leader = view.is_leader();
        let proposed = std::mem::take(&mut self.enter_term(view.raft.term).proposed);
        let is_needed = is_leader || view.majority() > 2 || self.read_leases == ReadLeases::All;
        if !is_needed || !has_fast_paths(view) || self.promises.has_unknown_holders() {
            return;
        }

        let mut index = view.raft.raft_log.last_index();
        if is_leader && !self.bugs.view_without_fence.is_on() {
            index = index.min(fence);
        }
        let position = view.position_at(index);
        let Some(position) = position.filter(|at| at.term == view.term() && *at > self.reported)
        else {
            return;
        };
        self.reported = position;
        if is_leader {
            self.announced = self.announced.max(position);
        }

        let mut proposals = by_forwarding_node(proposed, tracker);
        for follower in view.voters() {
            if follower != view.replica
                && follower.0 != view.raft.leader_id
                && !view.is_witness_replica(follower)
            {
                let report = StoredReport {
                    position,
                    is_leader,
                    lease_holders: self.promises.holders().collect(),
                    proposals: proposals.remove(&follower.node()).unwrap_or_default(),
                };
                send(
                    view,
                    follower,
                    FastPathBody::Stored(report),
                    &mut tracker.out,
                );
            }
        }
    }

    /// Whether this replica is the leader, and a view or a restart has delayed its report.
    pub(super) fn has_unannounced_entries(&self, view: RaftView<'_>) -> bool {
        view.is_leader() && has_fast_paths(view) && self.reported < view.last_position()
    }

    /// Returns the last index that this leader has announced, or 0 on a follower. A client may have
    /// seen that entry before the leader knows that it is committed.
    pub(crate) fn announced_index(&self, view: RaftView<'_>) -> u64 {
        let reported = self.reported;
        if view.is_leader() && reported.term == view.term() {
            reported.index
        } else {
            0
        }
    }

    /// Whether a follower may have exposed an entry that this leader has not applied yet.
    pub(crate) fn may_trail_followers(&self, view: RaftView<'_>) -> bool {
        view.machine.applied() < self.announced_index(view)
    }

    /// Records the durable log of another replica. Returns whether this follower may now commit more.
    pub(super) fn receive_stored_report(
        &mut self,
        view: RaftView<'_>,
        from: ReplicaId,
        mut report: StoredReport,
    ) -> bool {
        let term = view.term();
        if self.bugs.report_of_old_term.is_on() {
            report.position.term = term;
        }
        if report.is_leader {
            self.announced = self.announced.max(report.position);
        }
        if report.position.term != term || view.is_leader() {
            return false;
        }

        let state = self.enter_term(term);
        for (id, waiter) in report.proposals {
            state.forwarded.insert(waiter, without_core_index(id));
        }
        let (index, lease_holders) = (report.position.index, report.lease_holders);
        state.record_copy(
            from,
            DurableCopy {
                index,
                lease_holders,
            },
        );
        true
    }

    /// Returns the announced index that a majority has stored, if this follower may commit it. Its
    /// own log must be durable up to `persisted`.
    pub(super) fn follower_commit_index(&self, view: RaftView<'_>, persisted: u64) -> Option<u64> {
        let (term, announced) = (view.term(), self.announced);
        let limit = announced.index.min(persisted);
        let may_commit = announced.term == term
            && limit > view.raft.raft_log.committed
            && self.in_term.term == term
            && view.own_and_leader_zones().is_some()
            && !self.promises.has_unknown_holders()
            && (self.is_stable(view) || self.bugs.commit_across_conf_change.is_on());
        may_commit.then(|| self.majority_index(view, persisted).min(limit))
    }

    /// Returns the highest index that a majority has stored, counting each voter only as far as its
    /// lease holders have stored the log too.
    fn majority_index(&self, view: RaftView<'_>, persisted: u64) -> u64 {
        let own = DurableCopy {
            index: persisted,
            lease_holders: self.promises.holders().collect(),
        };
        let copy_of = |replica: ReplicaId| {
            if replica == view.replica {
                Some(&own)
            } else {
                self.in_term.copies.get(&replica)
            }
        };
        let counted = |copy: &DurableCopy| {
            let holders = copy
                .lease_holders
                .iter()
                .filter(|_| !self.bugs.follower_ignores_holders.is_on());
            holders
                .map(|holder| copy_of(*holder).map_or(0, |held| held.index))
                .fold(copy.index, u64::min)
        };

        let mut indexes: Vec<u64> = view.voters().filter_map(copy_of).map(counted).collect();
        indexes.sort_unstable();
        indexes
            .into_iter()
            .nth_back(view.majority() - 1)
            .unwrap_or(0)
    }

    /// Whether a leader has announced all entries that this replica has applied. Otherwise the
    /// leader may be delaying their outcomes for a view.
    pub(crate) fn may_expose_state(&self, view: RaftView<'_>) -> bool {
        view.applied_log_position()
            .is_some_and(|applied| applied <= self.announced)
            || self.bugs.fence_leaks_commit.is_on()
    }

    /// Returns the forwarded request that this follower may complete with the outcome of the applied
    /// write `waiter`, and the zones that are known to store the write.
    pub(crate) fn take_forwarded_write(
        &mut self,
        view: RaftView<'_>,
        waiter: ProposalWaiter,
    ) -> Option<(RequestId, [ZoneId; 2])> {
        let term = view.term();
        let ticket = self.enter_term(term).forwarded.remove(&waiter)?;
        let may_respond = self.announced.term == term && self.may_expose_state(view);
        Some((ticket, view.own_and_leader_zones().filter(|_| may_respond)?))
    }

    /// Whether a client waits for this follower to apply entries.
    pub(in crate::consensus) fn has_waiting_clients(&self) -> bool {
        !self.in_term.forwarded.is_empty() || self.reads.awaits_entries()
    }

    /// Forgets the forwarded writes that have completed by the leader's response or a timeout.
    pub(crate) fn drop_completed_forwards(&mut self, tracker: &RequestTracker) {
        self.in_term
            .forwarded
            .retain(|_, ticket| tracker.waiters.get(*ticket).is_some());
    }
}

/// Groups the forwarded writes among `proposed` by the node that forwarded them. Writes that need
/// more zones than a follower can confirm are omitted.
fn by_forwarding_node(
    proposed: Vec<ProposalWaiter>,
    tracker: &RequestTracker,
) -> BTreeMap<NodeId, Vec<(RequestId, ProposalWaiter)>> {
    let mut by_node: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    for proposal in proposed {
        if let Some(waiter) = tracker.waiters.get(proposal.ticket)
            && let RequestOrigin::Peer(node, id) = waiter.origin
            && matches!(waiter.reason, WaitReason::Write(_, _, ..=RECEIPT_ZONES))
        {
            by_node.entry(node).or_default().push((id, proposal));
        }
    }
    by_node
}
