//! Decides which replica leads a group.
//!
//! * `election_timeout`: the order in which voters become candidates.
//! * `raft_clock`: extends the election timeout on long links.
//! * `transfer`: moves leadership away from a node that should not lead.
//! * `rebalance`: returns leadership to a node that has lost its share.
//! * `peer_activity`: tracks which replicas are responsive.
//!
//! The choice of the leader's zone is in `multi_zone::leader_placement`.

mod election_timeout;
pub(super) mod peer_activity;
pub(super) mod raft_clock;
mod rebalance;
pub(super) mod role;
pub(super) mod suspension;
pub(super) mod transfer;
