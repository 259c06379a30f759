//! Whether an `async` keyspace grants leases.

use serde::{Deserialize, Serialize};

/// Specifies whether an `async` keyspace with several zones grants leases. Each zone grants its own, so two
/// zones can hold one name, even with the same fencing token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockPolicy {
    /// It grants none.
    #[default]
    Reject,
    /// The application wants one holder in each zone.
    PerZone,
}
