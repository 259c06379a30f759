//! Completes multi-shard transactions independently of their coordinator. The anchor delivers a
//! transaction's decision to every participant, and a participant that receives no verdict queries
//! the anchor.
//!
//! * The leader of an anchor shard resends each stored decision, whichever leader made it, until
//!   all participants have logged it. The decision is then removed.
//! * The leader of a participant queries the anchor about each transaction that has been prepared
//!   for longer than [`QUERY_OUTCOME_AFTER_MS`].
//!
//! The anchor's leader confirms its leadership with a read index, and then responds with:
//!
//! * the stored decision, if there is one;
//! * no verdict yet, while it is coordinating the attempt itself;
//! * *committed*, if the group was recreated after the attempt began, and so no longer has the log
//!   of that time;
//! * otherwise *aborted*. Only the coordinator could have proposed a decision. That proposal would
//!   precede this leader's first entry in the log, and there is none.
//!
//! A key therefore stays locked for at most the coordinator's timeout (one second for each leader
//! that it tries) or, if the coordinator has failed, for an election and an inquiry. It also stays
//! locked for as long as the anchor shard has no quorum.

use crate::core::Core;
use crate::ids::GroupId;

impl Core {
    /// Sends a group's commit decisions that are due to their participants, and queries the outcome
    /// of transactions that have been prepared in the group for too long.
    pub(crate) fn tick_decisions(&mut self, id: GroupId) {
        let coordinations = &self.coordinations;
        let calls = self.groups.with_replica(id, |replica| {
            let (decisions, proposer) = (
                &mut replica.leader_state.decisions,
                &mut replica.group.proposer(),
            );
            decisions.tick_decisions(proposer, &self.node, |id| coordinations.contains(*id))
        });
        self.send_all_internal(calls);
    }
}
