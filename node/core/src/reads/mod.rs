//! Executes read queries on one shard, against a storage engine or a snapshot of it.
//!
//! This is the last step of a read. The core decides when a read may be served, and any later state
//! of the engine is then valid for it.
//!
//! The query functions never wait or forward, and each call reads a single shard. `levels`
//! implements the read levels that have to wait, `get_rounds` serves batches of gets,
//! and `merge_scan_pages` combines the pages of a
//! keyspace's shards.

pub(crate) mod backup_delta;
pub mod changed_keys;
pub mod feed;
mod feed_cursors;
pub mod feed_position;
mod feed_states;
mod field_conflicts;
pub(crate) mod get_rounds;
mod history;
pub(crate) mod index_query;
mod key_count;
pub(crate) mod levels;
pub mod merge_scan_pages;
pub mod metadata;
pub mod watch;
mod watch_event;

mod digest;
mod invalidation;
mod scan;

pub use merge_scan_pages::{merge_pages, skip_listed_directories};
pub use scan::dir_of;

use meridian_causal::MemberOp;
use meridian_storage::Read;

use crate::api::field_selection::FieldSelection;
use crate::api::request::{Query, ReadResult};
use crate::catalog::Sharding;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::shard::leases;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::shard::replication::recovered_writes;
use crate::shard::transactions::{conditions, range_reads};
use crate::store::keys::{ShardMetaKey, ShardPrefix};

/// Executes `query` on a keyspace. A version counts as expired only once its
/// expiry is logged.
pub fn serve(
    read: &dyn Read,
    keyspace: KeyspaceId,
    sharding: Sharding,
    query: &Query,
) -> Result<ReadResult, Error> {
    serve_at(read, keyspace, sharding, query, None)
}

/// Executes `query` like `serve`, but also hides versions whose expiry time has passed at
/// `expired_by_ms`, even if the expiry is not logged yet.
pub(crate) fn serve_at(
    read: &dyn Read,
    keyspace: KeyspaceId,
    sharding: Sharding,
    query: &Query,
    expired_by_ms: Option<u64>,
) -> Result<ReadResult, Error> {
    let place = |shard: ShardId| ShardPrefix { keyspace, shard };
    let reader = |shard: ShardId| LogicalKeyReader {
        expire_at_ms: expired_by_ms,
        ..LogicalKeyReader::as_logged(read, place(shard))
    };
    let reader_of = |key: &[u8]| reader(sharding.shard_of(key));
    match query {
        Query::Get { key } => reader_of(key).load(key).map(ReadResult::Key),
        Query::Scan {
            shard,
            from,
            to,
            limit,
            filter,
            keys_only,
        } => {
            let scan = scan::ShardScan {
                from,
                to: to.as_deref(),
                limit: *limit,
                filter: *filter,
                keys_only: *keys_only,
            };
            scan.read_page(reader(*shard))
        }
        Query::Index(query) => index_query::read_page(reader(query.shard), query),
        Query::Digest { shard } => digest::serve_whole(read, place(*shard)),
        Query::DigestPage { shard, from } => digest::serve_page(read, place(*shard), from),
        Query::StampedGet { key } => read_key(reader_of(key), key, None, true),
        Query::Fields {
            key,
            selection,
            is_stamped,
        } => read_key(reader_of(key), key, Some(selection), *is_stamped),
        Query::Reserving {
            key, is_stamped, ..
        } => read_key(reader_of(key), key, None, *is_stamped),
        Query::LeasePage { shard, from } => {
            leases::read_page(read, place(*shard), from).map(ReadResult::LeasePage)
        }
        Query::Metadata { key } => metadata::read(reader_of(key), key),
        Query::Range {
            shard,
            from,
            to,
            limit,
        } => range_reads::read_page(read, place(*shard), (from, to.as_deref()), *limit),
        Query::Validate { shard, compare } => {
            conditions::all_hold(read, place(*shard), compare).map(ReadResult::Validated)
        }
        Query::Leases { shard, names } => names
            .iter()
            .map(|name| leases::load(read, place(*shard), name))
            .collect::<Result<_, _>>()
            .map(ReadResult::Leases),
        Query::RecoveredWrites { shard, from } => {
            recovered_writes::read_page(read, place(*shard), from)
        }
        Query::Count { shard, kind } => {
            key_count::count_shard(read, place(*shard), kind, expired_by_ms).map(ReadResult::Count)
        }
        Query::BackupDelta(request) => backup_delta::read_page(read, place(request.shard), request),
        Query::Changes(query) => watch::serve_query(read, query).map(ReadResult::Changes),
        Query::Invalidation(request) => {
            invalidation::changed_keys(read, place(request.shard), request)
                .map(ReadResult::Invalidation)
        }
    }
}

fn read_key(
    mut reader: LogicalKeyReader<'_>,
    key: &[u8],
    selection: Option<&FieldSelection>,
    is_stamped: bool,
) -> Result<ReadResult, Error> {
    // A trial of a write must fail if the write would.
    if matches!(selection, Some(FieldSelection::Members(ops)) if ops.iter().any(MemberOp::is_write))
        && let Some(meta) = ShardMetaKey::load_latest(reader.read, reader.prefix)?
    {
        reader.level = meta.feature_level;
    }

    let (stamp, set) = reader.load_stamped(key, selection)?;
    Ok(if is_stamped {
        ReadResult::StampedKey {
            set,
            stamp,
            unchanged_through: 0,
        }
    } else {
        ReadResult::Key(set)
    })
}

#[cfg(test)]
mod tests;
