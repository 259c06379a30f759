//! The wire contract of Meridian: kv.v1 (clients), admin.v1 (operators) and peer.v1 (between nodes).
//!
//! Generated from `proto/**/*.proto`; nothing here is written by hand except [`retry`] and [`routing`], which clients and nodes must
//! agree on as much as on the messages. Field numbers are never used twice, and fields are never renamed.

/// What clients say.
pub mod kv {
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("kv.v1");
    }
}

/// What operators say.
pub mod admin {
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("admin.v1");
    }
}

/// What nodes send each other.
pub mod peer {
    /// Version 1.
    pub mod v1 {
        tonic::include_proto!("peer.v1");
    }
}

pub mod retry;
pub mod routing;

/// In the metadata of a call of kv.v1: the largest message that its caller takes, in bytes, as a decimal number. An answer that is
/// larger becomes an error of that call. A call without it takes 16 MiB.
pub const MESSAGE_BYTES_MAX_KEY: &str = "message-bytes-max";

/// In the metadata of a call of admin.v1 that sets a fault: after how many milliseconds it ends by itself, as a decimal number.
pub const FAULT_FOR_MS_KEY: &str = "fault-for-ms";

/// The encoded descriptors of all services, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
