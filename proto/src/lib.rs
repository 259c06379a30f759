//! Meridian's gRPC API: kv.v1 (clients), admin.v1 (operators) and peer.v1 (between nodes).
//!
//! The messages are generated from `proto/**/*.proto`. The hand-written modules [`retry`],
//! [`routing`] and [`trace`] hold the logic on which clients and nodes must also agree. Field numbers are never
//! reused, and fields are never renamed.

/// The API for reading and writing data.
pub mod kv {
    /// Version 1 of the API for reading and writing data.
    #[expect(
        clippy::large_enum_variant,
        reason = "boxing a generated variant would change the API"
    )]
    pub mod v1 {
        tonic::include_proto!("kv.v1");
    }
}

/// The API for administering a cluster.
pub mod admin {
    /// Version 1 of the API for administering a cluster.
    pub mod v1 {
        tonic::include_proto!("admin.v1");
    }
}

/// The internal protocol between nodes.
pub mod peer {
    /// Version 1 of the internal protocol between nodes.
    pub mod v1 {
        tonic::include_proto!("peer.v1");
    }
}

mod members;
mod operation;
pub mod proxy;
pub mod retry;
pub mod routing;
pub mod trace;

/// The metadata key with which a kv.v1 call specifies the largest response that the client accepts,
/// as a decimal number of bytes. The node returns an error instead of a larger response. The
/// default is 16 MiB.
pub const MESSAGE_BYTES_MAX_KEY: &str = "message-bytes-max";

/// The metadata key with which a `Watch`, `ViewOpen`, `LeaseAcquire` or `LeaseGet` call has a mirror
/// zone forward it to the home zone, if the value is `1`.
pub const FORWARD_KEY: &str = "forward-to-home";

/// The metadata key without which a node of the previous release ends a watch at a large map.
pub const LARGE_MAPS_KEY: &str = "large-maps";

/// The metadata key with which an admin.v1 call that injects a fault specifies the fault's
/// duration, as a decimal number of milliseconds.
pub const FAULT_FOR_MS_KEY: &str = "fault-for-ms";

/// The encoded descriptors of all services, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
