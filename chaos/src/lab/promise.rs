//! What Meridian promises, as an experiment can hold it against a run.
//!
//! What it is not: the checkers. Each promise names those that find it broken.

use meridian_core::catalog::Mode;

/// One promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// Nothing acknowledged is lost.
    Durable,
    /// Reads return every conflicting version, and none that was replaced.
    Siblings,
    /// Reads show the newest.
    Linearizable,
    /// Transactions are strictly serializable.
    Serializable,
    /// A session sees what it has seen and written.
    Sessions,
    /// Bounded reads are as fresh as they say.
    Staleness,
    /// A mirror shows one cut, whole.
    Mirrors,
    /// What is sent twice takes effect once.
    Once,
    /// The zones that a receipt names hold the write.
    Receipts,
    /// What was deleted, or has expired, does not come back.
    Deleted,
    /// An altered keyspace, or a promoted mirror, has everything it should.
    Moves,
    /// All replicas are equal after healing.
    Equal,
    /// Everything goes on after healing.
    Recovers,
}

impl Promise {
    /// All, in the order of reports.
    pub const ALL: [Self; 13] = [
        Self::Durable,
        Self::Siblings,
        Self::Linearizable,
        Self::Serializable,
        Self::Sessions,
        Self::Staleness,
        Self::Mirrors,
        Self::Once,
        Self::Receipts,
        Self::Deleted,
        Self::Moves,
        Self::Equal,
        Self::Recovers,
    ];

    /// Its name in files and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Durable => "durable",
            Self::Siblings => "siblings",
            Self::Linearizable => "linearizable",
            Self::Serializable => "serializable",
            Self::Sessions => "sessions",
            Self::Staleness => "staleness",
            Self::Mirrors => "mirrors",
            Self::Once => "once",
            Self::Receipts => "receipts",
            Self::Deleted => "deleted",
            Self::Moves => "moves",
            Self::Equal => "equal",
            Self::Recovers => "recovers",
        }
    }

    /// What it says of a keyspace in this mode.
    pub const fn says(self, mode: Mode) -> &'static str {
        match (self, mode) {
            (Self::Durable, _) => "No acknowledged write is lost.",
            (Self::Siblings, _) => {
                "Reads return all concurrently written values and never an overwritten one."
            }
            (Self::Linearizable, Mode::Sync) => {
                "Reads return the latest write acknowledged in any zone."
            }
            (Self::Linearizable, Mode::Snapshot) => {
                "Reads in the home zone return the latest acknowledged write."
            }
            (Self::Linearizable, Mode::Async) => {
                "Reads return the latest write acknowledged in their own zone."
            }
            (Self::Serializable, Mode::Sync) => {
                "Transactions are strictly serializable across all zones."
            }
            (Self::Serializable, Mode::Async | Mode::Snapshot) => {
                "Transactions are strictly serializable within each zone."
            }
            (Self::Sessions, _) => {
                "In every zone, a session reads its own writes, and its reads never go back in time."
            }
            (Self::Staleness, _) => "Bounded-staleness reads are no older than their bound.",
            (Self::Mirrors, _) => {
                "A read-only mirror serves one complete, consistent snapshot of its source keyspace."
            }
            (Self::Once, _) => "A retried write takes effect only once.",
            (Self::Receipts, _) => "A write is durable in every zone listed in its acknowledgment.",
            (Self::Deleted, _) => "Deleted and expired values do not reappear.",
            (Self::Moves, _) => {
                "Acknowledged writes survive a change of the keyspace's mode or home zone."
            }
            (Self::Equal, _) => "After the faults end, all replicas converge to the same data.",
            (Self::Recovers, _) => {
                "After the faults end, every zone recovers without operator action."
            }
        }
    }

    /// What is wrong where it is broken.
    pub const fn broken(self) -> &'static str {
        match self {
            Self::Durable => "acknowledged writes were lost",
            Self::Siblings => "reads missed conflicting values or returned replaced ones",
            Self::Linearizable => "reads returned stale values",
            Self::Serializable => "transactions were not serializable",
            Self::Sessions => "a session missed its own earlier reads or writes",
            Self::Staleness => "bounded-staleness reads were older than their bound",
            Self::Mirrors => "a read-only mirror served an inconsistent snapshot",
            Self::Once => "a write took effect twice",
            Self::Receipts => "a write was missing in a zone listed in its acknowledgment",
            Self::Deleted => "a deleted or expired value reappeared",
            Self::Moves => {
                "writes were missing after the keyspace's replication mode or home zone changed"
            }
            Self::Equal => "replicas did not converge after the faults ended",
            Self::Recovers => "the cluster did not recover after the faults ended",
        }
    }

    /// The promise of this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|promise| promise.name() == name)
    }

    /// What a keyspace in this mode promises.
    pub fn of(mode: Mode) -> Vec<Self> {
        let all = Self::ALL.into_iter();
        all.filter(|promise| match promise {
            Self::Mirrors => mode == Mode::Snapshot,
            Self::Receipts => mode == Mode::Sync,
            Self::Sessions | Self::Staleness => mode != Mode::Snapshot,
            Self::Durable
            | Self::Siblings
            | Self::Linearizable
            | Self::Serializable
            | Self::Once
            | Self::Deleted
            | Self::Moves
            | Self::Equal
            | Self::Recovers => true,
        })
        .collect()
    }

    /// The promise that a checker of the simulator has found broken.
    pub fn broken_by(check: &str) -> Self {
        match check {
            "durability" | "damage" => Self::Durable,
            "siblings" | "justified" | "values" | "read" => Self::Siblings,
            "linear" | "registers" => Self::Linearizable,
            "session" => Self::Sessions,
            "staleness" => Self::Staleness,
            "mirrors" => Self::Mirrors,
            "op-ids" | "dots" | "effects" => Self::Once,
            "zones" => Self::Receipts,
            "tombstones" | "expiry" => Self::Deleted,
            "moves" | "promotion" | "fence" => Self::Moves,
            "convergence" | "divergence" | "apply" | "leaders" => Self::Equal,
            "liveness" | "open" | "panic" | "trace" => Self::Recovers,
            // Anomalies of transactions have names of their own.
            _ => Self::Serializable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_promise_is_found_by_its_name_and_an_unknown_name_is_none() {
        for promise in Promise::ALL {
            assert_eq!(Promise::named(promise.name()), Some(promise));
        }
        assert_eq!(Promise::named("fast"), None);
    }
}
