//! Finds the leases to which keys of this shard are attached, and proposes the removal of the keys
//! whose lease has ended.
//!
//! `requests::lease_checks` sends the queries to each lease's home shard, which is the shard
//! that stores the lease.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::LeaseTable;
use super::timers::is_adopting;
use crate::api::lease::{LeaseRecord, LeaseRef};
use crate::api::request::{ReadResult, Response};
use crate::consensus::{Group, Proposer};
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::limits::LEASES_CHECKED_MAX;
use crate::log::command::Op;
use crate::node_context::NodeContext;
use crate::store::keys::{LeasedKey, ShardPrefix};
use crate::tracker::wait_reason::LeaseCheck;

/// The interval at which a leader asks other shards whether the leases to which its keys are
/// attached have ended.
const CHECK_INTERVAL_MS: u64 = 1_000;

impl LeaseTable {
    /// Returns the queries that ask whether leases have ended, for the next batch of leases to
    /// which keys of this shard are attached. Empty if no batch is due.
    pub(crate) fn leases_to_check(&mut self, group: &Group, node: &NodeContext) -> Vec<LeaseCheck> {
        if self.check_due_ns > node.now.mono_ns || is_adopting(group, node) {
            return Vec::new();
        }
        self.check_due_ns = node.now.after_ms(CHECK_INTERVAL_MS);
        let after = self.last_checked.take();
        let attached = node.leases_with_attached_keys(group.id, after.as_ref());
        self.has_attached_keys = after.is_some() || !attached.is_empty();
        if attached.len() >= LEASES_CHECKED_MAX {
            self.last_checked = attached.last().cloned();
        }
        node.lease_checks_by_home(group.id, attached)
    }
}

/// Handles another shard's response to a query about its leases, and proposes `RemoteLeaseEnded`
/// for each lease that has ended.
pub(crate) fn handle_check_response(
    proposer: &mut Proposer<'_>,
    check: LeaseCheck,
    result: Result<Response, Error>,
) {
    let ended = match result {
        Ok(Response::Read(ReadResult::Leases(records))) => check.ended_leases(&records),
        Ok(_) | Err(_) => return,
    };
    if proposer.is_leader() && !proposer.group().is_quarantined() {
        for lease in ended {
            proposer.enqueue(Op::RemoteLeaseEnded { lease });
        }
    }
}

impl LeaseCheck {
    /// Returns the checked leases that have ended: those for which `records` has no record with the
    /// same token.
    pub(crate) fn ended_leases(self, records: &[Option<LeaseRecord>]) -> Vec<LeaseRef> {
        let is_active = |(lease, record): &(LeaseRef, &Option<LeaseRecord>)| {
            record
                .as_ref()
                .is_some_and(|record| record.token == lease.token)
        };
        let checked = self.leases.into_iter().zip(records);
        checked
            .filter(|checked| !is_active(checked))
            .map(|(lease, _)| lease)
            .collect()
    }
}

impl NodeContext {
    /// Returns, in order, the next batch of leases to which keys of group `id` are attached,
    /// starting after the lease `after`.
    fn leases_with_attached_keys(&self, id: GroupId, after: Option<&LeaseRef>) -> Vec<LeaseRef> {
        let prefix = ShardPrefix::from(id);
        let (mut from, to) = LeasedKey::all(prefix);
        if let Some(after) = after {
            from = LeasedKey::range(prefix, after).1;
        }
        let mut leases = Vec::new();
        while leases.len() < LEASES_CHECKED_MAX {
            let mut found = None;
            let scanned = self.engine.scan(&from, &to, &mut |stored, _| {
                found = Some(LeasedKey::decode(stored).map(|(lease, _)| lease));
                ControlFlow::Break(())
            });
            let found = scanned
                .map_err(Error::from)
                .and_then(|()| found.transpose());
            let Some(lease) = self.ok_or_report(found).flatten() else {
                break;
            };
            from = LeasedKey::range(prefix, &lease).1;
            leases.push(lease);
        }
        leases
    }

    /// Groups `leases` by the shard that stores them, and returns one query for each of those
    /// shards.
    fn lease_checks_by_home(&self, requester: GroupId, leases: Vec<LeaseRef>) -> Vec<LeaseCheck> {
        let mut checks: Vec<LeaseCheck> = Vec::new();
        for lease in leases {
            let Some(home) = self.lease_home_group(requester, &lease.name) else {
                continue;
            };
            match checks.iter_mut().find(|check| check.home == home) {
                Some(check) => check.leases.push(lease),
                None => checks.push(LeaseCheck {
                    requester,
                    home,
                    leases: vec![lease],
                    put: None,
                }),
            }
        }
        checks
    }

    pub(crate) fn lease_home_group(&self, requester: GroupId, name: &Bytes) -> Option<GroupId> {
        let keyspace = self.catalog.keyspaces.get(&requester.keyspace)?;
        let shard: ShardId = self.catalog.sharding(keyspace).shard_of(name);
        let record = self
            .catalog
            .group_of(requester.keyspace, shard, requester.zone)?;
        Some(record.id)
    }
}
