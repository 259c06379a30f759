//! Checks whether the leases have ended that are stored in one shard and have keys of another shard
//! attached.
//!
//! About once a second, the leader of the keys' shard queries each lease's home shard (the shard
//! that stores the lease), and deletes the keys whose lease has ended.
//!
//! The query is a linearizable read. A lease's token is known only after its acquisition is
//! committed, so a lease that is absent has ended, and an ended lease never returns. Responses may
//! be lost or duplicated.

use crate::api::request::{Query, Read, ReadLevel, Request, Response};
use crate::api::request_origin::RequestOrigin;
use crate::core::Core;
use crate::error::Error;
use crate::node_context::NodeContext;
use crate::reads;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::{LeaseCheck, WaitReason};

/// How long a shard waits for the response when it asks another shard whether leases have ended.
const CHECK_TIMEOUT_MS: u64 = 900;

impl LeaseCheck {
    fn query(&self) -> Query {
        Query::Leases {
            shard: self.home.shard,
            names: self.leases.iter().map(|lease| lease.name.clone()).collect(),
        }
    }
}

impl Core {
    pub(super) fn send_lease_check(&mut self, check: LeaseCheck) {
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

impl NodeContext {
    /// Serves a query of whether leases have ended, when the shard that stores them is on this
    /// core. That shard's read index must have been applied.
    pub(crate) fn serve_lease_check(&self, check: &LeaseCheck) -> Result<Response, Error> {
        let keyspace = check.home.keyspace;
        let sharding = self.sharding(keyspace);
        reads::serve(&*self.engine, keyspace, sharding, &check.query()).map(Response::Read)
    }
}
