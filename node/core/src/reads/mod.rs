//! Executes read queries on one shard, against a storage engine or a view.
//!
//! This is the part of a read that follows its release. The core decides when a read may be served,
//! and any later state of the engine is then valid for it.
//!
//! The query functions never wait or forward, and each call reads a single shard. `levels`
//! implements the read levels that have to wait, and `merge` combines the pages of a keyspace's
//! shards.

mod change;
mod changed;
pub mod changes;
mod count;
pub(crate) mod levels;
pub mod merge;
pub mod metadata;

mod scan;
mod touched;

pub use merge::merge_pages;
pub use scan::folder_of;

use std::ops::ControlFlow;

use meridian_causal::Part;
use meridian_storage::Read;

use crate::api::request::{Answer, Query, ShardDigest};
use crate::catalog::shard_of;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::shard::whole::Whole;
use crate::shard::{conditions, leases, range, returned, versions};
use crate::store::keys::{Parts, Place, VersionKey};

/// Executes `query` on a keyspace with `shards` shards. A version counts as expired only once its
/// expiry is logged.
pub fn serve(
    read: &dyn Read,
    keyspace: KeyspaceId,
    shards: u16,
    query: &Query,
) -> Result<Answer, Error> {
    serve_at(read, keyspace, shards, query, None)
}

/// Executes `query` like `serve`, but also hides versions whose expiry time has passed at
/// `expired_by_ms`, even if the expiry is not logged yet.
pub(crate) fn serve_at(
    read: &dyn Read,
    keyspace: KeyspaceId,
    shards: u16,
    query: &Query,
    ended_by_ms: Option<u64>,
) -> Result<Answer, Error> {
    let place = |shard: ShardId| Place { keyspace, shard };
    let whole = |shard: ShardId| Whole {
        read,
        place: place(shard),
        ended_by_ms,
    };
    match query {
        Query::Get { key } => whole(shard_of(key, shards)).load(key).map(Answer::Key),
        Query::Scan {
            shard,
            from,
            to,
            limit,
            filter,
            keys_only,
        } => {
            let scan = scan::Scan {
                from,
                to: to.as_deref(),
                limit: *limit,
                filter: *filter,
                keys_only: *keys_only,
            };
            scan.page(whole(*shard))
        }
        Query::Digest { shard } => digest(read, place(*shard)).map(Answer::Digest),
        Query::Examine { key } => {
            let (stamp, set) = whole(shard_of(key, shards)).examine(key)?;
            Ok(Answer::Examined {
                set,
                stamp,
                held_through: 0,
            })
        }
        Query::Metadata { key } => metadata::read(whole(shard_of(key, shards)), key),
        Query::Range {
            shard,
            from,
            to,
            limit,
        } => range::read(read, place(*shard), (from, to.as_deref()), *limit),
        Query::Validate { shard, compare } => {
            conditions::all_hold(read, place(*shard), compare).map(Answer::Holds)
        }
        Query::Leases { shard, names } => names
            .iter()
            .map(|name| leases::load(read, place(*shard), name))
            .collect::<Result<_, _>>()
            .map(Answer::Leases),
        Query::Returned { shard, from } => returned::page(read, place(*shard), from),
        Query::Count { shard, of } => {
            count::of(read, place(*shard), of, ended_by_ms).map(Answer::Count)
        }
        Query::Changed(asked) => changed::page(read, place(asked.shard), asked),
        Query::Touched(asked) => {
            touched::since(read, place(asked.shard), asked).map(Answer::Touched)
        }
    }
}

fn digest(read: &dyn Read, place: Place) -> Result<ShardDigest, Error> {
    let mut total = ShardDigest::default();
    versions::scan(read, place, (&[], None), &mut |stored, record| {
        let (_, set) = VersionKey::decode_visited(stored, record)?;
        let name = VersionKey::user_key(stored)?;
        let (is_key, is_map) = (
            Part::named(name).is_none(),
            Parts::show(VersionKey::parts(stored, record)?),
        );
        total = total.add(ShardDigest {
            sum: set.digest(name).map_or(0, u128::from_be_bytes),
            keys: u64::from(is_key && (is_map || set.has_live())),
            conflicts: u64::from(is_key && (set.is_conflict() || (is_map && set.has_live()))),
        });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(total)
}

#[cfg(test)]
mod tests;
