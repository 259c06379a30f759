//! The size quotas of keyspaces and the request rate limits of users.

use serde::{Deserialize, Serialize};

use super::{Catalog, Keyspace};

/// A change to one limit. `None` removes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaChange {
    /// Limits the size of a keyspace.
    KeyspaceSize {
        /// The keyspace's name.
        name: String,
        /// The size of the live data at which growing writes are rejected.
        max_bytes: Option<u64>,
    },
    /// Limits the request rate of a user.
    UserRate {
        /// The user's name.
        name: String,
        /// The requests per second that each node accepts.
        per_second: Option<u32>,
    },
}

impl Catalog {
    /// Returns the size quota of a keyspace.
    pub fn max_bytes(&self, keyspace: &Keyspace) -> Option<u64> {
        self.settings(keyspace).max_bytes
    }
}
