//! Rebuilds this node when its store is damaged: moves the store aside, restarts with an empty one, and
//! lets the cluster refill it as after a disk loss.
//!
//! ```text
//! damage found, or kv node rebuild
//!   -> permit     the other replicas are complete, and the control group grants the rebuild
//!   -> handover   for a zone's only replica: stop serving until another zone has its writes
//!   -> restart    write REBUILD, restart the process, move the store aside, join
//!   -> monitor    delete the old store once all replicas are complete
//! ```
//!
//! A node whose store cannot be opened gets the permit from a peer instead (`offline`). One whose
//! rebuild stays blocked repairs its values in place (`value_repair`).
//! `meridian_core::scrub::rebuild_policy` has the conditions.

mod handover;
mod monitor;
mod offline;
mod permit;
mod value_repair;

pub use monitor::spawn;
pub use offline::request_from_peers;
pub(crate) use permit::{check, own_report, request_grant};
pub(crate) use value_repair::serve_value;
