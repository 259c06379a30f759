//! The key prefixes by which clients and checkers distinguish the workloads. The keys of
//! transactions are defined in `transact::program`.

/// The prefix of keys whose versions may expire.
pub const TTL_PREFIX: &[u8] = b"ttl/";

/// The prefix of counter keys.
pub const COUNTER_PREFIX: &[u8] = b"n/";

/// The prefix of counters with a TTL. Their sums are not checked.
pub const TTL_COUNTER_PREFIX: &[u8] = b"n/ttl/";

/// The key of the counter that is used as a rate limiter. It must have expired by the end of the
/// run.
pub const RATE_LIMIT_KEY: &[u8] = b"n/ttl/limited";

/// The prefix of map keys. Like counters, maps are not recorded in the client history.
pub const MAP_PREFIX: &[u8] = b"n/map/";

/// The prefix of maps with a TTL. Their fields are not checked.
pub const TTL_MAP_PREFIX: &[u8] = b"n/ttl/map/";

/// The prefix of sets, sorted sets and lists without a TTL.
pub const MEMBERS_PREFIX: &[u8] = b"n/members/";

/// The prefix of keys that are attached to leases, and that a backup therefore omits.
pub const LEASED_PREFIX: &str = "n/leased/";

/// The prefixes of the tenants that are erased, without and with transactions.
pub const ERASED_PREFIXES: [&str; 2] = ["n/erased/", "x/erased/"];

/// The prefixes of the keys with indexed fields, with TTLs and with transactions.
pub const INDEXED_PREFIXES: [&str; 2] = ["n/ttl/indexed/", "x/indexed/"];

/// Returns the prefix of the keys that are attached to leases after `era` forced promotions. The next one makes them ordinary keys.
pub fn leased_prefix(era: usize) -> String {
    format!("{LEASED_PREFIX}{era}/")
}
