//! The limits of the server, each with its reason. The limits on data are in
//! `meridian_core::limits`.

use std::time::Duration;

/// The deadline of an operation whose client specifies none.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// Maximum deadline that an operation may request. A client that can wait longer is better served
/// by retrying.
pub const DEADLINE_MAX: Duration = Duration::from_mins(1);

/// Maximum deadline of a digest, which reads a whole keyspace, so a retry would start again.
pub(crate) const DIGEST_DEADLINE_MAX: Duration = Duration::from_hours(24);

/// Number of tables that stay open even with a low open file limit. They hold 16 GiB.
pub(crate) const TABLES_OPEN_MIN: usize = 256;

/// Maximum number of open tables, which hold 2 TiB. A read of any other table first reopens it.
pub(crate) const TABLES_OPEN_MAX: usize = 32_768;

/// Maximum number of range reads for other nodes that one core has waiting or running. Each holds a snapshot
/// of the store. It allows 16 concurrent scans of a keyspace with the most shards.
pub(crate) const PEER_READS_MAX: usize = 4_096;

/// Time after which an fsync that has not returned makes the node unready. It exceeds the pauses of a busy
/// but working disk, and by then clients with the default timeout have failed.
pub(crate) const DISK_STALLED_AFTER: Duration = Duration::from_secs(5);

/// Maximum amount by which the timestamp in a client's op id may be ahead of the timestamps that
/// nodes issue.
///
/// Nodes continue from the largest timestamp that they have observed. Without this limit, one
/// timestamp far in the future would soon make nodes reject, as too old, the op ids that other
/// clients timestamp with their own clocks.
pub(crate) const OP_ID_AHEAD_MS_MAX: u64 = 600_000;

/// Maximum size of a session token, which records the writes that a client has seen so that its
/// later reads are at least as recent.
pub(crate) const SESSION_SIZE_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a message from a client. This is many times the largest transaction, so that an
/// oversized operation is rejected individually instead of failing the stream.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;

/// A gRPC request counts against the budget for client buffers once more than this has arrived. Smaller ones are never
/// rejected for that budget, and hold about as much memory as their connection.
pub(crate) const UNCOUNTED_REQUEST_BYTES_MAX: usize = 64 << 10;

/// The unsent outcomes of an `Operate` stream count against the budget for client buffers in steps of this size. A
/// stream that holds less is never ended for that budget, so a client that reads is not affected by one that does not.
pub(crate) const UNCOUNTED_RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Size at which a message that batches responses, entries or changes is considered full. A single
/// item always fits. gRPC libraries accept 4 MiB by default.
pub(crate) const PAGE_BYTES_MAX: usize = 3 << 20;

/// Maximum size of a response if the call does not specify a limit. This is the fixed limit of
/// older clients, which cannot specify one.
pub(crate) const RESPONSE_BYTES_DEFAULT: usize = 16 << 20;

/// Maximum size of any response. It fits a key that has 32 siblings of the maximum size from each
/// of seven zones.
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Maximum size of a message between nodes. Like a response, it must fit everything that is stored
/// for one key.
pub const LINK_MESSAGE_BYTES_MAX: usize = RESPONSE_BYTES_MAX;

/// Maximum size of a message to a peer that does not announce a limit. This is the fixed limit of
/// older releases, which announce none.
pub(crate) const LINK_MESSAGE_BYTES_DEFAULT: usize = 16 << 20;

/// Maximum number of operations in one message of a client's request stream, and of keys in one
/// unary batch call.
pub const BATCH_OPERATIONS_MAX: usize = 4096;

/// Maximum number of operations in flight on one client's gRPC request stream. At the limit the
/// node stops reading the stream, which applies backpressure to the client.
pub(crate) const STREAM_IN_FLIGHT_MAX: usize = 8192;

/// Maximum number of requests queued for one core thread. This is a quarter of a second of work at
/// the highest measured rate.
pub(crate) const CORE_REQUESTS_MAX: usize = 16_384;

/// Maximum total size of the messages from other nodes that are queued for one core thread.
pub(crate) const CORE_PEER_BYTES_MAX: usize = 32 << 20;

/// Maximum number of inputs, such as requests and peer messages, that a core thread processes in
/// one turn. This bounds the delay until responses are sent.
pub(crate) const TURN_INPUTS_MAX: usize = 2048;

/// Maximum total size of the keys, values and messages that a core thread processes in one turn. A
/// single input always fits. A turn is written as one batch, and the store requires free disk space
/// of several times the batch size.
pub(crate) const TURN_BYTES_MAX: usize = 1 << 20;

/// The smallest memory limit with which a node is tested under load. A lower one causes a warning.
pub(crate) const MEMORY_BYTES_MIN: u64 = 512 << 20;

/// The memory limit that is needed for each core thread that runs by default. Every thread has its own
/// inbox, write batch and allocator arena.
pub(crate) const MEMORY_BYTES_PER_CORE_THREAD: u64 = 256 << 20;

/// Default size of the record caches of all core threads together. It holds about a million records,
/// and must not grow with the number of CPUs.
pub(crate) const RECORD_CACHE_NODE_BYTES: u64 = 256 << 20;

/// Maximum number of messages queued for one peer.
pub(crate) const LINK_MESSAGES_MAX: usize = 65_536;

/// Maximum total size of the messages queued for one peer. This is as much unacknowledged
/// replication data as sixteen shards may have in flight.
pub(crate) const LINK_BYTES_MAX: usize = 64 << 20;

/// Maximum number of messages that are sent to another node together, as one frame.
pub(crate) const FRAME_MESSAGES_MAX: usize = 256;

/// Maximum size of one frame (a batch of messages that is sent to another node). A single message
/// always fits.
pub(crate) const FRAME_BYTES_MAX: usize = 1 << 20;

/// Maximum size of the messages that a core thread writes to a connection itself. Copying and
/// encrypting more would take longer than waking the link's task, and would delay the core.
pub(crate) const DIRECT_WRITE_BYTES_MAX: usize = 32 << 10;

/// Maximum size of a batch of large or bulk messages between zones. The receiver handles none of them
/// before the batch is complete, which takes 200 ms at 5 Mbit/s. A single message always fits.
pub(crate) const DATA_FRAME_BYTES_MAX: usize = 128 << 10;

/// Maximum size of a chunk of such a batch before compression. It is large enough to compress well,
/// and takes 50 ms at 5 Mbit/s.
pub(crate) const CHUNK_BYTES_MAX: usize = 32 << 10;

/// The HTTP/2 flow-control window of a gRPC stream. 8 MiB sustains 60 MB/s at a round-trip time
/// of 140 ms.
pub const WINDOW_BYTES: u32 = 8 << 20;

/// The flow-control window of a proxied response, which the proxying node buffers for a client that does not read.
pub(crate) const PROXY_STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// The flow-control window of a connection that several streams share. It is many times that of a stream, so that stalled
/// streams do not block the others. h2 also closes a connection whose unread frames cost more than half of it, at 256 bytes
/// each. Under backpressure, a stream's whole window may be unread, in frames of one small message.
pub const CONNECTION_WINDOW_BYTES: u32 = 512 << 20;

/// How long a proxied stream continues after its connection has started to close, so that pending replies arrive.
pub(crate) const PROXY_CLOSE_DELAY: Duration = Duration::from_millis(500);

/// Maximum delay that fault injection can add to the messages between two zones.
pub(crate) const DELAY_MS_MAX: u64 = 10_000;

/// Maximum number of client connections, even if the open file limit allows more. Each connection
/// uses about ten kilobytes of memory, and more while it is being read.
pub(crate) const CONNECTIONS_MAX: usize = 16_384;

/// Number of client connections that are accepted even if the open file limit is very low.
pub(crate) const CONNECTIONS_MIN: usize = 16;

/// Maximum number of connections that are held open after the connection limit has been reached.
/// They are accepted only to return an error that reports the limit.
pub const EXCESS_CONNECTIONS_MAX: usize = 64;

/// Maximum total size of the data that is buffered for all clients, unless the memory limit makes it less. Each
/// client's buffers are bounded too, but there can be thousands of clients.
pub(crate) const CLIENT_BUFFER_BYTES_MAX: usize = 512 << 20;

/// While those buffers are half full, a client is disconnected if it takes nothing from its own for this long.
/// Watches and scans wait meanwhile, so it is well below their timeouts.
pub(crate) const CLIENT_STALL_TIME_MAX: Duration = Duration::from_secs(1);

/// The share of those buffers that a page of a scan takes while it is read. Most pages are smaller, and
/// a node of 512 MiB can still read 64 at a time.
pub(crate) const SCAN_RESERVATION_BYTES: usize = 512 << 10;

/// Maximum number of pub/sub subscriptions across all clients of a node. It is high because Celery,
/// a task queue, subscribes once for each result that it waits for.
pub const SUBSCRIPTIONS_MAX: usize = 131_072;

/// Maximum number of distinct channel patterns among a node's pub/sub subscriptions. Every
/// published message is matched against all of them.
pub const PATTERNS_MAX: usize = 4096;

/// Maximum total size of the published messages queued for one node. Publishers are throttled above
/// a quarter of this limit, and messages are dropped above the limit.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 32 << 20;

/// Maximum size of the response to a call between nodes. The replies of a forwarded Redis transaction fit.
pub(crate) const PEER_RESPONSE_BYTES_MAX: usize =
    LINK_MESSAGE_BYTES_MAX + 2 * REDIS_SCRIPT_MEMORY_MAX;

/// The shortest and the longest interval at which a shard is asked for changed keys while clients wait for
/// some. The longest bounds the delay of a job that arrives in an idle queue on a busy shard.
pub(crate) const KEY_WAIT_PAUSE_MIN: Duration = Duration::from_millis(2);
pub(crate) const KEY_WAIT_PAUSE_MAX: Duration = Duration::from_millis(32);

/// The interval at which the shard's leader is asked too. It bounds that delay if the local replica is cut off.
pub const KEY_WAIT_LEADER_INTERVAL: Duration = Duration::from_secs(1);

/// How long the status reports a rejected Redis command. A worker that retries every few minutes stays in
/// it, and the warning ends soon after the cause is fixed.
pub(crate) const REDIS_REJECTION_REPORT_TIME: Duration = Duration::from_mins(10);

/// Maximum number of kinds of rejected Redis commands in a node's status. The metrics have all of them.
pub(crate) const REDIS_REJECTIONS_REPORTED_MAX: usize = 32;

/// Maximum memory of a script. This counts its Lua heap, the values that it reads and writes, and
/// every copy that a library function makes.
pub const REDIS_SCRIPT_MEMORY_MAX: usize = 32 << 20;

/// Maximum number and total size of a node's script files. Above either limit, the least recently
/// used files are deleted.
pub(crate) const REDIS_SCRIPT_FILES_MAX: usize = 10_000;
pub(crate) const REDIS_SCRIPT_FILES_BYTES_MAX: u64 = 64 << 20;

/// Maximum number of connections to the metrics endpoint.
pub const SCRAPERS_MAX: usize = 16;

/// Maximum number of browser connections to the console. Each browser opens up to six.
pub const CONSOLE_CONNECTIONS_MAX: usize = 64;

/// Maximum number of console sessions, and of login links that open a session. The oldest are
/// evicted.
pub(crate) const SESSIONS_MAX: usize = 256;

/// Maximum size of the metric samples of the last hour that a node keeps for the web console. It is
/// enough for 256 busy keyspaces. Above it, the oldest samples are dropped.
pub(crate) const HISTORY_BYTES_MAX: usize = 16 << 20;

/// Maximum number of events (faults and cluster changes) that are kept for the web console's charts
/// of the last hour. A chart could not display more of them legibly.
pub(crate) const HISTORY_EVENTS_MAX: usize = 128;

/// Maximum number of failed requests for which a node waits to see whether they are retried, for the
/// web console's charts. Further failures count as final. Each takes about 100 bytes.
pub(crate) const HISTORY_FAILURES_MAX: usize = 8192;

/// Maximum number of watchers on one node. Each buffers a few messages, and causes a read from the
/// store whenever its shards change.
pub(crate) const WATCHERS_MAX: usize = 1024;

/// Maximum number of messages queued for one watcher. At the limit, the node stops reading changes
/// for that watcher.
pub(crate) const WATCH_MESSAGES_MAX: usize = 8;

/// A watcher that reads no message for this long while messages are queued for it is disconnected.
pub(crate) const WATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// If a watcher has been sent nothing for this long, the node sends it the current revision.
pub(crate) const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout of a watch's read from another node's replica. It allows one replica to be unresponsive,
/// and is shorter than the time that clients allow for opening a watch.
pub(crate) const WATCH_REMOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of changes of one shard that are examined before the matching ones are sent to
/// the watcher.
pub(crate) const WATCH_PAGE_CHANGES: u64 = 512;

/// Maximum total size of the changes that a watcher examines in one read, per shard and
/// incarnation. A single change always fits.
pub(crate) const WATCH_PAGE_BYTES: usize = 256 << 10;

/// The same as `WATCH_PROGRESS_INTERVAL` if changes to other keys have advanced the revision. A busy shard discards its
/// history within seconds, and a client that reconnects must not be behind it.
pub(crate) const WATCH_ADVANCE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum memory of the requests that wait for rounds of gets, to which no client is charged yet. Further gets take the general path.
pub(crate) const ROUND_REQUESTS_BYTES_MAX: usize = 8 << 20;

/// The number of gets per shard from which a call's batch is served by the round. Each shard's carrier costs one read.
pub(crate) const ROUND_GETS_PER_SHARD_MIN: usize = 3;

/// The time and the size of a shard's changes to other keys after which a watcher reads past them. Both are far below what
/// a history retains.
pub(crate) const WATCH_SKIPPED_TIME_MAX: Duration = Duration::from_millis(500);
pub(crate) const WATCH_SKIPPED_BYTES_MAX: usize = 64 << 10;

/// The number of entries in a page of a scan whose client specifies no limit.
pub(crate) const SCAN_LIMIT_DEFAULT: u32 = 100;

/// The default combined rate limit, in bytes per second, for all parallel reads on one node. This
/// uses about half of a CPU.
pub(crate) const PARTS_BYTES_PER_S_DEFAULT: u64 = 32 << 20;

/// The bytes that each key of a parallel read is charged against the rate limit in addition to its
/// size, because small keys take as much work as large ones.
pub(crate) const PART_ROW_OVERHEAD_BYTES: usize = 64;

/// Maximum number of pages that a node reads concurrently for parallel reads. One page makes
/// progress while the other waits for the disk or for another node.
pub(crate) const PART_PAGES_MAX: usize = 2;

/// Maximum time for which an invalidation poll (a client-side cache's long poll for changed keys)
/// waits for a change.
pub(crate) const CACHE_POLL_WAIT_MAX: Duration = Duration::from_secs(5);

/// Minimum time for which a client-side cache's poll for changed keys waits, per shard of the
/// keyspace. At any write rate, one cache then causes at most 1,000 shard reads per second on a
/// node.
pub(crate) const CACHE_POLL_WAIT_PER_SHARD: Duration = Duration::from_millis(1);

/// How long a client-side cache's poll for changed keys waits if it cannot be notified of changes,
/// because the node has no replica of some shard or has too many watchers.
pub(crate) const CACHE_POLL_FALLBACK_WAIT: Duration = Duration::from_millis(200);

/// The polls of client-side caches register for change notifications only while the node has fewer
/// watchers than this, counting the polls themselves. The remaining capacity is reserved for
/// watches, which cannot fall back to waiting for a fixed time as polls do.
pub(crate) const CACHE_POLL_WATCHERS_MAX: usize = WATCHERS_MAX / 2;

/// The interval at which a core that is busy with one turn has its heartbeats repeated. Two of them and
/// Raft's own interval fit in the election timeout.
pub(crate) const HEARTBEAT_REPLAY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of a core's ticks after which a heartbeat is not repeated, because the core would have sent a
/// newer one.
pub(crate) const HEARTBEAT_REPLAY_AGE_TICKS: u32 = 20;

/// The longest turn during which heartbeats are repeated. The largest write needs a fraction of it, and a
/// core in an endless loop must lose its leadership.
pub(crate) const HEARTBEAT_REPLAY_TIME_MAX: Duration = Duration::from_secs(10);

/// The default duration from which a request is logged as slow. A request within a zone takes a few milliseconds.
pub(crate) const SLOW_REQUEST_MS_DEFAULT: u64 = 50;

/// The round trips between zones that a `sync` keyspace adds to that duration: one to the leader, and one to a quorum.
pub(crate) const SLOW_REQUEST_ROUND_TRIPS: u32 = 2;

/// Maximum number of requests in a node's slow log, which then takes under 2 MiB.
pub(crate) const SLOW_REQUESTS_MAX: usize = 1024;

/// Maximum number of requests that a node samples in one second. Over five seconds, the rate of a key with
/// 1 % of the requests then has a standard error of at most 20 %.
pub(crate) const SAMPLES_PER_WINDOW_MAX: usize = 1024;

/// The number of seconds that `kv top` covers.
pub(crate) const SAMPLE_WINDOWS: usize = 5;

/// Maximum number of keys that are sampled from one transaction or command. It bounds a sample's memory.
pub const SAMPLE_KEYS_MAX: usize = 4;

/// The length at which a key in a sample or in the slow log is cut off.
pub(crate) const REPORTED_KEY_BYTES_MAX: usize = 256;

/// Maximum number of rows in each list of `kv top`. Each node reports this many, so that a row's total lacks
/// only the nodes on which it is insignificant.
pub(crate) const TOP_ROWS_MAX: usize = 100;

/// How long a node waits for the usage reports of its peers, in addition to the round trips.
pub(crate) const USAGE_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// A user who has been idle may send the requests of this much time at once.
pub(crate) const RATE_LIMIT_BURST: Duration = Duration::from_secs(1);

/// The rejections per second that a node sends promptly to a rate-limited user. Further ones are delayed,
/// because a client that retries at once would otherwise use as much CPU time as without the limit.
pub(crate) const PROMPT_REJECTIONS_PER_S: u32 = 100;

/// The longest such delay. It is below the time after which clients give up on an attempt.
pub(crate) const REJECTION_DELAY_MAX: Duration = Duration::from_secs(1);

/// Maximum number of erasures in which a node takes part at once. Each reads the keyspace's history in every round.
pub(crate) const ERASURES_MAX: usize = 16;

/// The time for which a node must not respond before an erasure fails. It covers an ordinary restart.
pub(crate) const ERASURE_UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);
