//! Why things fail, by name: what [`Error::reason`](crate::Error::reason) says. `docs/reference/errors.md` has the facts of each.
//!
//! Later nodes may have more.

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        $($(#[$doc])* pub const $name: &str = stringify!($name);)*

        /// All of them.
        #[cfg(test)]
        const ALL: &[&str] = &[$($name),*];
    };
}

reasons! {
    /// The answer is larger than the caller takes.
    ANSWER_TOO_LARGE,
    /// A node has answered what the contract does not allow.
    BAD_ANSWER,
    /// An op id is malformed, or of the future.
    BAD_OP_ID,
    /// A page token is of another scan.
    BAD_PAGE_TOKEN,
    /// What is asked of a keyspace makes no sense.
    BAD_POLICY,
    /// A shard that the keyspace does not have.
    BAD_SHARD,
    /// A context or session that no node of the cluster has issued, or for something else.
    BAD_TOKEN,
    /// More operations in one batch than are taken.
    BATCH_TOO_LARGE,
    /// The call needs a certificate, and none was shown.
    CERTIFICATE_REQUIRED,
    /// Changes after a watcher's revision are not kept any more.
    COMPACTED,
    /// A transaction met another one, or what it read has changed.
    CONFLICT,
    /// Stored bytes are damaged.
    CORRUPTION,
    /// It took too long.
    DEADLINE_EXCEEDED,
    /// Too few disks have room.
    DISK_FULL,
    /// The zone has lost its disks, and does not have its data back.
    DISK_LOST,
    /// The node is stopping.
    DRAINING,
    /// The node takes no faults from experiments.
    FAULTS_DISABLED,
    /// The node does not know what a write is to replace.
    INTENT_UNSUPPORTED,
    /// Something is broken.
    INTERNAL,
    /// An argument makes no sense.
    INVALID_ARGUMENT,
    /// There is such a keyspace already.
    KEYSPACE_EXISTS,
    /// The keyspace is being altered; it is served again in a moment.
    KEYSPACE_MOVING,
    /// No such keyspace.
    KEYSPACE_NOT_FOUND,
    /// A key has at least one byte.
    KEY_EMPTY,
    /// The key holds nothing that could have another time to live.
    KEY_NOT_FOUND,
    /// A key is too long.
    KEY_TOO_LARGE,
    /// Another holds the lease.
    LEASE_HELD,
    /// The lease stands no longer.
    LEASE_LOST,
    /// A write names a lease that does not stand.
    LEASE_NOT_FOUND,
    /// Fewer zones than asked for have the write in time; it stands.
    LEVEL_NOT_REACHED,
    /// The mode, or this kind of request, does not offer the level.
    LEVEL_UNSUPPORTED,
    /// The name or its password is wrong.
    LOGIN_FAILED,
    /// No such mode.
    MODE_UNSUPPORTED,
    /// An upgrade cannot be finished yet.
    NODES_BEHIND,
    /// The node is not a member of the cluster yet.
    NOT_ADMITTED,
    /// What the key holds is no number, or several versions.
    NOT_A_NUMBER,
    /// The zone only mirrors the keyspace.
    NOT_HOME_ZONE,
    /// Another node leads the shard, or none is known to.
    NOT_LEADER,
    /// No majority of the replicas is reachable.
    NO_QUORUM,
    /// The node cannot show the changes of a shard.
    NO_REPLICA,
    /// The op id was used for another key.
    OP_ID_REUSED,
    /// The sum would be past 64 bits.
    OUT_OF_RANGE,
    /// Whether it took effect is not known: the op id settles it.
    OUTCOME_UNKNOWN,
    /// A queue is full.
    OVERLOADED,
    /// The certificate is for something else.
    PERMISSION_DENIED,
    /// The store has failed a write; the node stops.
    POISONED,
    /// The shard runs on an old copy of its store.
    QUARANTINED,
    /// Another zone is further behind than the keyspace allows.
    RATE_LIMITED,
    /// The session has seen writes that are lost.
    SESSION_LOST,
    /// The replica is behind the session, or older than the bound.
    STALE,
    /// The node speaks TLS only.
    TLS_REQUIRED,
    /// Something is larger than its limit.
    TOO_LARGE,
    /// The key has as many siblings as it may: resolve it.
    TOO_MANY_SIBLINGS,
    /// A transaction reads or writes too much.
    TRANSACTION_TOO_LARGE,
    /// The link, or a proxy, has failed in a way that no node of the cluster words.
    TRANSPORT,
    /// The body of a transaction has given it up.
    TXN_ABORTED,
    /// A transaction has more operations than are taken.
    TXN_TOO_MANY_OPERATIONS,
    /// A transaction has been open for too long.
    TXN_TOO_OLD,
    /// The node is of a release that does not know the request.
    UNIMPLEMENTED,
    /// Nobody could be reached.
    UNREACHABLE,
    /// A value is too long.
    VALUE_TOO_LARGE,
    /// The condition of a write does not hold.
    VERSION_MISMATCH,
    /// The view of a read-only transaction is gone.
    VIEW_LOST,
    /// The node does not know what a backup wants of it.
    WANT_UNSUPPORTED,
    /// A watcher takes its messages too slowly.
    WATCH_TOO_SLOW,
    /// The key holds a map and a number was wanted, or a value and fields were.
    WRONG_TYPE,
    /// Fewer zones are heard than the level needs.
    ZONES_SHORT,
    /// No such zone.
    ZONE_NOT_FOUND,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::ALL;

    /// Words in capitals that stand in quotes in a folder's sources.
    fn said_in(folder: &Path, found: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                said_in(&path, found);
            } else if path.extension().is_some_and(|kind| kind == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                found.extend(text.split('"').map(str::to_owned));
            }
        }
    }

    #[test]
    fn every_reason_that_a_node_gives_has_a_constant() {
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let errors = std::fs::read_to_string(project.join("node/core/src/error.rs")).unwrap();
        let reasons = errors.split("=> \"").skip(1);
        let reasons: Vec<&str> = reasons.filter_map(|rest| rest.split('"').next()).collect();
        assert!(reasons.len() > 20, "{reasons:?}");
        for reason in reasons {
            assert!(ALL.contains(&reason), "{reason}");
        }
    }

    #[test]
    fn every_constant_is_a_reason_that_somebody_gives() {
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut said = BTreeSet::new();
        for folder in ["node/core/src", "node/src", "client/src"] {
            said_in(&project.join(folder), &mut said);
        }
        for reason in ALL {
            let by_name = reason_is_used(&project.join("client/src"), reason);
            assert!(said.contains(*reason) || by_name, "{reason}");
        }
    }

    fn reason_is_used(folder: &Path, reason: &str) -> bool {
        std::fs::read_dir(folder).unwrap().any(|entry| {
            let path = entry.unwrap().path();
            if path.is_dir() {
                return reason_is_used(&path, reason);
            }
            let text = std::fs::read_to_string(&path).unwrap();
            text.contains(&format!("reason::{reason}"))
        })
    }
}
