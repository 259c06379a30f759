//! The reference with which a write attaches its key to a lease.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

/// Identifies one acquisition of a lease. Keys that are written with this reference attached are
/// deleted when the lease is released or expires.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseRef {
    /// The name of the lease.
    pub name: Bytes,
    /// The fencing token of the acquisition.
    pub token: u64,
}

impl LeaseRef {
    pub(crate) fn to_wire(&self) -> wire::LeaseRef {
        wire::LeaseRef {
            name: self.name.clone(),
            token: self.token,
        }
    }
}
