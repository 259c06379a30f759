//! The limits of the Redis front end, each with its reason. Those that the server also enforces are in
//! `meridian_node_server::limits`.

use std::time::Duration;

/// How long the node retries a Redis command by default. It is below the timeouts of common clients, which
/// would otherwise send the command again.
pub(crate) const REDIS_ANSWER_DEFAULT: Duration = Duration::from_millis(1_800);

/// The time that a Redis command gets in addition if it meets the pause of an alter or a split. The pause
/// takes about ten round trips between zones, and longer only while a zone fails.
pub(crate) const REDIS_ALTER_TIME: Duration = Duration::from_secs(5);

/// The time that a large Redis command gets in addition, for each key or member beyond the first thousand.
/// Applying one takes about 40 µs, and a script evaluates it several times before that.
pub(crate) const REDIS_TIME_PER_ITEM: Duration = Duration::from_micros(200);
pub(crate) const REDIS_ITEMS_WITHOUT_EXTRA_TIME: usize = 1000;

/// The maximum of that additional time.
pub(crate) const REDIS_EXTRA_TIME_MAX: Duration = Duration::from_secs(15);

/// Replaces [`REDIS_ANSWER_DEFAULT`] for a `sync` keyspace on long links. A script on several shards takes
/// five round trips, and needs time for a retry.
pub(crate) const REDIS_ANSWER_ROUND_TRIPS: u32 = 12;

/// Maximum number of commands of one Redis connection that are planned as a pipeline. More would save few rounds.
pub(crate) const REDIS_COMMANDS_MAX: usize = 1024;

/// Maximum number of a pipeline's reads of unknown size that run concurrently.
pub(crate) const REDIS_CONCURRENT_READS_MAX: usize = 128;

/// The size of a pipeline's unsent replies above which its commands run one at a time, each when the client has read the
/// earlier replies.
pub(crate) const REDIS_PIPELINE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of keys that a round of a pipeline reads without a transaction, and of fields for each. A core reads them
/// without interruption.
pub(crate) const REDIS_BARE_KEYS_MAX: usize = 2048;
pub(crate) const REDIS_BARE_FIELDS_MAX: usize = 64;

/// Maximum total size of the replies buffered for one Redis client. Above it, the client's next
/// commands wait.
pub(crate) const REDIS_REPLIES_BYTES_MAX: usize = 1 << 20;

/// Maximum total size of the commands that are read ahead while a Redis client's replies are
/// blocked. Client libraries send an entire pipeline before they read its first reply.
pub(crate) const REDIS_READ_AHEAD_BYTES_MAX: usize = 8 << 20;

/// Maximum total size of the pub/sub messages buffered for one subscriber, as in Redis. Above it
/// the connection is closed, which signals to the subscriber that it has missed messages.
pub(crate) const SUBSCRIBER_BYTES_MAX: usize = 32 << 20;

/// Maximum length of a pub/sub channel name or pattern. Matching can take time proportional to the
/// product of the two lengths.
pub(crate) const CHANNEL_BYTES_MAX: usize = 1024;

/// Maximum number of Redis scan cursors that a node remembers. Each cursor stores two keys.
pub(crate) const REDIS_CURSORS_MAX: usize = 4096;

/// Maximum total size of the keys in one reply to `KEYS`.
pub(crate) const REDIS_KEYS_BYTES_MAX: usize = 16 << 20;

/// How long the transactions on a Redis key go to one node after they last met there. It outlasts the
/// pauses of a busy client, and a mark that has ended costs one conflict.
pub(crate) const REDIS_HOT_KEY_TIME: Duration = Duration::from_secs(2);

/// Maximum number of Redis keys that a node remembers as contended, and of those that one command adds.
/// Without a mark, a transaction is forwarded only after a conflict of its own.
pub(crate) const REDIS_HOT_KEYS_MAX: usize = 16_384;
pub(crate) const REDIS_HOT_KEYS_PER_STEP_MAX: usize = 16;

/// Maximum number of times that a Redis transaction is forwarded: to a replica, which knows the leader, to
/// that leader, and to its successor.
pub(crate) const REDIS_FORWARD_HOPS_MAX: u32 = 3;

/// Maximum size of a forwarded Redis transaction. A larger one runs on the client's node, because these
/// calls bypass the pacing of the links between zones.
pub(crate) const REDIS_FORWARD_BYTES_MAX: usize = 256 << 10;

/// The delay before a blocked Redis client retries a pop that has failed without effect.
pub(crate) const REDIS_POP_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long a blocked Redis client keeps waiting while its pops fail without effect. It outlasts an
/// election, and most workers exit at the first error.
pub(crate) const REDIS_POP_OUTAGE_MAX: Duration = Duration::from_secs(10);

/// The interval at which a blocked Redis client checks its keys without being woken, which also applies
/// changes of its permissions.
pub(crate) const REDIS_POP_RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of queued Redis transactions that join the batch of another. The scripts of a batch
/// share one time limit.
pub(crate) const REDIS_BATCH_FOLLOWERS_MAX: usize = 63;

/// Maximum number of Lua scripts that run concurrently, each on its own thread. It is high enough
/// that one looping script does not block the others, and low enough to leave most of the CPU time
/// for other requests.
pub(crate) const REDIS_SCRIPTS_MAX: usize = 4;

/// Maximum heap of a Lua VM that is kept for the next script, against whose budget its garbage counts.
pub(crate) const REDIS_KEPT_VM_BYTES_MAX: usize = 2 << 20;

/// Maximum number of Lua scripts that wait for a free script thread. Additional scripts would time
/// out before they start.
pub(crate) const REDIS_SCRIPTS_WAITING_MAX: usize = 1024;

/// Maximum wall-clock time of a script, regardless of its code. Clients time out after a few
/// seconds, and the script blocks other commands on its keys while it runs.
pub(crate) const REDIS_SCRIPT_TIME_MAX: Duration = Duration::from_secs(1);

/// Maximum number of function calls and loop iterations of a script. Unlike the time limit, this
/// limit is deterministic, so a long-running script fails in the same way on every machine.
pub(crate) const REDIS_SCRIPT_STEPS_MAX: u64 = 10_000_000;

/// Maximum number of arguments and results of one call from Lua into the node, as in Redis. Each is
/// copied before the memory budget can be checked.
pub(crate) const REDIS_SCRIPT_ARGUMENTS_MAX: usize = 8000;

/// Maximum number of byte comparisons in one step of Lua's pattern matching, which cannot be
/// interrupted. This takes about a quarter of a second.
pub(crate) const REDIS_SCRIPT_MATCH_WORK_MAX: usize = 1 << 28;

/// Minimum number of keys that one `SCAN` in a Lua script examines, regardless of its `COUNT`.
/// Small pages would be slow, because the script is rerun from the start after each page is
/// fetched.
pub(crate) const REDIS_SCRIPT_SCAN_KEYS_MIN: u32 = 256;

/// Size of the operations on a collection above which a Redis transaction compares the key's stamp instead
/// of their results. That conflicts with more writes, but the commit does not contain the operations twice.
pub(crate) const REDIS_COMPARED_OPS_BYTES_MAX: usize = 128 << 10;

/// Maximum total size of the values or key names that are read for a script in one batch, before
/// its memory budget is checked.
pub(crate) const REDIS_READ_BATCH_BYTES_MAX: usize = 8 << 20;

/// Minimum budget for the data that one command reads or returns. A node's budget is that of its client buffers.
pub(crate) const REDIS_COMMAND_MEMORY_MIN: usize = 64 << 20;

/// The memory that a decoded member takes in addition to its encoded size.
pub(crate) const REDIS_MEMBER_OVERHEAD_BYTES: usize = 96;

/// Maximum length of a glob pattern, which fits the longest key with every byte escaped. Matching
/// takes time proportional to the pattern's length times the key's.
pub(crate) const REDIS_PATTERN_BYTES_MAX: usize = 8192;

/// Maximum total size of the replies of all Lua scripts that run in one transaction. This is as
/// much as may be buffered for a client that is reading its replies.
pub(crate) const REDIS_SCRIPT_REPLY_MAX: usize = 16 << 20;

/// How long a Lua script keeps running speculatively, to discover which other keys it needs, after
/// it accesses a key that has not been fetched yet. All keys that it accesses in this time are
/// fetched in one batch.
pub(crate) const REDIS_SPECULATION_TIME: Duration = Duration::from_millis(5);

/// How much further than its real progress a Lua script may run speculatively, in time and in the number of keys and
/// pops. The rounds of reads for a loop then grow with the logarithm of its length.
pub(crate) const REDIS_SPECULATION_FACTOR: u32 = 8;

/// Maximum estimated size of the members that are read for the speculative pops of a Lua script, which it may not need.
pub(crate) const REDIS_SPECULATION_BYTES_MAX: usize = 512 << 10;

/// Maximum number of unfetched keys that a Lua script may access while it runs speculatively to
/// discover which keys it needs, unless its real progress allows more.
pub(crate) const REDIS_SPECULATION_KEYS_MAX: usize = 256;

/// Maximum total size of the scripts that a node caches in memory. Other scripts are read from the
/// node's script files.
pub(crate) const REDIS_SCRIPT_CACHE_BYTES_MAX: usize = 16 << 20;

/// Maximum number of new `EVAL` scripts per hour that a node stores and sends to its peers. Some
/// clients generate a different script for each call.
pub(crate) const REDIS_SCRIPTS_SHARED_MAX: usize = 1000;
