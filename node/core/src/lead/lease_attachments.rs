//! Finds the leases to which keys of this shard are attached, and proposes the removal of the keys
//! whose lease has ended.
//!
//! `leases::attachment_checks` sends the queries to each lease's home shard, which is the shard
//! that stores the lease.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::lease_timers::is_adopting;
use super::leases::Leases;
use crate::api::lease::{LeaseRecord, LeaseRef};
use crate::api::request::{Answer, Response};
use crate::consensus::{Group, Proposer};
use crate::desk::pending::LeaseCheck;
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::limits::LEASES_ASKED_MAX;
use crate::log::command::Op;
use crate::node::Node;
use crate::store::keys::{LeasedKey, Place};

/// The interval between two rounds of lease checks.
const ASK_MS: u64 = 1_000;

impl Leases {
    /// Returns the checks for the next batch of leases that have attached keys in this shard. Empty
    /// if no round is due.
    pub(crate) fn leases_to_check(&mut self, group: &Group, node: &Node) -> Vec<LeaseCheck> {
        if self.ask_due_ns > node.now.mono_ns || is_adopting(group, node) {
            return Vec::new();
        }
        self.ask_due_ns = node.now.after_ms(ASK_MS);
        let attached = node.with_attached_keys(group.id, self.asked.take().as_ref());
        if attached.len() >= LEASES_ASKED_MAX {
            self.asked = attached.last().cloned();
        }
        node.checks(group.id, attached)
    }
}

/// Handles a home shard's response to a lease check, and proposes `LeaseGone` for each lease that
/// has ended.
pub(crate) fn leases_checked(
    proposer: &mut Proposer<'_>,
    check: LeaseCheck,
    answer: Result<Response, Error>,
) {
    let gone = match answer {
        Ok(Response::Read(Answer::Leases(told))) => check.gone(&told),
        Ok(_) | Err(_) => return,
    };
    if proposer.leads() && !proposer.group().quarantined() {
        for lease in gone {
            proposer.enqueue(Op::LeaseGone { lease });
        }
    }
}

impl LeaseCheck {
    /// Returns the checked leases that have ended: those for which `records` has no record with the
    /// same token.
    fn gone(self, answer: &[Option<LeaseRecord>]) -> Vec<LeaseRef> {
        let stands = |(lease, held): &(LeaseRef, &Option<LeaseRecord>)| {
            held.as_ref().is_some_and(|held| held.token == lease.token)
        };
        let told = self.leases.into_iter().zip(answer);
        told.filter(|told| !stands(told))
            .map(|(lease, _)| lease)
            .collect()
    }
}

impl Node {
    /// Returns, in order, the next batch of leases to which keys of group `id` are attached,
    /// starting after the lease `after`.
    fn with_attached_keys(&self, id: GroupId, after: Option<&LeaseRef>) -> Vec<LeaseRef> {
        let place = Place::from(id);
        let (mut from, to) = LeasedKey::all(place);
        if let Some(after) = after {
            from = LeasedKey::range(place, after).1;
        }
        let mut leases = Vec::new();
        while leases.len() < LEASES_ASKED_MAX {
            let mut found = None;
            let scanned = self.engine.scan(&from, &to, &mut |stored, _| {
                found = Some(LeasedKey::parts(stored).map(|(lease, _)| lease));
                ControlFlow::Break(())
            });
            let found = scanned
                .map_err(Error::from)
                .and_then(|()| found.transpose());
            let Some(lease) = self.reported(found).flatten() else {
                break;
            };
            from = LeasedKey::range(place, &lease).1;
            leases.push(lease);
        }
        leases
    }

    /// Groups `leases` into one check per home shard.
    fn checks(&self, asking: GroupId, leases: Vec<LeaseRef>) -> Vec<LeaseCheck> {
        let mut checks: Vec<LeaseCheck> = Vec::new();
        for lease in leases {
            let Some(home) = self.home_of(asking, &lease.name) else {
                continue;
            };
            match checks.iter_mut().find(|check| check.home == home) {
                Some(check) => check.leases.push(lease),
                None => checks.push(LeaseCheck {
                    asking,
                    home,
                    leases: vec![lease],
                }),
            }
        }
        checks
    }

    fn home_of(&self, asking: GroupId, name: &Bytes) -> Option<GroupId> {
        let keyspace = self.catalog.keyspaces.get(&asking.keyspace)?;
        let shard: ShardId = keyspace.shard_of(name);
        let record = self.catalog.group_of(asking.keyspace, shard, asking.zone)?;
        Some(record.id)
    }
}
