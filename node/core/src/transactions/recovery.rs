//! What outlives a coordinator: decisions are carried to every part, and parts whose coordinator is silent ask.
//!
//! * The leader of a group follows up each decision that stands in its records until all parts have logged it, whoever
//!   took it; then it is forgotten.
//! * The leader of a group with a prepared part older than [`INQUIRE_AFTER_MS`] asks the shard that decides. That shard's
//!   leader answers once it is sure to lead (a read index): a decision that is in its records; nothing yet while it
//!   coordinates the attempt itself; otherwise *aborted*: only the coordinator could have decided, its proposals would
//!   stand in the log before this leader's first entry, and there is none. A group that was founded anew has no such log: of
//!   attempts from before it says *committed*.
//!
//! So a key stays locked for at most the timeout of a coordinator (a second for each time it follows a leader that moved),
//! or, when that died, an election and an inquiry; and for as long as the shard that decides has no majority to ask.

use crate::core::Core;
use crate::ids::GroupId;

impl Core {
    /// Sends a group's transaction decisions that are due, and queries the outcome of prepared
    /// parts that have waited too long.
    pub(crate) fn tick_decisions(&mut self, id: GroupId) {
        let coordinations = &self.coordinations;
        let questions = self.groups.at(id, |replica| {
            let (decisions, proposer) =
                (&mut replica.lead.decisions, &mut replica.group.proposer());
            decisions.tick_decisions(proposer, &self.node, &mut self.desk, |id| {
                coordinations.has(*id)
            })
        });
        self.ask_all(questions);
    }
}
