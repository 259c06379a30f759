//! Reads of one shard, from an engine or a view.
//!
//! What it is: the part of a read that follows its release. When a read may be served is the core's to decide; from
//! then on any later state of the engine will do.
//!
//! What it is not: it waits for nothing, forwards nothing, and knows one shard at a time; `merge` puts the shards of a
//! keyspace together.

mod changed;
pub mod changes;
mod count;
pub(crate) mod levels;
pub mod merge;

mod scan;

pub use merge::merge_pages;
pub use scan::folder_of;

use std::ops::ControlFlow;

use meridian_causal::SiblingSet;
use meridian_storage::Read;

use crate::api::request::{Answer, Query, ShardDigest};
use crate::catalog::shard_of;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::shard::{conditions, expiry, leases, range, returned, versions};
use crate::store::keys::{Place, VersionKey};

/// Answers a query of a keyspace that has `shards` shards, by all that is logged.
pub fn serve(
    read: &dyn Read,
    keyspace: KeyspaceId,
    shards: u16,
    query: &Query,
) -> Result<Answer, Error> {
    serve_at(read, (keyspace, shards), query, None)
}

/// The same, where whoever reads a key finds nothing that has ended by a time.
pub(crate) fn serve_at(
    read: &dyn Read,
    (keyspace, shards): (KeyspaceId, u16),
    query: &Query,
    ended_by_ms: Option<u64>,
) -> Result<Answer, Error> {
    let in_time = |set: SiblingSet| expiry::in_time(set, ended_by_ms);
    let place = |shard: ShardId| Place { keyspace, shard };
    match query {
        Query::Get { key } => {
            let set = versions::load(read, place(shard_of(key, shards)), key);
            set.map(|set| Answer::Key(in_time(set)))
        }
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
                ended_by_ms,
            };
            scan.page(read, place(*shard))
        }
        Query::Digest { shard } => digest(read, place(*shard)).map(Answer::Digest),
        Query::Examine { key } => {
            let (stamp, set) = versions::examine(read, place(shard_of(key, shards)), key)?;
            Ok(Answer::Examined {
                set: in_time(set),
                stamp,
                held_through: 0,
            })
        }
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
    }
}

fn digest(read: &dyn Read, place: Place) -> Result<ShardDigest, Error> {
    let mut total = ShardDigest::default();
    versions::scan(read, place, (&[], None), &mut |stored, record| {
        let (_, set) = VersionKey::decode_visited(stored, record)?;
        if let Some(digest) = set.digest(VersionKey::user_key(stored)?) {
            let conflicts = u64::from(set.is_conflict());
            total = total.add(ShardDigest {
                sum: u128::from_be_bytes(digest),
                keys: 1,
                conflicts,
            });
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(total)
}

#[cfg(test)]
mod tests;
