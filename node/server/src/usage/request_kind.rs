//! The kinds of requests that metrics and usage reports distinguish.

/// The kind of a request, which determines how its response is encoded and how it is labeled in
/// metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum RequestKind {
    /// A read of one key.
    Get,
    /// A write of one key's value.
    Put,
    /// A delete of one key.
    Delete,
    /// An increment of a counter.
    Add,
    /// A change of a key's TTL.
    Expire,
    /// An update of a map's fields.
    Fields,
    /// A transaction: comparisons, and the actions to run depending on their outcome.
    Transact,
    /// One shard's part of a check that a transaction's reads are still current.
    Validate,
    /// Opening or closing a view.
    View,
    /// Any lease operation.
    Lease,
    /// One shard's part of a scan.
    Scan,
    /// One shard's part of computing a hash of a keyspace's content.
    Digest,
    /// One shard's part of a client cache's query for the keys that have changed.
    Invalidation,
    /// A read of a shard's changes from another node, for the watches on this node.
    Watch,
    /// A request with which the node checks that a shard serves.
    Probe,
    /// Any `admin.v1` request.
    Admin,
}

impl RequestKind {
    /// Returns whether requests of this kind read or write data, as opposed to administration and polling.
    pub(crate) const fn accesses_data(self) -> bool {
        !matches!(
            self,
            Self::Digest | Self::Invalidation | Self::Watch | Self::Probe | Self::Admin
        )
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Add => "add",
            Self::Expire => "expire",
            Self::Fields => "fields",
            Self::Transact => "transact",
            Self::Validate => "validate",
            Self::View => "view",
            Self::Lease => "lease",
            Self::Scan => "scan",
            Self::Digest => "digest",
            Self::Invalidation => "touched",
            Self::Watch => "watch",
            Self::Probe | Self::Admin => "admin",
        }
    }
}
