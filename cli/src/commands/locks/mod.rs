//! Commands for leases and distributed locks.
//!
//! `lease` exposes the individual lease operations. `lock` holds a lease while it runs another
//! command.

pub(super) mod lease;
pub(super) mod lock;
