//! The guarantees of Meridian that an experiment can check.
//!
//! The checks themselves are in the `checkers` and `serializability` modules. This module maps each
//! checker to the guarantee whose violations it detects.

use meridian_core::catalog::Mode;

/// A guarantee that an experiment can check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    /// No acknowledged write is lost.
    Durable,
    /// Reads return every conflicting version, and none that was replaced.
    Siblings,
    /// Reads return the latest acknowledged write.
    Linearizable,
    /// Transactions are strictly serializable.
    Serializable,
    /// A session's reads reflect its earlier reads and writes.
    Sessions,
    /// Bounded-staleness reads are no older than their bound.
    Staleness,
    /// A read-only mirror serves one complete, consistent snapshot of its source keyspace.
    Mirrors,
    /// A retried write takes effect only once.
    AtMostOnce,
    /// A write is durable in every zone that its acknowledgment lists.
    Receipts,
    /// Deleted and expired values do not reappear.
    NoResurrection,
    /// Acknowledged writes survive a change of the keyspace's replication mode or home zone.
    SurvivesModeChange,
    /// A watch delivers every change once and in order.
    Watches,
    /// Fencing tokens are unique and increase.
    Fencing,
    /// All replicas converge after the faults end.
    Convergence,
    /// The cluster resumes normal operation after the faults end.
    Recovers,
}

impl Guarantee {
    /// All guarantees, in the order in which reports list them.
    pub const ALL: [Self; 15] = [
        Self::Durable,
        Self::Siblings,
        Self::Linearizable,
        Self::Serializable,
        Self::Sessions,
        Self::Staleness,
        Self::Mirrors,
        Self::AtMostOnce,
        Self::Receipts,
        Self::NoResurrection,
        Self::SurvivesModeChange,
        Self::Watches,
        Self::Fencing,
        Self::Convergence,
        Self::Recovers,
    ];

    /// Returns the guarantee's name in experiment files and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Durable => "durable",
            Self::Siblings => "siblings",
            Self::Linearizable => "linearizable",
            Self::Serializable => "serializable",
            Self::Sessions => "sessions",
            Self::Staleness => "staleness",
            Self::Mirrors => "mirrors",
            Self::AtMostOnce => "once",
            Self::Receipts => "receipts",
            Self::NoResurrection => "deleted",
            Self::SurvivesModeChange => "moves",
            Self::Watches => "watches",
            Self::Fencing => "fencing",
            Self::Convergence => "equal",
            Self::Recovers => "recovers",
        }
    }

    /// Returns a sentence that states the guarantee for a keyspace in `mode`.
    pub const fn statement(self, mode: Mode) -> &'static str {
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
            (Self::AtMostOnce, _) => "A retried write takes effect only once.",
            (Self::Receipts, _) => "A write is durable in every zone listed in its acknowledgment.",
            (Self::NoResurrection, _) => "Deleted and expired values do not reappear.",
            (Self::SurvivesModeChange, _) => {
                "Acknowledged writes survive a change of the keyspace's mode or home zone."
            }
            (Self::Watches, _) => "A watch delivers every change exactly once and in order.",
            (Self::Fencing, _) => {
                "A lease has one holder at a time, and its fencing tokens increase."
            }
            (Self::Convergence, _) => {
                "After the faults end, all replicas converge to the same data."
            }
            (Self::Recovers, _) => {
                "After the faults end, every zone recovers without operator action."
            }
        }
    }

    /// Returns a phrase that describes a violation of the guarantee.
    pub const fn describe_violation(self) -> &'static str {
        match self {
            Self::Durable => "acknowledged writes were lost",
            Self::Siblings => "reads missed conflicting values or returned replaced ones",
            Self::Linearizable => "reads returned stale values",
            Self::Serializable => "transactions were not serializable",
            Self::Sessions => "a session missed its own earlier reads or writes",
            Self::Staleness => "bounded-staleness reads were older than their bound",
            Self::Mirrors => "a read-only mirror served an inconsistent snapshot",
            Self::AtMostOnce => "a write took effect twice",
            Self::Receipts => "a write was missing in a zone listed in its acknowledgment",
            Self::NoResurrection => "a deleted or expired value reappeared",
            Self::SurvivesModeChange => {
                "writes were missing after the keyspace's replication mode or home zone changed"
            }
            Self::Watches => "a watch skipped, repeated or reordered a change",
            Self::Fencing => "a lease had two holders, or its fencing token did not increase",
            Self::Convergence => "replicas did not converge after the faults ended",
            Self::Recovers => "the cluster did not recover after the faults ended",
        }
    }

    /// Returns the guarantee with this name, if there is one.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|guarantee| guarantee.name() == name)
    }

    /// Returns the guarantees of a keyspace in `mode` that the `[load]` of an experiment can test.
    pub fn for_mode(mode: Mode) -> Vec<Self> {
        let all = Self::ALL.into_iter();
        all.filter(|guarantee| match guarantee {
            Self::Watches | Self::Fencing => false,
            Self::Mirrors => mode == Mode::Snapshot,
            Self::Receipts => mode == Mode::Sync,
            Self::Sessions | Self::Staleness => mode != Mode::Snapshot,
            Self::Durable
            | Self::Siblings
            | Self::Linearizable
            | Self::Serializable
            | Self::AtMostOnce
            | Self::NoResurrection
            | Self::SurvivesModeChange
            | Self::Convergence
            | Self::Recovers => true,
        })
        .collect()
    }

    /// Returns the guarantee that is broken when the simulator's checker `check` reports a
    /// violation.
    pub fn from_checker(check: &str) -> Self {
        match check {
            "durability" | "damage" => Self::Durable,
            "siblings" | "justified" | "values" | "read" => Self::Siblings,
            "linear" | "registers" | "freshness" | "read-lease" => Self::Linearizable,
            "session" => Self::Sessions,
            "staleness" => Self::Staleness,
            "mirrors" => Self::Mirrors,
            "op-ids" | "dots" | "effects" => Self::AtMostOnce,
            "zones" => Self::Receipts,
            "tombstones" | "expiry" => Self::NoResurrection,
            "moves" | "promotion" | "fence" => Self::SurvivesModeChange,
            "convergence" | "divergence" | "apply" | "leaders" => Self::Convergence,
            "liveness" | "open" | "panic" | "trace" => Self::Recovers,
            // A transaction anomaly is reported under the name of the anomaly.
            _ => Self::Serializable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guarantee_names_round_trip_and_an_unknown_name_is_none() {
        for guarantee in Guarantee::ALL {
            assert_eq!(Guarantee::from_name(guarantee.name()), Some(guarantee));
        }
        assert_eq!(Guarantee::from_name("fast"), None);
    }
}
