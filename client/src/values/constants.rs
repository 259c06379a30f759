//! The constants that several parts of the client share.

/// The name of the keyspace that is created when a cluster is bootstrapped.
pub const DEFAULT_KEYSPACE: &str = "default";

/// The maximum size of a response that the client accepts, in bytes.
///
/// Scan pages are much smaller, but all versions of a single key together can be this large.
pub const MESSAGE_SIZE_BYTES_MAX: usize = 256 << 20;
