//! Keys attached to leases of other shards: their leader asks the leases' home shards, about once a second, which of
//! the leases still stand, and lets vanish what is attached to those that do not.
//!
//! The question is a linearizable read. A token is known only once its acquisition is committed, so a lease that is not
//! there has ended; and what has ended does not come back. Answers may be lost or come twice.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::api::lease::{LeaseRecord, LeaseRef};
use crate::api::origin::Origin;
use crate::api::request::{Answer, Query, Read, ReadLevel, Request, Response};
use crate::core::Core;
use crate::desk::Routed;
use crate::desk::pending::{LeaseCheck, What};
use crate::error::Error;
use crate::ids::{GroupId, ShardId};
use crate::leases::Group;
use crate::limits::LEASES_ASKED_MAX;
use crate::log::command::Op;
use crate::node::Node;
use crate::reads;
use crate::store::keys::{LeasedKey, Place};

/// Time between two rounds of questions.
const ASK_MS: u64 = 1_000;

/// How long an answer is waited for.
const ANSWER_MS: u64 = 900;

impl LeaseCheck {
    fn query(&self) -> Query {
        Query::Leases {
            shard: self.home.shard,
            names: self.leases.iter().map(|lease| lease.name.clone()).collect(),
        }
    }

    /// The leases that an answer says have ended.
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

impl Core {
    pub(super) fn ask_home(&mut self, check: LeaseCheck) {
        let home = check.home;
        let routed = Routed {
            origin: Origin::Core,
            deadline_ns: self.node.now.after_ms(ANSWER_MS),
            bounded: false,
            group: home,
        };
        let query = check.query();
        let what = What::LeaseCheck(Box::new(check));
        if self.groups.leads(home) {
            self.in_group(home, |group, lent| group.await_index(lent, &routed, what));
            return;
        }
        let read = Read {
            keyspace: home.keyspace,
            level: ReadLevel::Linearizable,
            query,
            session: None,
        };
        self.desk
            .forward_to_leader(&self.node, (&routed, what), Request::Read(read));
    }
}

impl Group {
    /// The next leases with attached keys here, when it is time to ask about them.
    pub(super) fn leases_to_check(&mut self, node: &Node) -> Vec<LeaseCheck> {
        if self.lead.leases.ask_due_ns > node.now.mono_ns || self.is_adopting(node) {
            return Vec::new();
        }
        let leases = &mut self.lead.leases;
        leases.ask_due_ns = node.now.after_ms(ASK_MS);
        let attached = node.with_attached_keys(self.id, leases.asked.take().as_ref());
        if attached.len() >= LEASES_ASKED_MAX {
            leases.asked = attached.last().cloned();
        }
        node.checks(self.id, attached)
    }

    /// A home shard has answered.
    pub(crate) fn leases_checked(&mut self, check: LeaseCheck, answer: Result<Response, Error>) {
        let gone = match answer {
            Ok(Response::Read(Answer::Leases(told))) => check.gone(&told),
            Ok(_) | Err(_) => return,
        };
        if self.leads() && !self.quarantined() {
            for lease in gone {
                self.enqueue(Op::LeaseGone { lease });
            }
        }
    }
}

impl Node {
    /// What a home shard of this core says, whose read index is there.
    pub(crate) fn check_leases(&self, check: &LeaseCheck) -> Result<Response, Error> {
        let keyspace = check.home.keyspace;
        let shards = self.shards_of(keyspace);
        reads::serve(&*self.engine, keyspace, shards, &check.query()).map(Response::Read)
    }

    /// Leases that keys of a shard are attached to, in order, from the one behind `after`.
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

    /// One question per home shard.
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
