//! Checks the leases of keys that are attached to a lease in another shard.
//!
//! About once a second, the leader of the keys' shard queries each lease's home shard (the shard
//! that stores the lease), and deletes the keys whose lease has ended.
//!
//! The query is a linearizable read. A token is known only after its acquisition is committed, so a
//! lease that is absent has ended, and an ended lease never returns. Responses may be lost or
//! duplicated.

use crate::api::origin::Origin;
use crate::api::request::{Query, Read, ReadLevel, Request, Response};
use crate::core::Core;
use crate::desk::Routed;
use crate::desk::pending::{LeaseCheck, What};
use crate::error::Error;
use crate::node::Node;
use crate::reads;

/// How long a lease check waits for its response.
const ANSWER_MS: u64 = 900;

impl LeaseCheck {
    fn query(&self) -> Query {
        Query::Leases {
            shard: self.home.shard,
            names: self.leases.iter().map(|lease| lease.name.clone()).collect(),
        }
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
            self.await_index(&routed, what);
            return;
        }
        let read = Read {
            keyspace: home.keyspace,
            level: ReadLevel::Linearizable,
            query,
            session: None,
        };
        self.desk
            .forward_to_leader(&self.node, &routed, what, Request::Read(read));
    }
}

impl Node {
    /// Serves a lease check from a home shard on this core. The shard's read index must have been
    /// applied.
    pub(crate) fn check_leases(&self, check: &LeaseCheck) -> Result<Response, Error> {
        let keyspace = check.home.keyspace;
        let shards = self.shards_of(keyspace);
        reads::serve(&*self.engine, keyspace, shards, &check.query()).map(Response::Read)
    }
}
