//! The latency and result of individual operations, as their clients observed them.

/// One completed operation, as its client observed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperationSample {
    /// The index of the zone that received the request, starting at 0.
    pub zone: usize,
    /// Whether the operation was a write.
    pub is_write: bool,
    /// The time at which the client sent the request.
    pub call_ns: u64,
    /// The time at which the client learned the result.
    pub return_ns: u64,
    /// The reason for the failure, or `None` if the operation succeeded.
    pub error: Option<String>,
    /// Whether the operation returned siblings.
    pub conflict: bool,
}
