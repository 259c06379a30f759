//! Checks whether the leases have ended that are stored in one shard and have keys of another shard
//! attached.
//!
//! About once a second, the leader of the keys' shard queries each lease's home shard (the shard
//! that stores the lease), and deletes the keys whose lease has ended. It asks in the same way before
//! it proposes a put, so that a former holder cannot replace the value of its successor.
//!
//! The query is a linearizable read. A lease's token is known only after its acquisition is
//! committed, so a lease that is absent has ended, and an ended lease never returns. Responses may
//! be lost or duplicated.

use super::validate_write::propose_leased_write;
use crate::api::lease::LeaseRef;
use crate::api::request::{Query, Read, ReadLevel, ReadResult, Request, Response, Write};
use crate::api::request_origin::RequestOrigin;
use crate::core::Core;
use crate::error::Error;
use crate::leader::leases::attached_keys::handle_check_response;
use crate::leader::leases::requests::check_name;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::{LeaseCheck, WaitReason};

/// How long a shard waits for the response when it asks another shard whether leases have ended.
const CHECK_TIMEOUT_MS: u64 = 900;

impl LeaseCheck {
    pub(crate) fn query(&self) -> Query {
        Query::Leases {
            shard: self.home.shard,
            names: self.leases.iter().map(|lease| lease.name.clone()).collect(),
        }
    }
}

impl Core {
    /// Handles a put that is attached to `lease`, at the leader of its key's shard.
    pub(super) fn handle_leased_put(
        &mut self,
        routed: &RoutedRequest,
        lease: LeaseRef,
        write: Write,
    ) {
        let home = self.node.lease_home_group(routed.group, &lease.name);
        let Some(home) =
            home.filter(|home| *home != routed.group && check_name(&lease.name).is_ok())
        else {
            return self.with_proposer(routed.group, |proposer, node, tracker| {
                propose_leased_write(proposer, node, tracker, routed, lease, write);
            });
        };

        let reason = WaitReason::Forwarded(Error::NoQuorum);
        if let Some(ticket) = self.tracker.register_request(routed, reason) {
            self.send_lease_check(LeaseCheck {
                requester: routed.group,
                home,
                leases: vec![lease],
                put: Some((ticket, write)),
            });
        }
    }

    pub(super) fn complete_lease_check(
        &mut self,
        mut check: LeaseCheck,
        result: Result<Response, Error>,
    ) {
        let Some((ticket, write)) = check.put.take() else {
            return self.with_proposer(check.requester, |proposer, _, _| {
                handle_check_response(proposer, check, result);
            });
        };
        let Some((waiter, lease)) = self
            .tracker
            .waiters
            .take(ticket)
            .zip(check.leases.first().cloned())
        else {
            return;
        };
        let routed = RoutedRequest {
            origin: waiter.origin,
            deadline_ns: waiter.deadline_ns,
            deadline_capped: waiter.deadline_capped,
            group: check.requester,
        };
        let (true, Ok(Response::Read(ReadResult::Leases(records)))) =
            (self.groups.is_leader(routed.group), result)
        else {
            return self.tracker.respond(routed.origin, Err(Error::NoQuorum));
        };

        let has_ended = !check.ended_leases(&records).is_empty();
        self.with_proposer(routed.group, |proposer, node, tracker| {
            // The retry of a put that was applied while the lease was held gets its receipt.
            let review = || {
                proposer
                    .group()
                    .review_rejection(node, write.op_id, Error::LeaseNotFound)
            };
            match has_ended.then(review) {
                Some(Err(error)) => tracker.respond(routed.origin, Err(error)),
                Some(Ok(())) | None => {
                    propose_leased_write(proposer, node, tracker, &routed, lease, write);
                }
            }
        });
    }

    pub(crate) fn send_lease_check(&mut self, check: LeaseCheck) {
        let home = check.home;
        let routed = RoutedRequest {
            origin: RequestOrigin::Core,
            deadline_ns: self
                .node
                .now
                .after_ms(self.node.request_timeout_ms(home, CHECK_TIMEOUT_MS)),
            deadline_capped: false,
            group: home,
        };
        let query = check.query();
        let reason = WaitReason::LeaseCheck(Box::new(check));
        if self.groups.is_leader(home) {
            self.await_read_index(&routed, reason);
            return;
        }
        let read = Read {
            keyspace: home.keyspace,
            level: ReadLevel::Linearizable,
            query,
            session: None,
        };
        self.tracker
            .forward_to_leader(&self.node, &routed, reason, Request::from(read));
    }
}
