//! The senders of the requests of faults, which are the upper 32 bits of a request id.

/// Sender id of the operator, which alters keyspaces and changes the membership.
pub(crate) const OPERATOR: u64 = 0xfffe;

/// The sender of the requests that change read leases, regions and the handling of dead nodes.
pub(crate) const SETTINGS: u64 = 0xfff7;

/// The sender of the nodes' requests for a rebuild.
pub(crate) const REBUILDS: u64 = 0xfff6;

/// The sender of the reads that are aimed at marks. Their responses are ignored.
pub(crate) const AIMED_READS: u64 = 0xfff5;
