//! How keys begin, by which clients and checkers tell them apart. Those of transactions: `transact::program`.

/// How keys begin whose versions may expire.
pub const EXPIRING: &[u8] = b"ttl/";

/// How keys begin that are counted.
pub const COUNTED: &[u8] = b"n/";

/// Those that expire, of which the sum is not judged.
pub const COUNTED_FOR_A_TIME: &[u8] = b"n/ttl/";

/// The one that limits requests: in the end it must have ended.
pub const LIMITED: &[u8] = b"n/ttl/limited";

/// How maps begin. Like counts, they are not in the history of clients.
pub const MAPS: &[u8] = b"n/map/";

/// Those that expire, of which the fields are not judged.
pub const MAPS_FOR_A_TIME: &[u8] = b"n/ttl/map/";
