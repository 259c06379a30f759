//! Bounds of the shell, with their reasons; those of the data stand in `meridian_core::limits`.

use std::time::Duration;

/// Time an operation has when its client names none.
pub(crate) const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// Longest time an operation may ask for: whoever waits longer is better served by asking again.
pub(crate) const DEADLINE_MAX: Duration = Duration::from_mins(1);

/// How far an op id's stamp may be ahead of those that nodes issue. They go on from there, so whoever stamps op ids by a clock of
/// their own would soon be too late.
pub(crate) const OP_ID_AHEAD_MS_MAX: u64 = 600_000;

/// Largest session token, in bytes.
pub(crate) const SESSION_SIZE_BYTES_MAX: usize = 64 << 10;

/// Largest message taken from a client: many times the largest transaction, so that an operation that is too large is refused alone.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Bytes at which a message is closed that gathers answers, entries or changes; one always fits. Libraries of gRPC take 4 MiB
/// unless they are told otherwise.
pub(crate) const PAGE_BYTES_MAX: usize = 3 << 20;

/// Largest answer to a call that does not say what it takes: that was the limit of clients before they could.
pub(crate) const ANSWER_BYTES_UNSAID: usize = 16 << 20;

/// Largest answer at all: a key with 32 siblings of the largest size from each of seven zones.
pub(crate) const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Largest message between nodes. It holds all that is stored of one key, as an answer does.
pub(crate) const LINK_MESSAGE_BYTES_MAX: usize = ANSWER_BYTES_MAX;

/// Largest message that a node takes which does not say: that was the limit before they did.
pub(crate) const LINK_MESSAGE_BYTES_UNSAID: usize = 16 << 20;

/// Operations in one message, and keys in one unary batch.
pub(crate) const BATCH_OPERATIONS_MAX: usize = 4096;

/// Operations in flight on one stream; past it the stream is not read, which the client feels as back-pressure.
pub(crate) const STREAM_IN_FLIGHT_MAX: usize = 8192;

/// Requests that wait in front of one core: a quarter second of work at the highest measured rate.
pub(crate) const CORE_REQUESTS_MAX: usize = 16_384;

/// Bytes of messages of other nodes that wait in front of one core.
pub(crate) const CORE_PEER_BYTES_MAX: usize = 32 << 20;

/// Inputs a core takes before it ends its turn: bounds the time until answers leave.
pub(crate) const TURN_INPUTS_MAX: usize = 2048;

/// Bytes of keys, values and messages a core takes before it ends its turn; one piece of work always fits. A turn is one
/// write, and the store wants room for a multiple of it.
pub(crate) const TURN_BYTES_MAX: usize = 1 << 20;

/// Messages that wait for one other node.
pub(crate) const LINK_MESSAGES_MAX: usize = 65_536;

/// Bytes that wait for one other node: covers the replication windows of sixteen shards.
pub(crate) const LINK_BYTES_MAX: usize = 64 << 20;

/// Messages in one frame of a link.
pub(crate) const FRAME_MESSAGES_MAX: usize = 256;

/// Bytes in one frame of a link; one message always fits.
pub(crate) const FRAME_BYTES_MAX: usize = 1 << 20;

/// Flow-control window of a connection: 8 MiB cover 60 MB/s over 140 ms.
pub(crate) const WINDOW_BYTES: u32 = 8 << 20;

/// Largest emulated delay of a link.
pub(crate) const DELAY_MS_MAX: u64 = 10_000;

/// Connections of clients at most, however many open files are allowed: each takes some ten kilobytes, and more while it is read.
pub(crate) const CONNECTIONS_MAX: usize = 16_384;

/// Connections of clients that are taken however few open files are allowed.
pub(crate) const CONNECTIONS_MIN: usize = 16;

/// Connections beyond the limit that are heard at a time, to be told so.
pub(crate) const CONNECTIONS_BEYOND_MAX: usize = 64;

/// Commands of one connection of Redis' protocol that are answered together: past some tens, more at a time gain nothing, and their
/// replies wait in memory.
pub(crate) const REDIS_COMMANDS_MAX: usize = 64;

/// Bytes of replies that wait for one client; past it its next commands wait, too.
pub(crate) const REDIS_REPLIES_BYTES_MAX: usize = 1 << 20;

/// Bytes of commands that are read meanwhile: libraries send a whole pipeline before they read its first reply.
pub(crate) const REDIS_READ_AHEAD_BYTES_MAX: usize = 8 << 20;

/// Bytes that wait for all clients together, as one reply may be large. Past it those lose their connections who have stopped reading.
pub(crate) const REDIS_UNREAD_BYTES_MAX: usize = 256 << 20;

/// Bytes that wait for a subscriber, as in Redis; past it the connection ends, by which it knows that it has missed something.
pub(crate) const SUBSCRIBER_BYTES_MAX: usize = 32 << 20;

/// Bytes of the name of a channel, or of a pattern: matching may take the product of both.
pub(crate) const CHANNEL_BYTES_MAX: usize = 1024;

/// Subscriptions of all clients of a node: Celery has one for each result that it waits for.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 131_072;

/// Different patterns among them: each message is held against all.
pub(crate) const PATTERNS_MAX: usize = 4096;

/// Bytes of what was published that wait for one node. From a quarter on publishers are held back, past it messages are dropped.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 32 << 20;

/// Scans of Redis' clients that this node remembers; each names two keys.
pub(crate) const REDIS_CURSORS_MAX: usize = 4096;

/// Bytes of keys in one reply to `KEYS`.
pub(crate) const REDIS_KEYS_BYTES_MAX: usize = 16 << 20;

/// Changes of keys by Redis' clients that wait for nobody else, at most: keys share a turn by their hash.
pub(crate) const REDIS_TURNS: usize = 4096;

/// Scripts on the same keys that go together as one transaction: each may take its time.
pub(crate) const REDIS_CROWD_MAX: usize = 63;

/// Scripts that run at once: one that loops leaves others a thread, and the cores most of their time.
pub(crate) const REDIS_SCRIPTS_MAX: usize = 4;

/// Scripts that wait for those: more would not have their turn in time.
pub(crate) const REDIS_SCRIPTS_WAITING_MAX: usize = 1024;

/// How long a script runs, however it is written: its client gives up after some seconds, and its keys are nobody else's meanwhile.
pub(crate) const REDIS_SCRIPT_TIME_MAX: Duration = Duration::from_secs(1);

/// Calls and turns of loops of a script: one that is near the limit of time on this machine fails on every other, too.
pub(crate) const REDIS_SCRIPT_STEPS_MAX: u64 = 10_000_000;

/// Memory of a script: its Lua heap, the values that it reads and writes, and every copy that a library function makes.
pub(crate) const REDIS_SCRIPT_MEMORY_MAX: usize = 32 << 20;

/// Arguments and results of one call from Lua into the node, as in Redis. Each is copied before the memory budget can be checked.
pub(crate) const REDIS_SCRIPT_ARGUMENTS_MAX: usize = 8000;

/// Byte comparisons of one step of Lua's pattern matching, which cannot be interrupted: about a quarter of a second.
pub(crate) const REDIS_SCRIPT_MATCH_WORK_MAX: usize = 1 << 28;

/// Keys that one `SCAN` in a script examines, whatever its `COUNT`: the script runs again from its start for each page.
pub(crate) const REDIS_SCRIPT_SCAN_KEYS_MIN: u32 = 256;

/// Bytes of values or key names that are read for a script at once, before its memory budget is checked.
pub(crate) const REDIS_READ_BATCH_BYTES_MAX: usize = 8 << 20;

/// Length of a glob pattern: enough for the longest key with every byte escaped. Matching takes its length times the key's.
pub(crate) const REDIS_PATTERN_BYTES_MAX: usize = 8192;

/// The replies of the scripts of one transaction: as much as may wait for a client that reads it.
pub(crate) const REDIS_SCRIPT_REPLY_MAX: usize = 16 << 20;

/// How long a script goes on after it has asked for a key that was not read: it may ask for more, which are then read together.
pub(crate) const REDIS_SCRIPT_AHEAD: Duration = Duration::from_millis(5);

/// Keys that it may ask for so.
pub(crate) const REDIS_SCRIPT_AHEAD_KEYS: usize = 256;

/// Bytes of scripts that a node keeps in memory; the others are read from its files.
pub(crate) const REDIS_SCRIPTS_KNOWN_BYTES_MAX: usize = 16 << 20;

/// Number and total size of a node's script files. Past either, the least recently used are deleted.
pub(crate) const REDIS_SCRIPT_FILES_MAX: usize = 10_000;
pub(crate) const REDIS_SCRIPT_FILES_BYTES_MAX: u64 = 64 << 20;

/// New `EVAL` scripts that a node stores and sends to its peers in an hour: some clients make another text for each call.
pub(crate) const REDIS_SCRIPTS_TOLD_MAX: usize = 1000;

/// Connections for metrics.
pub(crate) const SCRAPERS_MAX: usize = 16;

/// Connections of browsers to the console: each holds up to six.
pub(crate) const VISITORS_MAX: usize = 64;

/// Sessions of the console, and links that open one: the oldest go.
pub(crate) const SESSIONS_MAX: usize = 256;

/// Bytes of the last hour that a node keeps: enough for 256 busy keyspaces. Past it the oldest goes.
pub(crate) const HISTORY_BYTES_MAX: usize = 16 << 20;

/// Faults and changes in it: more are not to be told apart in a chart.
pub(crate) const HISTORY_EVENTS_MAX: usize = 128;

/// Watchers of one node: each holds a few messages, and costs a look at the store when what it watches changes.
pub(crate) const WATCHERS_MAX: usize = 1024;

/// Messages that wait for one watcher; past it no more changes are read for it.
pub(crate) const WATCH_MESSAGES_MAX: usize = 8;

/// A watcher that takes no message for this long while more wait is cut off.
pub(crate) const WATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// A watcher that has not been told anything for this long is told its revision.
pub(crate) const WATCH_SILENCE: Duration = Duration::from_secs(5);

/// Changes of one shard looked at before a watcher is shown what was found.
pub(crate) const WATCH_PAGE_CHANGES: u64 = 512;

/// Bytes of changes of one shard and incarnation looked at; one always fits.
pub(crate) const WATCH_PAGE_BYTES: usize = 256 << 10;

/// A watcher whose keys did not change is told its revision after this many changes of others, so that it may go on
/// from there.
pub(crate) const WATCH_SKIPPED_MAX: u64 = 16_384;

/// Entries in a page of a scan whose client does not say.
pub(crate) const SCAN_LIMIT_DEFAULT: u32 = 100;

/// Bytes a second that all readers of parts take of a node whose operator does not say: about half of a processor.
pub(crate) const PARTS_BYTES_PER_S_DEFAULT: u64 = 32 << 20;

/// What a key counts for beside its bytes, as small ones are no less work.
pub(crate) const PART_ROW_BYTES: usize = 64;

/// Pages of parts that a node reads at a time: one while another waits for the disk, or for another node.
pub(crate) const PART_PAGES_MAX: usize = 2;

/// Longest time that a cache's question waits for a change.
pub(crate) const TOUCHED_WAIT_MAX: Duration = Duration::from_secs(5);

/// Least time for each shard: however much is written, a cache costs a node a thousand reads a second.
pub(crate) const TOUCHED_PAUSE_PER_SHARD: Duration = Duration::from_millis(1);

/// How long it waits where no change would wake it: the node lacks a shard, or has too many who wait.
pub(crate) const TOUCHED_UNWOKEN: Duration = Duration::from_millis(200);

/// Caches are woken while a node has fewer watchers than this, themselves among them: watchers have no other way.
pub(crate) const CACHES_WOKEN_MAX: usize = WATCHERS_MAX / 2;
