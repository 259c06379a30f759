//! The stable error reasons that [`Error::reason`](crate::Error::reason) returns.
//!
//! `docs/reference/errors.md` lists the effect of each error and whether it can be retried. Nodes
//! of later releases may return reasons that are not listed here.

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        $($(#[$doc])* pub const $name: &str = stringify!($name);)*

        /// Every reason defined in this module.
        #[cfg(test)]
        const ALL: &[&str] = &[$($name),*];
    };
}

reasons! {
    /// An earlier call with the op id of this transaction or update has taken effect. Its result is not available.
    ALREADY_APPLIED,
    /// The response exceeds the maximum message size that the caller accepts.
    ANSWER_TOO_LARGE,
    /// A node sent a response that violates the protocol.
    BAD_ANSWER,
    /// The write's op id (idempotency key) is malformed, or its timestamp is too far in the future.
    BAD_OP_ID,
    /// The page token belongs to a different scan.
    BAD_PAGE_TOKEN,
    /// The requested keyspace settings are invalid.
    BAD_POLICY,
    /// The request names a shard that the keyspace does not have.
    BAD_SHARD,
    /// A causal context, session token or other token is malformed, or was issued for another
    /// cluster, keyspace or key.
    BAD_TOKEN,
    /// The batch contains more operations than a node accepts.
    BATCH_TOO_LARGE,
    /// The call requires a client certificate, and none was presented.
    CERTIFICATE_REQUIRED,
    /// A watch cannot resume from the requested position, because the zone no longer retains all
    /// changes since then.
    COMPACTED,
    /// The transaction conflicted with another transaction, or data that it read has changed.
    CONFLICT,
    /// Stored data is corrupted, and no intact replica could serve the request.
    CORRUPTION,
    /// The request did not complete before its deadline.
    DEADLINE_EXCEEDED,
    /// Too few replicas of the shard have free disk space.
    DISK_FULL,
    /// The zone has lost its disks and has not recovered its data yet.
    DISK_LOST,
    /// The node is shutting down.
    DRAINING,
    /// An erasure could not finish. The metadata `nodes` names the nodes that have prevented it.
    ERASURE_INCOMPLETE,
    /// The node was started without fault injection.
    FAULTS_DISABLED,
    /// The node does not support the write's condition or overwrite mode (its
    /// [`Intent`](crate::Intent)), because the node is older than the client.
    INTENT_UNSUPPORTED,
    /// The secondary index is not complete yet where the query was served.
    INDEX_BUILDING,
    /// The keyspace has no secondary index of this name.
    INDEX_NOT_FOUND,
    /// An internal error occurred in the node.
    INTERNAL,
    /// An argument of the request is invalid.
    INVALID_ARGUMENT,
    /// A keyspace with this name already exists.
    KEYSPACE_EXISTS,
    /// The keyspace is briefly unavailable while its replication mode is being changed.
    KEYSPACE_MOVING,
    /// The keyspace does not exist.
    KEYSPACE_NOT_FOUND,
    /// The key is empty. A key must have at least one byte.
    KEY_EMPTY,
    /// The TTL cannot be changed because the key does not exist.
    KEY_NOT_FOUND,
    /// The key exceeds the maximum key size.
    KEY_TOO_LARGE,
    /// Another client holds the lease, or may still hold it because the zone lost its record of
    /// lease holders together with its disks.
    LEASE_HELD,
    /// The lease has expired or was released.
    LEASE_LOST,
    /// The write is attached to a lease that is not currently held.
    LEASE_NOT_FOUND,
    /// The write was applied, but did not reach the requested number of zones before the deadline.
    LEVEL_NOT_REACHED,
    /// The keyspace's replication mode or this type of request does not support the requested read
    /// consistency level or write durability level.
    LEVEL_UNSUPPORTED,
    /// The user name or password is wrong.
    LOGIN_FAILED,
    /// The map is too large to be returned as one value. Read its fields by name or in pages.
    MAP_TOO_LARGE,
    /// The node does not support the requested replication mode.
    MODE_UNSUPPORTED,
    /// The request, such as finishing an upgrade, needs all nodes to run the new release, but some
    /// are older or not connected.
    NODES_BEHIND,
    /// An increment would take a counter outside its bounds. The metadata `value` has its current value.
    OUT_OF_BOUNDS,
    /// The node has not joined the cluster yet, or was started with an outdated data directory.
    NOT_ADMITTED,
    /// The key cannot be used as a counter, because its value is not an integer or it has
    /// conflicting versions.
    NOT_A_NUMBER,
    /// This zone has only a read-only mirror of the keyspace. The request must go to the keyspace's
    /// home zone.
    NOT_HOME_ZONE,
    /// Another node is the leader of the shard, or no leader is known.
    NOT_LEADER,
    /// A quorum of the shard's replicas is unreachable.
    NO_QUORUM,
    /// The node cannot serve a watch because it has no complete replica of one of the shards, and
    /// an unfinished upgrade keeps it from reading another node's.
    NO_REPLICA,
    /// The write's op id was already used for a write to a different key.
    OP_ID_REUSED,
    /// The increment would overflow the counter, which is a signed 64-bit integer.
    OUT_OF_RANGE,
    /// The operation may or may not have taken effect. Retry it with the same op id to find out.
    OUTCOME_UNKNOWN,
    /// A queue on the node is full, or the node has reached its connection limit.
    OVERLOADED,
    /// The user or certificate lacks a permission that the request requires.
    PERMISSION_DENIED,
    /// The keyspace is `async`, and does not allow pops in this zone.
    POP_NOT_ALLOWED,
    /// The keyspace is `async` with several zones, each of which would grant the lease.
    LEASE_NOT_ALLOWED,
    /// The node's storage engine failed a write, or a log entry could not be applied. The node
    /// stops.
    POISONED,
    /// The shard was started from an outdated copy of its data, and rejects the request until it
    /// has recovered.
    QUARANTINED,
    /// The keyspace has reached its size quota, and the write would add to it.
    QUOTA_EXCEEDED,
    /// The user has exceeded its request rate, replication lag exceeds the keyspace's `--max-lag`, or
    /// parallel reads have reached the node's bandwidth limit.
    RATE_LIMITED,
    /// An earlier attempt applied the write, but its result, such as a counter's value, is not available.
    RESULT_LOST,
    /// The client's session has read or made writes that were permanently lost when a zone was
    /// destroyed.
    SESSION_LOST,
    /// The replica has not yet received all writes that the client's session has seen, or it
    /// exceeds the read's staleness bound.
    STALE,
    /// The node requires TLS for this request.
    TLS_REQUIRED,
    /// A size limit was exceeded, such as the maximum size of a map. The message names the limit.
    TOO_LARGE,
    /// The key has reached the limit on the number or total size of its siblings. Resolve the
    /// conflict first.
    TOO_MANY_SIBLINGS,
    /// The keys and values of the transaction exceed the size limit.
    TRANSACTION_TOO_LARGE,
    /// The connection or a proxy failed with an error that did not come from a Meridian node.
    TRANSPORT,
    /// The transaction closure returned [`Error::abort`](crate::Error::abort).
    TXN_ABORTED,
    /// The transaction exceeds the limit on the number of reads and writes.
    TXN_TOO_MANY_OPERATIONS,
    /// The transaction exceeded its time limit.
    TXN_TOO_OLD,
    /// The node runs a release that does not support the request.
    UNIMPLEMENTED,
    /// The client could not reach a node, and the request was not sent.
    UNREACHABLE,
    /// The value exceeds the maximum value size.
    VALUE_TOO_LARGE,
    /// The condition of the write was not met.
    VERSION_MISMATCH,
    /// The snapshot of a [`View`](crate::View) or a parallel read is no longer available. Data
    /// already read from it remains valid.
    VIEW_LOST,
    /// The node does not support the kind of data that a backup request asks for (its `want`
    /// field), because the node is older than the backup tool.
    WANT_UNSUPPORTED,
    /// The node closed the watch because the client consumed events too slowly.
    WATCH_TOO_SLOW,
    /// A counter operation was used on a map, or a map operation on a plain value.
    WRONG_TYPE,
    /// Too few zones are reachable for the request's consistency or durability level, or for a
    /// keyspace that requires all zones to acknowledge writes (`--ack all`).
    ZONES_SHORT,
    /// The zone does not exist.
    ZONE_NOT_FOUND,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::ALL;

    /// Collects the text between double quotes in all Rust files under a directory.
    fn collect_string_literals(dir: &Path, found: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                collect_string_literals(&path, found);
            } else if path.extension().is_some_and(|kind| kind == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                found.extend(text.split('"').map(str::to_owned));
            }
        }
    }

    #[test]
    fn every_reason_that_a_node_returns_has_a_constant() {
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
    fn every_constant_is_used_by_the_node_or_the_client() {
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut literals = BTreeSet::new();
        for dir in [
            "node/core/src",
            "node/server/src",
            "node/redis/src",
            "client/src",
        ] {
            collect_string_literals(&project.join(dir), &mut literals);
        }
        for reason in ALL {
            let is_referenced = is_reason_used(&project.join("client/src"), reason);
            assert!(literals.contains(*reason) || is_referenced, "{reason}");
        }
    }

    fn is_reason_used(dir: &Path, reason: &str) -> bool {
        std::fs::read_dir(dir).unwrap().any(|entry| {
            let path = entry.unwrap().path();
            if path.is_dir() {
                return is_reason_used(&path, reason);
            }
            let text = std::fs::read_to_string(&path).unwrap();
            text.contains(&format!("reason::{reason}"))
        })
    }
}
