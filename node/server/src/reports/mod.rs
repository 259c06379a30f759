//! Measurements of this node that the status RPC, the metrics and its peers ask for.

pub mod catch_up_progress;
pub(crate) mod indexes;
pub(crate) mod mirror_ages;
pub(crate) mod peer_status;
pub(crate) mod sizes;
pub(crate) mod space;
