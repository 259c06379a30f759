//! The parameters of a watch: the keys to observe, and the revision at which to start.

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use crate::values::revision::Revision;

/// The keys that a [`Watch`](crate::Watch) observes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchKeys {
    /// A single key.
    Key(Bytes),
    /// All keys that start with this prefix. An empty prefix matches every key.
    Prefix(Bytes),
}

impl WatchKeys {
    pub(super) fn to_wire(&self) -> wire::watch_request::Keys {
        match self {
            Self::Key(key) => wire::watch_request::Keys::Key(key.clone()),
            Self::Prefix(prefix) => wire::watch_request::Keys::Prefix(prefix.clone()),
        }
    }
}

/// The keys to watch, and the position in the stream of changes (revision) at which to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchQuery {
    /// The keys to watch.
    pub keys: WatchKeys,
    /// The position in the stream of changes after which to start. If empty, the watch delivers
    /// only future changes.
    pub from: Revision,
}

impl WatchQuery {
    /// Returns a query for the future changes of one key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self {
            keys: WatchKeys::Key(key.into()),
            from: Revision::default(),
        }
    }

    /// Returns a query for the future changes of all keys that start with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self {
            keys: WatchKeys::Prefix(prefix.into()),
            from: Revision::default(),
        }
    }

    /// Resumes after `revision`, which must come from an earlier watch of the same keys, in any
    /// zone.
    #[must_use]
    pub fn after(self, revision: Revision) -> Self {
        Self {
            from: revision,
            ..self
        }
    }
}
