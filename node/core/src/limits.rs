//! The fixed limits of the core, each with its reason. Inputs are checked against them on entry,
//! and the relations between them are asserted at compile time.

/// Maximum size of a key. The key is part of every record, index entry and page token.
pub const KEY_SIZE_BYTES_MAX: usize = 4096;

/// Maximum size of a value. A Raft entry, a replication batch and a gRPC message must each fit one
/// value and its context.
pub const VALUE_SIZE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of fields in a map. A client write that would add more is rejected, because a map is
/// stored in one shard, and an incremental backup copies it in full.
pub const MAP_FIELDS_MAX: usize = 1_000_000;

/// Maximum number of fields in a small map, whose fields one log entry deletes individually. Below
/// feature level 11, every map must be small.
pub const SMALL_MAP_FIELDS_MAX: usize = 1000;

/// Maximum total size of the field names and values in a small map.
pub const SMALL_MAP_BYTES_MAX: usize = 256 << 10;

/// Maximum number of fields in a map that a read returns as one value. Five zones can each have filled
/// a small map concurrently, and earlier releases return the merged map.
pub const WHOLE_MAP_FIELDS_MAX: usize = 5 * SMALL_MAP_FIELDS_MAX;

/// Maximum total size of the field names and values in a map that a read returns as one value.
pub const WHOLE_MAP_BYTES_MAX: usize = 5 * SMALL_MAP_BYTES_MAX;

/// Maximum number of fields that one write changes: as many as 2 MiB hold at 64 bytes each. It bounds the
/// time for which the write blocks its core.
pub const MAP_UPDATE_FIELDS_MAX: usize = 32_768;

/// That number below feature level 12, where the record of an op id has 11 bits for it.
pub const SMALL_UPDATE_FIELDS_MAX: usize = 2000;

/// Maximum number of operations in a transaction, and on one collection, below feature level 12.
pub const SMALL_WRITE_OPERATIONS_MAX: usize = 4096;

/// Maximum number of keys and fields that a larger write or transaction changes in one shard. It is enough
/// to move the largest write's members to another key.
pub const LARGE_WRITE_RECORDS_MAX: usize = 2 * MAP_UPDATE_FIELDS_MAX;

/// Maximum total size of those, where each field counts with its key. A transaction reaches another zone in
/// one message.
pub const LARGE_WRITE_BYTES_MAX: usize = 8 << 20;

/// Maximum total size of the field names and values of one write. It must fit the largest field, and
/// fit in a log entry.
pub const MAP_UPDATE_BYTES_MAX: usize = 2 << 20;

/// Maximum number of fields that one read selects, which bounds its time and memory.
pub const FIELD_READ_FIELDS_MAX: usize = 65_536;

/// Maximum total size of the field names and values that one read selects.
pub const FIELD_READ_BYTES_MAX: usize = 8 << 20;

/// Maximum number of fields of one map that a listing of conflicts returns, so that a key fits into a page.
pub const CONFLICT_FIELDS_MAX: usize = 100;

/// The size of their values at which the listing returns no further field of that map.
pub const CONFLICT_FIELDS_BYTES_MAX: usize = 256 << 10;

/// Maximum number of long members of a sorted set that one request sorts because they share their score
/// and their start. It bounds the request's time like that of a read.
pub const TIED_MEMBERS_MAX: usize = FIELD_READ_FIELDS_MAX;

/// Maximum total size of those members, which are held in memory.
pub const TIED_MEMBERS_BYTES_MAX: usize = FIELD_READ_BYTES_MAX;

/// Maximum number of records that a read visits for each field that it may return. It bounds the time
/// spent on deleted fields where there is no member index, as in a mirror.
pub const VISITS_PER_FIELD_MAX: usize = 16;

/// Maximum number of operations on one set, sorted set or list in a request. It allows one for each
/// member that a write may change.
pub const MEMBER_OPERATIONS_MAX: usize = MAP_UPDATE_FIELDS_MAX;

/// Maximum size of the results of a write to a set, a sorted set or a list. They are stored with its
/// op id, for retries. It must fit the largest member.
pub const MEMBER_RESULTS_BYTES_MAX: usize = VALUE_SIZE_BYTES_MAX + (256 << 10);

/// Maximum number of subkeys of a map without a member index. A read of one field visits all of them.
pub const UNINDEXED_SUBKEYS_MAX: usize = 64;

/// Maximum number of entries in a page of a member index. Adding a member rewrites one page per level.
pub const INDEX_PAGE_ENTRIES_MAX: usize = 48;

/// Size of the names from which a page of a member index is split, however few entries it has.
pub const INDEX_PAGE_BYTES_MAX: usize = 4 << 10;

/// Maximum size of the name of a field in a map. The name is part of a storage key.
pub const FIELD_SIZE_BYTES_MAX: usize = 4096;

/// Maximum size of an encoded subkey (the internal key under which one field of a map is stored),
/// and therefore of any key or subkey.
pub const SUBKEY_SIZE_BYTES_MAX: usize =
    KEY_SIZE_BYTES_MAX + FIELD_SIZE_BYTES_MAX + meridian_causal::SUBKEY_OVERHEAD_BYTES;

/// Approximate maximum number of subkeys of expired or deleted maps that one log entry deletes or
/// counts. This takes some tens of milliseconds.
pub const SUBKEYS_SWEPT_MAX: usize = 2048;

/// Approximate maximum size of those subkeys, whose values the log entry must read.
pub const SUBKEY_BYTES_SWEPT_MAX: usize = 8 << 20;

/// Maximum size of an encoded causal context. It equals the maximum size of the token in which a
/// client passes a context.
pub const CONTEXT_SIZE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of siblings of a key. A client write that would add more is rejected until the
/// conflict is resolved. Replication and repair are never rejected.
pub const SIBLINGS_MAX: usize = 32;

/// Maximum total size of the values of a key's siblings. A client write that would add more is
/// rejected until the conflict is resolved. All siblings are read together, and gRPC limits
/// messages to 4 MiB by default.
pub const SIBLINGS_BYTES_MAX: usize = 3 << 20;
const _: () = assert!(
    SIBLINGS_BYTES_MAX >= 2 * VALUE_SIZE_BYTES_MAX,
    "the size limit for all versions of a key (SIBLINGS_BYTES_MAX) must be at least twice the size limit for one value"
);

/// Maximum bytes of operations in one log entry. Bounds the time to apply or resend an entry.
pub const ENTRY_BYTES_MAX: usize = 4 << 20;

/// Maximum number of operations in one log entry.
pub const ENTRY_OPS_MAX: usize = 1024;

/// Maximum number of requests in one core that wait for a commit or a read index. Enough for half a
/// second at the highest measured request rate.
pub const WAITERS_MAX: usize = 65_536;

/// Maximum number of keys in one page of a scan.
pub const SCAN_KEYS_MAX: usize = 1000;

/// Maximum size of one page of a scan. A single value always fits.
pub const SCAN_BYTES_MAX: usize = 4 << 20;

/// Bytes of stored records after which a page of a scan, a digest or a backup ends, however few of them it
/// returns. Reading them takes about 0.2 s if they are small.
pub const PAGE_READ_BYTES_MAX: usize = 16 << 20;

/// Like [`PAGE_READ_BYTES_MAX`], for the pages of mirrors, which a core thread builds.
pub const MIRROR_PAGE_READ_BYTES_MAX: usize = 8 << 20;

/// Maximum number of comparisons for which the validation of a transaction's reads runs on the core's own
/// thread.
pub const INLINE_COMPARISONS_MAX: usize = 64;

/// Maximum number of index entries that one key count request visits. This takes a few
/// milliseconds, and a core may have to do it between two iterations of its event loop.
pub const KEY_COUNT_ENTRIES_MAX: usize = 4096;

/// Bytes of writes replicated from other zones that a core proposes to Raft in one turn, unless a
/// higher client write load allows more. This is a few hundred small writes, and delays concurrent
/// requests by a few milliseconds.
pub const MERGE_TURN_BYTES: usize = 64 << 10;

/// Maximum bytes of entries per group whose commands the leader caches until it applies them.
/// Enough for the in-flight entries of a busy group.
pub const PROPOSAL_CACHE_BYTES_MAX: usize = 8 << 20;

/// Age after which a write that has yet to be replicated to another zone counts as backlog.
pub const BACKLOG_AGE_MS: u64 = 1_000;

/// Bytes of writes from other zones that a Raft group may propose for merging, per byte of its own
/// client writes. This is twice what two equally busy zones send, so that the backlog does not grow
/// when all zones are under the same load.
pub const MERGE_BYTES_PER_WRITE_BYTE: usize = 4;

/// How long gets wait for the read that carries them, before they are sent one by one. It is well below
/// [`TOMBSTONE_RETENTION_MS_MIN`], so that a key which is deleted meanwhile still has a stamp.
pub const CARRIER_MS_MAX: u64 = 250;

/// How long they then wait for a follower to apply what its leader has. One that takes longer is lagging.
pub const CARRIER_CATCH_UP_MS_MAX: u64 = 20;

/// The size above which a value ends a batch of gets. The memory of larger responses is counted for each request.
pub const CARRIED_VALUE_BYTES_MAX: usize = 4 << 10;

/// Maximum number of records that one batch of gets reads. The core does nothing else meanwhile.
pub const CARRIED_LOOKUPS_MAX: u64 = 4_096;

/// A key that expires within this time needs a read of its own, so that only its leader's clock decides.
pub const CARRIED_EXPIRY_MARGIN_MS: u64 = 2_000;

/// Maximum combined size of a key and its record in the record cache. A larger record would evict
/// many others. This covers the values below the value log's threshold of 4 KiB.
pub const CACHED_RECORD_BYTES_MAX: usize = 4_608;

/// Bytes of the record cache's capacity that are budgeted for each cache slot. This covers a small
/// record, its key and the slot itself.
pub const RECORD_CACHE_SLOT_BYTES: usize = 256;

/// Minimum interval at which a core's Raft groups replicate committed writes to other zones. It is
/// long enough to batch several writes into one message and one frame, and short compared with the
/// latency between zones.
pub const REPLICATION_INTERVAL_MS: u64 = 4;

/// Maximum time that a Raft leader waits to piggyback a new commit index on an append. It is longer
/// than one event loop iteration under load, and short compared with the lag that follower reads
/// tolerate.
pub const COMMIT_NOTIFY_DELAY_MS: u64 = 3;

/// Target size of a replication message, small enough to be read, sent and received without
/// delaying other work. One write and the rest of its transaction always fit.
pub const REPLICATION_CHUNK_BYTES: usize = 32 << 10;

/// Number of messages (chunks) of replication backlog that are sent to another zone for each chunk
/// that it acknowledges, and in response to any other subscription. Two let the window grow.
pub const BACKLOG_CHUNKS_PER_ACK: usize = 2;

/// Maximum number of chunks of replication backlog that are sent at once. More would stall the core
/// while it reads them.
pub const BACKLOG_BURST_CHUNKS_MAX: usize = 16;

/// The initial window for replication backlog, per shard and zone. It grows by the acknowledged bytes,
/// up to [`REPLICATION_WINDOW_BYTES`]. A large initial window would be read, sent and received in one
/// burst after a partition heals, only to queue at the receiver.
pub const REPLICATION_BACKLOG_BYTES: usize = 256 << 10;

/// The limit of an elastic outbox while a disk of its group is short of space. It still covers a
/// brief interruption, and the changes that are kept for watches.
pub const OUTBOX_TIGHT_BYTES: u64 = 32 << 20;

/// Maximum bytes of writes in one replication message. A single write always fits.
pub const REPLICATION_BATCH_BYTES_MAX: usize = 2 << 20;

/// Maximum number of appends in flight to one member. The groups of a core whose members are far behind
/// share this number, and each gets at most half.
pub const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// Size from which an append to a member that is far behind takes no more entries. Together with their
/// number, it keeps a core's catch-up at 16 MiB in flight, which a link's queue can hold.
pub const CATCH_UP_APPEND_BYTES: u64 = 256 << 10;

/// Ticks for which log entries that were read ahead wait to be sent. They amount to one window of appends,
/// which a link of 10 Mbit/s carries in this time.
pub const READ_AHEAD_TICKS_MAX: usize = 200;

/// Interval at which an idle core checks whether a background read has finished. A warm read of one page
/// of a Raft snapshot takes about as long.
pub const BACKGROUND_READ_POLL_MS: u64 = 2;

/// Size of a log below which its appends need no such limit.
pub const CATCH_UP_LOG_BYTES_MIN: u64 = 4 << 20;

/// Number of log entries by which a member may trail and still count as caught up, so that it may vote,
/// lead or be waited for. So few arrive almost immediately.
pub const CAUGHT_UP_ENTRIES: u64 = 64;

/// Age of the entries that such a member may lack, however many they are. A busy group has more than
/// [`CAUGHT_UP_ENTRIES`] in flight during one round trip.
pub const CAUGHT_UP_MS: u64 = 300;

/// Lag from which a member, a zone or a mirror's copy is reported as catching up. It is above any round
/// trip, and above the delay of a congested link.
pub const CATCH_UP_LAG_MS_MIN: u64 = 3_000;

/// Maximum bytes of replicated writes that may be unacknowledged, per shard and destination zone.
/// Covers 140 ms at 15 MB/s per shard.
pub const REPLICATION_WINDOW_BYTES: usize = 4 << 20;

/// Size up to which the value of a request or response does not count toward the memory budget. The
/// limits on the number of requests bound those, and small requests keep working while large ones are
/// rejected.
pub const UNCOUNTED_VALUE_BYTES_MAX: usize = 1 << 10;

/// Number of keys in a range whose hash anti-entropy compares.
pub const ANTI_ENTROPY_RANGE_KEYS: usize = 256;

/// Size of the hash of one key in a range that differs. A false match would lose a write, and has a
/// probability of 2^-72 per differing key.
pub const ANTI_ENTROPY_KEY_HASH_BYTES: usize = 10;

/// Maximum number of key hashes in one anti-entropy message. It also bounds the local keys that one join
/// visits.
pub const ANTI_ENTROPY_KEY_HASHES_MAX: usize = 32_768;

/// Maximum number of differing keys in one anti-entropy message. At a round trip of 100 ms, they arrive
/// about as fast as a group applies them.
pub const ANTI_ENTROPY_DIFFERENCES_MAX: usize = 4_096;

/// Bytes of records from which a message of range hashes is full. Reading and hashing them occupies a
/// core for about 10 ms.
pub const ANTI_ENTROPY_HASHED_BYTES_MAX: usize = 8 << 20;

/// Maximum number of consecutive differing ranges that anti-entropy fetches with one request, if the
/// sender cannot compare single keys. Each request costs a round trip, but reading the ranges occupies a
/// core.
pub const ANTI_ENTROPY_FETCH_RANGES: usize = 4;

/// Number of keys that an anti-entropy round may have proposed and not applied before it
/// waits. Applying them takes a few milliseconds, for which client requests are delayed.
pub const ANTI_ENTROPY_WINDOW_RECORDS: usize = 256;

/// The pause of a round after each window while compactions are behind, because the engine would
/// otherwise stall all writes of the node. The round still ends if they never catch up.
pub const ANTI_ENTROPY_PAUSE_MS: u64 = 500;

/// Number of fetched and not yet proposed keys at which an anti-entropy round stops
/// fetching. It is one page of keys, so that the next page travels while this one is applied.
pub const ANTI_ENTROPY_QUEUE_RECORDS: usize = ANTI_ENTROPY_FETCH_RANGES * ANTI_ENTROPY_RANGE_KEYS;

/// Bytes that count as one record toward the two limits above, so that they also bound the memory
/// that large values use.
pub const ANTI_ENTROPY_BYTES_PER_RECORD: usize = 4 << 10;

/// Op ids that count as one key toward those limits. Each key is a record of the store, whereas the op
/// ids of a log entry share one.
pub const ANTI_ENTROPY_OP_IDS_PER_RECORD: usize = 3;

/// Number of anti-entropy rounds per core that get full pages and windows. More rounds divide that total.
pub const ANTI_ENTROPY_FULL_SHARES: usize = 3;

/// Number of rounds from which their pages and windows stop shrinking, because smaller log entries would
/// cost more than their records.
pub const ANTI_ENTROPY_SHARES_MAX: usize = 48;

/// Maximum number of range hashes in one anti-entropy message.
pub const ANTI_ENTROPY_RANGES_MAX: usize = 64;

/// Maximum bytes of key states in one anti-entropy message. A single key always fits.
pub const ANTI_ENTROPY_STATES_BYTES_MAX: usize = 2 << 20;

/// Maximum number of op ids that are scanned for one anti-entropy message. A zone that was only
/// briefly unreachable already has the writes of most of them, and the scan must not keep the core
/// busy.
pub const ANTI_ENTROPY_OP_IDS_MAX: usize = 32_768;

/// Maximum bytes of records in one page of a Raft snapshot.
pub const SNAPSHOT_PAGE_BYTES_MAX: usize = 1 << 20;

/// The number of such pages that a bulk copy collects into one table. Smaller tables mean more files to keep
/// open. Larger ones take more disk space while they are staged, and delay the next log entry for longer.
pub const TABLE_PAGES: usize = 32;

/// The number of pages that may wait in memory for a load, per replica. The load then always has work.
pub const WAITING_PAGES_MAX: usize = 8;

/// The size from which a record is not copied in a packed page. Its value would be written to the value log
/// twice, with the page and on its own.
pub const PLAIN_RECORD_BYTES_MAX: usize = 4 << 10;

/// Maximum number of pages of one Raft snapshot in flight. This allows 80 MB/s at a round-trip time of
/// 100 ms.
pub const SNAPSHOT_WINDOW_PAGES: usize = 8;

/// Number of pages in flight that the Raft snapshots of one core share. It bounds their memory, and
/// leaves most of a link's queue to other traffic.
pub const SNAPSHOT_PAGES_IN_FLIGHT_MAX: usize = 16;

/// The pause of a Raft snapshot, or of a mirror's full copy, after each write while compactions are behind.
/// Pages arrive faster than they are compacted, and the engine would then stall all writes of the node.
/// It is shorter than the time after which the sender closes an unused view.
pub const SNAPSHOT_PAUSE_MS: u64 = 3_000;
const _: () = assert!(SNAPSHOT_PAUSE_MS < VIEW_LINGER_MS_MAX);

/// Maximum number of views that a core keeps open for Raft snapshots and anti-entropy combined. An
/// open view keeps old files on disk.
pub const VIEWS_MAX: usize = 32;

/// Time without requests after which a storage snapshot that is read page by page, such as for a
/// Raft snapshot or anti-entropy, is closed.
pub const VIEW_IDLE_MS_MAX: u64 = 30_000;

/// Time without requests after which the view of a paged transfer is closed once its last page has
/// been sent. It is long enough to resend that page and for the receiver to finish. With the normal
/// idle timeout, a node that needs many views in sequence, such as after a disk loss, would wait
/// for free slots. It also applies to a Raft snapshot that no follower has begun to fetch.
pub const VIEW_LINGER_MS_MAX: u64 = 5_000;

/// Maximum time that a remote hybrid clock may be ahead. The local clock does not follow one that
/// is further ahead.
pub const CLOCK_AHEAD_MS_MAX: u64 = 60_000;

/// Maximum retention period of versions that lost a last-writer-wins conflict. A limit of one year
/// keeps an unattended keyspace from filling up with them.
pub const KEEP_LOSERS_MS_MAX: u64 = 366 * 24 * 60 * 60 * 1000;

/// Maximum number of conflicting keys that a leader scans in one pass for versions that lost a
/// last-writer-wins conflict and whose retention period has ended.
pub const LOSER_SCAN_KEYS_MAX: usize = 256;

/// Maximum number of keys whose tombstones a leader compares with other zones at a time. Each costs
/// one read in every zone.
pub const TOMBSTONE_CHECK_KEYS_MAX: usize = 128;

/// Interval between those comparisons. It is long, because they repeat for as long as a delete is in
/// conflict with a write, and rarely find a difference.
pub const TOMBSTONE_CHECK_INTERVAL_MS: u64 = 5_000;

/// Minimum time for which a tombstone is kept. A key without a record has therefore been absent for this
/// long, which lets a transaction without locks validate that a key has stayed absent.
pub const TOMBSTONE_RETENTION_MS_MIN: u64 = 2_000;

/// Maximum number of tombstones that one operation drops.
pub const TOMBSTONES_DROPPED_MAX: usize = 512;

/// The bytes of a key that are stored with the result of a write, which bounds the cost of long keys. The erasure
/// of a longer prefix also discards the results of other keys that begin with the same bytes.
pub const RESULT_KEY_BYTES_MAX: usize = 64;

/// Maximum number of traces that one operation of an erasure removes. Applying it takes about a millisecond.
pub const ERASURE_OP_TRACES_MAX: usize = 128;

/// Maximum size of the traces that an erasure lists per shard and round. The next round finds the others.
pub const ERASURE_LISTED_BYTES_MAX: usize = 8 << 20;

/// The number of rounds of an erasure that must find new writes before it gives up. Fewer can be writes that
/// were in flight when their writers stopped.
pub const ERASURE_WRITTEN_ROUNDS_MAX: u32 = 10;

/// The time without progress after which an erasure gives up. It exceeds all timeouts of the steps that it waits for.
pub const ERASURE_STALL_MS: u64 = 120_000;

/// Maximum size of a shard's op id records, including their results. Beyond it, the oldest are
/// evicted. A million op ids without large results need less than half of it.
pub const OP_ID_BYTES_MAX: usize = 256 << 20;

/// Maximum size of the reads that a transaction stores with its op id, for retries. Every replica of
/// the anchor shard writes them. It fits a few thousand counters.
pub const TRANSACTION_STORED_READS_BYTES_MAX: usize = 256 << 10;

/// Maximum number of log indexes whose op ids one operation evicts. It is applied as well as
/// proposed, so it must be equal in all releases.
pub const OP_ID_EVICTIONS_MAX: usize = 512;

/// Maximum number of shards in a keyspace. Each shard is one Raft group per zone.
pub const SHARDS_MAX: u16 = 256;

/// Maximum number of keyspaces in a cluster. Each keyspace has groups on every node.
pub const KEYSPACES_MAX: usize = 256;

/// Maximum number of old copies of one keyspace that a zone retains. Each alter adds one while the
/// zone is down, and all but the first are normally empty.
pub const RETAINED_COPIES_MAX: usize = 8;

/// Maximum number of users, excluding deleted ones. A change to a role visits every user.
pub const USERS_MAX: usize = 1_000;

/// Maximum number of grants in one role. Every request is checked against them.
pub const GRANTS_MAX: usize = 64;

/// Maximum size of a user or role name. It equals the limit for a name in a certificate.
pub const USER_NAME_BYTES_MAX: usize = 63;

/// Maximum total size of all users and roles, including deleted names. They are stored in one
/// record, which every change rewrites.
pub const USERS_BYTES_MAX: usize = 1 << 20;

/// Maximum number of comparisons and actions in one transaction. Bounds the time for which applying
/// its entry blocks the group.
pub const TRANSACTION_OPERATIONS_MAX: usize = 65_536;

/// Maximum total size of the keys, values and contexts in one transaction. A transaction is one log
/// entry in each of its shards, and is replicated to other zones as one unit.
pub const TRANSACTION_BYTES_MAX: usize = 2 << 20;

/// Maximum number of keys in a range that a transaction reads. The entire range is validated at
/// commit.
pub const RANGE_KEYS_MAX: usize = 1000;

/// Maximum number of committed transactions that wait for other zones, per core. At a round trip of 100 ms,
/// it allows for more transactions per second than a core commits.
pub const LEVEL_WAITS_MAX: usize = 8_192;

/// Number of writes of multi-shard transactions that a shard logs for each incarnation, to find torn
/// transactions after a loss. They take about 1 MB, and cover a minute at 270 such writes per second.
pub const TRANSACTION_LOG_WRITES: u64 = 16_384;

/// Size of a page of that log, which a core reads without interruption.
pub const TRANSACTION_LOG_PAGE_BYTES: usize = 128 << 10;

/// Number of logged writes per lost zone that a search for torn transactions holds in memory.
pub const TORN_SEARCH_WRITES_MAX: u64 = 262_144;

/// Number of lost incarnations that the catalog records for each shard of a keyspace, on average.
pub const LOST_WRITERS_PER_SHARD: usize = 8;

/// Time by which one shard is assumed to commit its part of a transaction later than another, at most. It
/// matters only to a search for torn transactions whose records do not reach back far enough.
pub const RESOLUTION_MS_MAX: u64 = 10_000;

/// Maximum duration of the prepare phase of a transaction. Bounds how long keys stay locked while
/// the coordinator is alive.
pub const PREPARE_MS_MAX: u64 = 1_000;

/// Time after which a shard that has prepared its part of a transaction queries the anchor shard,
/// which stores the decision to commit or abort, for that decision.
pub const QUERY_OUTCOME_AFTER_MS: u64 = 250;

/// Maximum number of transactions that one core coordinates concurrently.
pub const COORDINATIONS_MAX: usize = 16_384;

/// Maximum number of prepared transactions per shard. Each is kept in memory with its locks.
pub const PREPARED_TRANSACTIONS_MAX: usize = 4096;

/// Maximum number of views that one core keeps open for read-only transactions.
pub const READ_VIEWS_MAX: usize = 1024;

/// Lifetime of a view, unless a mirror or a backup that reads it extends it. An open view keeps old
/// versions on disk.
pub const VIEW_MS_MAX: u64 = 30_000;

/// Maximum time that write acknowledgments are delayed while a view opens. After that, the view is
/// abandoned. See also [`MULTI_ZONE_BARRIER_MS_MAX`].
pub const VIEW_BARRIER_MS_MAX: u64 = 50;

/// Time for which a core allows views [`MULTI_ZONE_BARRIER_MS_MAX`] after a confirmation has arrived too late.
/// On busy nodes, no view, backup or mirror's cut could open otherwise.
pub const VIEW_BARRIER_EXTENSION_MS: u64 = 30_000;

/// Maximum size of a lease name. The name prefixes the index entry of every key that is attached to
/// the lease.
pub const LEASE_NAME_BYTES_MAX: usize = 1024;

/// Minimum TTL of a lease. The holder renews the lease several times per TTL, over the network.
pub const LEASE_TTL_MS_MIN: u64 = 100;

/// Maximum TTL of a lease. A holder that has failed blocks other clients for this long.
pub const LEASE_TTL_MS_MAX: u64 = 3_600_000;

/// Maximum number of leases per shard. The leader keeps their deadlines in memory.
pub const LEASES_MAX: usize = 65_536;

/// Maximum number of requests that wait for the leases of one shard.
pub const LEASE_WAITERS_MAX: usize = 4096;

/// How long before its deadline a request that waits for a lease fails with `LEASE_HELD`. The
/// margin lets the response reach a forwarding node before that node times out.
pub const LEASE_WAIT_MARGIN_MS: u64 = 100;

/// Maximum number of leases that one log entry ends.
pub const LEASES_ENDED_MAX: usize = 64;

/// Maximum number of attached keys that one operation deletes after their lease has ended. Later
/// operations delete the rest.
pub const LEASED_KEYS_DELETED_MAX: usize = 512;

/// Maximum bytes of lease records in one page that an altered keyspace hands over to the keyspace
/// that replaces it. Together with the page's op ids, they fit in one log entry.
pub const HANDOVER_LEASE_BYTES_MAX: usize = 512 << 10;

/// Maximum number of op ids that are scanned for one page of the handover. Every new group of every zone
/// polls at once, so a page must take only a few milliseconds.
pub const HANDOVER_OP_IDS_MAX: usize = 8_192;

/// The bytes of op id records at which a page of the handover is full. A page must cross a slow link
/// before the deadline of its request.
pub const HANDOVER_OP_ID_BYTES_MAX: usize = 512 << 10;

/// Maximum number of leases that a shard checks in one pass, when it asks other shards whether the
/// leases to which its keys are attached have ended.
pub const LEASES_CHECKED_MAX: usize = 256;

/// Number of versions that a core expires plus tombstones that it examines in one tick. This takes
/// a few milliseconds, which bounds the delay for clients even if many keys expire simultaneously.
pub const CLEANUP_PER_TICK: usize = 150;

/// Number of records of an earlier release whose size one log entry counts. That takes under a millisecond,
/// and one entry per tick counts 10,000 records of each shard per second.
pub const SIZE_COUNT_PAGE_RECORDS: usize = 512;

/// Size of the records at which such an entry stops early.
pub const SIZE_COUNT_PAGE_BYTES: usize = 4 << 20;

/// Number of additional records that each kind of cleanup may handle for each write, while it has a
/// backlog. One would only keep the backlog from growing.
pub const CLEANUP_PER_WRITE: usize = 2;

/// Maximum number of those additional records in one round of a shard. This allows 80,000 per second,
/// or 25,000 if a commit takes 150 ms.
pub const CLEANUP_CREDIT_MAX: usize = 4096;

/// Maximum number of versions that one operation expires.
pub const EXPIRE_KEYS_MAX: usize = 512;

/// Maximum time that a strongly consistent operation on a multi-zone group waits for other zones. A
/// partitioned node must return an error within one second, and deadlines are checked once per
/// tick. It allows for a slow disk, and is extended to [`REQUEST_ROUND_TRIPS`] on long links.
pub const MULTI_ZONE_WAIT_MS_MAX: u64 = 900;

/// The round trips between zones for which a request may wait. A forwarded transaction on several shards
/// takes four.
pub const REQUEST_ROUND_TRIPS: u64 = 6;

/// The longest supported round trip between two zones. Timeouts follow the measured round trip up to
/// twice this value, which is the length of a path through a third zone. At this limit, a transaction on
/// several shards still fits in one attempt of a client with the default timeout.
pub const ROUND_TRIP_MS_MAX: u64 = 600;

/// Maximum time that write acknowledgments are delayed while a consistent snapshot opens whose
/// shards are in several zones. It replaces [`VIEW_BARRIER_MS_MAX`], and allows for three
/// intercontinental round trips.
pub const MULTI_ZONE_BARRIER_MS_MAX: u64 = 550;

/// Replaces [`MULTI_ZONE_BARRIER_MS_MAX`] on long links. Each of a view's two phases takes up to two.
pub const BARRIER_ROUND_TRIPS: u64 = 4;

const _: () = assert!(
    VALUE_SIZE_BYTES_MAX + CONTEXT_SIZE_BYTES_MAX + KEY_SIZE_BYTES_MAX
        < REPLICATION_BATCH_BYTES_MAX
);
const _: () = assert!(REPLICATION_BATCH_BYTES_MAX <= ENTRY_BYTES_MAX);
const _: () = assert!(REPLICATION_CHUNK_BYTES <= REPLICATION_BATCH_BYTES_MAX);
const _: () = assert!(TRANSACTION_BYTES_MAX + REPLICATION_BATCH_BYTES_MAX <= ENTRY_BYTES_MAX);

/// Minimum interval between two cuts. Each cut is a round of coordination across all shards.
pub const MIRROR_INTERVAL_MS_MIN: u64 = 100;

/// Maximum interval between two cuts. A mirror that is more than a day old is only a backup, and it
/// delays the garbage collection of tombstones.
pub const MIRROR_INTERVAL_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Minimum value of a keyspace's replication lag limit. A single round trip across a continent
/// would exceed a lower limit.
pub const MAX_LAG_MS_MIN: u64 = 100;

/// How long before its deadline a request that waits for other zones stops waiting, and responds
/// with the consistency level that it has reached. The margin lets the response reach a forwarding
/// node before that node times out.
pub const RESPONSE_MARGIN_MS: u64 = 100;

/// Additional time by which a waiting request responds before its deadline if the node that
/// forwarded it may be in another zone. It covers the transit time of both the request and the
/// response, because the forwarding node's timeout started before the request arrived here.
pub const CROSS_ZONE_MARGIN_MS: u64 = 200;

/// Maximum number of multi-zone reads in flight in one core. Each holds the sibling sets of one
/// key.
pub const ZONE_READS_MAX: usize = 4096;

/// Maximum number of writes per shard that are throttled because another zone lags too far behind.
/// Enough for half a second of a shard's load.
pub const THROTTLED_WRITES_MAX: usize = 4096;
/// Maximum number of open cuts per keyspace: one that slow zones are still receiving, and a newer
/// one for the other zones. A cut that is kept for a zone that has lost contact does not count.
pub const CUTS_OPEN_MAX: usize = 2;

/// Time after which a cut that no zone is receiving is closed. An open cut keeps old versions on
/// disk.
pub const CUT_IDLE_MS: u64 = 4_000;

/// Time for which a partly received cut stays open for a zone that has lost contact, unless disk space
/// is short or a purge waits for it. It covers a restart or a failover of the link.
pub const CUT_RESUME_MS: u64 = 10 * 60 * 1000;

/// Bytes of a cut that a zone must have received for it to be kept open. Sending less again costs less
/// than serving an outdated cut first.
pub const CUT_RESUME_BYTES_MIN: u64 = 512 << 10;

/// If no mirror zone has made contact for this long, the home zone stops taking snapshots for its
/// mirrors, because no zone would receive them.
pub const MIRROR_CONTACT_TIMEOUT_MS: u64 = 10_000;

/// Maximum number of operator requests that wait for the mirrors of one keyspace.
pub const MIRROR_WAITERS_MAX: usize = 64;

/// Maximum bytes of keys and records in one page for a mirror. A single record always fits.
pub const MIRROR_PAGE_BYTES: usize = 1 << 20;

/// Maximum number of records that are visited for one mirror page. Bounds how long building the
/// page blocks the core.
pub const MIRROR_PAGE_VISITS: usize = 16_384;

/// Maximum number of listed keys that are looked up for one mirror page. It is about a full page of
/// small records, which were written recently and are therefore likely to be cached.
pub const MIRROR_PAGE_LOOKUPS: usize = 8_192;

/// Maximum number of generations whose lists of changes are merged for a mirror's other replica. Each
/// costs a seek per page, so for more of them the shard is scanned.
pub const MIRROR_LISTED_GENERATIONS_MAX: usize = 256;

/// Maximum number of concurrent page fetches per core in a mirror zone. Together with the page
/// size, this bounds their memory use.
pub const MIRROR_FETCHES_MAX: usize = 8;

/// Number of consecutive failed page fetches after which a mirror abandons the snapshot that it is
/// copying.
pub const MIRROR_FETCH_FAILURES_MAX: u32 = 5;

/// Replaces [`MIRROR_FETCH_FAILURES_MAX`] once a mirror has stored pages of the snapshot. The retries
/// outlast the time in which a failed link is detected, after which failures do not count.
pub const MIRROR_RESUME_FAILURES_MAX: u32 = 50;

/// Maximum number of keys whose old versions a mirror deletes in one event loop iteration.
pub const MIRROR_SWEEP_KEYS: usize = 1024;

/// Maximum number of scans for those keys, which take a few milliseconds together. It applies for each
/// generation that waits for cleanup, so that a mirror that falls behind cleans up faster.
pub const MIRROR_SWEEP_SCANS: u64 = 128;

/// Bytes of other records after which such a scan ends, instead of continuing to the next key. Reading
/// them costs a fraction of a new scan.
pub const MIRROR_SWEEP_GAP_BYTES: usize = 2 << 10;

/// Minimum interval at which a mirror zone polls the home zone for a new snapshot.
pub const MIRROR_POLL_MS_MIN: u64 = 50;

/// Maximum interval at which a mirror zone polls the home zone for a new snapshot. The home zone
/// relies on being polled.
pub const MIRROR_POLL_MS_MAX: u64 = 1_000;

const _: () = assert!(2 * MIRROR_POLL_MS_MAX < MIRROR_CONTACT_TIMEOUT_MS);
const _: () = assert!(CUT_IDLE_MS < VIEW_MS_MAX && 3 * MIRROR_POLL_MS_MAX < CUT_IDLE_MS);

/// How long a mirror's replica keeps the generation that the shard's other replica last had, after
/// that replica's last request. A node that returns in time copies only the changes, and a later
/// one copies the shard in full. Every version that is written meanwhile stays on disk.
pub const MIRROR_CATCH_UP_WINDOW_MS: u64 = 10 * 60 * 1000;

/// Maximum time that a forwarded read waits for one replica in the same zone before it is sent to
/// the next. It is far above a round trip within a zone, and well below a client's deadline.
pub const REPLICA_ATTEMPT_MS_MAX: u64 = 1_000;

/// Maximum number of concurrent leadership transfers per core. Each transfer briefly blocks the
/// writes of its group.
pub const LEADER_TRANSFERS_MAX: usize = 16;

/// Maximum number of keys per shard that are listed as having recovered writes: those that a former
/// home zone delivers after a mirror was promoted in its place. Further keys are only counted. A
/// shard accepts this many writes in several seconds at its full rate.
pub const RECOVERED_KEYS_MAX: u64 = 65_536;

/// Maximum number of writes to one key that are listed as recovered from a former home zone after a
/// failover. It equals the sibling limit.
pub const RECOVERED_WRITES_MAX: usize = SIBLINGS_MAX;

/// Maximum number of keys in one page of the list of writes that were recovered from a former home
/// zone after a failover.
pub const RECOVERED_PAGE_KEYS: usize = 1024;

/// Number of keys per hashed range when a zone starts to mirror a keyspace of which it already has
/// data. If the hash of a range differs, this many keys are transferred.
pub const DELTA_RANGE_KEYS: usize = 256;

/// Maximum number of key ranges whose hashes a new mirror sends in one request, to skip data that
/// its zone already has. Bounds how long hashing them blocks the core.
pub const DELTA_RANGES_MAX: usize = 16;

/// Maximum bytes of records in the key ranges whose hashes a new mirror sends in one request, not
/// counting the last record. The records are copied in one batch.
pub const DELTA_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of keys in a shard's log of deletions since the last backup: about 250,000 keys of
/// 30 bytes. Beyond that, the next backup copies the shard in full, which costs less than going
/// through that many deletions in an idle shard.
pub const DELETION_LOG_BYTES_MAX: u64 = 8 << 20;

/// Maximum bytes of records in one page of a backup. A single record always fits.
pub const BACKUP_PAGE_BYTES: usize = 2 << 20;

/// Maximum number of records that are visited for one page of a backup. Bounds the time to build
/// the page.
pub const BACKUP_PAGE_VISITS: usize = 65_536;

/// Maximum number of a shard's changes that are scanned for one cache invalidation. A cache that is
/// further behind is cleared entirely, which is cheaper for the nodes.
pub const INVALIDATION_CHANGES_MAX: u64 = 4096;

/// Maximum bytes of changes that are read for one cache invalidation. A single change always fits.
pub const INVALIDATION_READ_BYTES_MAX: usize = 4 << 20;

/// Maximum bytes of keys that a shard lists in one cache invalidation.
pub const INVALIDATION_KEY_BYTES_MAX: usize = 256 << 10;

/// Maximum number of groups in the cluster that change members concurrently because nodes are added
/// or removed. Each sends its entire state to a new replica, in addition to serving clients.
pub const GROUPS_MOVING_MAX: usize = 4;

/// Default downtime after which a node is marked as dead. It exceeds the time of a reboot, so that a
/// reboot copies no data.
pub const DEAD_AFTER_MS_DEFAULT: u64 = 600_000;

/// Minimum downtime after which a node may be marked as dead. Reachability is checked once a second,
/// and a recovered link counts as down for five checks.
pub const DEAD_AFTER_MS_MIN: u64 = 5_000;

/// At most one in this many nodes of a zone, rounded up, is marked as dead. This bounds the growth of
/// the data on the remaining nodes.
pub const DEAD_SHARE_DIVISOR: usize = 3;

/// The bytes that a scrub reads with one view. It bounds the time for which a view is open, and the
/// list of hashes that one replica sends to another.
pub const SCRUB_SLICE_BYTES: u64 = 1 << 20;

/// The cost of each record in addition to its size, so that a scrub of small records is limited by the
/// CPU time that it takes.
pub const SCRUB_RECORD_BYTES: u64 = 64;

/// Minimum time between two automatic rebuilds of a node. Damage that recurs sooner suggests a failing
/// disk.
pub const REBUILD_INTERVAL_MS_MIN: u64 = 7 * 86_400_000;

/// Maximum duration of a maintenance hold, so that a forgotten hold does not disable repair for good.
pub const HOLD_MS_MAX: u64 = 30 * 86_400_000;

/// Duration of the maintenance hold that a node gets when it is prepared for a restart.
pub const RESTART_HOLD_MS: u64 = 3_600_000;

/// Maximum number of mirrors that relocate to other nodes concurrently. Each delays its next
/// snapshot until the new nodes have the current one.
pub const MIRRORS_MOVING_MAX: usize = 4;

/// Maximum number of nodes in a cluster. Every node replicates the catalog and connects to every
/// other node.
pub const NODES_MAX: usize = 256;

/// Maximum number of zones in a cluster. A version vector has an entry for each zone that writes.
pub const ZONES_MAX: usize = 64;

/// The size of the name of a keyspace, index, zone or node. It equals the limit for a label of a host name.
pub const NAME_BYTES_MAX: usize = 63;

/// Minimum bandwidth that a cap or an injected fault may set, in bits per second. The largest
/// replication message takes 17 s at this rate.
pub const BANDWIDTH_BITS_PER_S_MIN: u64 = 1_000_000;

/// Delay of the bulk traffic to a zone above which each shard keeps only one chunk of writes in
/// flight to it. It exceeds any round trip, so the link stays busy, and it bounds how long one
/// keyspace's backlog delays the replication of others.
pub const LINK_CONGESTED_MS: u64 = 500;

/// Time for which the grantor of a read lease counts toward a commit only together with the holder.
/// It ends before the first election after a leader's failure, so leases do not delay a failover.
pub const READ_LEASE_PROMISE_MS: u64 = 500;

/// Time for which the holder of a read lease uses it, counted from its request. It ends before the
/// grantor's promise if both clocks run within 5 % of the true rate.
pub const READ_LEASE_MS: u64 = 450;
const _: () = assert!(READ_LEASE_MS * 105 < READ_LEASE_PROMISE_MS * 95);

/// Time beyond one round trip for which a replica tries to serve a linearizable read itself. The
/// rest of [`MULTI_ZONE_WAIT_MS_MAX`] remains for sending the read to the leader.
pub const LOCAL_READ_WAIT_MS_MAX: u64 = 250;

/// Time before a version's expiry from which only the leader serves linearizable reads of it. The
/// nodes' agreed clocks differ by less, so an expired key cannot reappear in another zone.
pub const EXPIRY_MARGIN_MS: u64 = 3_000;

/// Number of recent write times that a group remembers for entries that it has discarded although
/// a zone is missing them. They bound the lag of a zone that advances among those entries.
pub const WRITE_TIME_SAMPLES_MAX: usize = 16;

/// Election timeouts for which a core remembers the last pulse of a peer. It exceeds the longest timeout of
/// a group whose replicas are far apart.
pub const PULSE_MEMORY_TIMEOUTS: usize = 120;

/// The longest time between two ticks of a resting replica, and between two heartbeats of its leader. It
/// bounds the delay of cleanup, and the effect of a lost wake-up.
pub const REST_MS_MAX: u64 = 10_000;

/// The resting replicas that a core ticks per second, until each waits for [`REST_MS_MAX`]. A core with
/// fewer replicas ticks each once per second.
pub const RESTING_TICKS_PER_S: u64 = 64;

/// The changes that a successor examines for one page of the history that it inherits.
pub const INHERITED_PAGE_CHANGES: u64 = 4_096;

/// The size of each writer's records in such a page. A watcher reads a whole page at a time.
pub const INHERITED_PAGE_BYTES: usize = 256 << 10;

/// How long a successor waits for its predecessor to log the expiries that were due at the copy. It is bounded because
/// nothing expires while the clocks disagree, and an alter must still finish.
pub const INHERITED_EXPIRY_WAIT_MS: u64 = 10_000;

/// The time for which a reservation delays other writes to its key, in addition to `RESERVATION_ROUND_TRIPS`. It must
/// cover the holder's own work, and is the delay that a dead client causes.
pub const RESERVATION_MS: u64 = 500;

/// The round trips between zones that a holder may take for its reads and its commit.
pub const RESERVATION_ROUND_TRIPS: u64 = 6;

/// The requests that wait for reserved keys on one core. Further ones proceed without a turn.
pub const RESERVATION_WAITERS_MAX: usize = 4_096;

/// The secondary indexes of a keyspace. Each adds work to every write under its prefix.
pub const INDEXES_MAX: usize = 8;

/// The fields of an index. With [`INDEX_VALUE_BYTES_MAX`], it bounds the size of an entry.
pub const INDEX_FIELDS_MAX: usize = 4;

/// The size of an index's prefix, and of each of its paths. A shard writes the definitions with its metadata, in
/// every turn.
pub const INDEX_DEFINITION_PART_BYTES_MAX: usize = 256;

/// The names in the path of an indexed field. The JSON at each level is parsed again.
pub const INDEX_PATH_NAMES_MAX: usize = 8;

/// The size of an indexed value. It is below that of a value in the value log, so the damage of a map's field never
/// changes a term. Changing it needs a feature level.
pub const INDEX_VALUE_BYTES_MAX: usize = 256;

/// The terms of one version in one index, which bounds the entries that a write adds. Changing it needs a feature
/// level.
pub const INDEX_TERMS_MAX: usize = 64;

/// The keys that the leaders on one core add to unfinished indexes per tick. Requests wait for such a step.
pub const INDEX_BUILD_KEYS_PER_TICK: usize = 1_024;

/// The size of the records that count as one key toward [`INDEX_BUILD_KEYS_PER_TICK`].
pub const INDEX_BUILD_KEY_BYTES: usize = 1_280;

/// The bytes that each entry of a query adds toward [`PAGE_READ_BYTES_MAX`], for its lookup or seek.
pub const INDEX_LOOKUP_BYTES: usize = 1_024;
