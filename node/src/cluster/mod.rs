//! What this node knows about its cluster.

pub(crate) mod access_rules;
pub(crate) mod clock;
pub(crate) mod reachability;
pub(crate) mod round_trips;
