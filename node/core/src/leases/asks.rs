//! Keys attached to leases of other shards: their leader asks the leases' home shards, about once a second, which of
//! the leases still stand, and lets vanish what is attached to those that do not.
//!
//! The question is a linearizable read. A token is known only once its acquisition is committed, so a lease that is not
//! there has ended; and what has ended does not come back. Answers may be lost or come twice.

use crate::api::origin::Origin;
use crate::api::request::{Query, Read, ReadLevel, Request, Response};
use crate::core::Core;
use crate::desk::Routed;
use crate::desk::pending::{LeaseCheck, What};
use crate::error::Error;
use crate::node::Node;
use crate::reads;

/// How long an answer is waited for.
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
    /// What a home shard of this core says, whose read index is there.
    pub(crate) fn check_leases(&self, check: &LeaseCheck) -> Result<Response, Error> {
        let keyspace = check.home.keyspace;
        let shards = self.shards_of(keyspace);
        reads::serve(&*self.engine, keyspace, shards, &check.query()).map(Response::Read)
    }
}
