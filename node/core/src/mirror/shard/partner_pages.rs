//! Serves a generation of a mirrored shard to the shard's other replica, one page at a time, so
//! that each cut crosses zones only once.
//!
//! If both replicas have the requester's newest generation, a page contains the versions that later
//! generations added. Garbage collection has removed none of those. Otherwise it contains all keys.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use meridian_storage::Read;

use super::{MirrorShard, PageSource};
use crate::api::internal_requests::{InternalResponse, MirrorPartnerFetch};
use crate::api::mirror::MirrorPage;
use crate::error::Error;
use crate::limits::{
    MIRROR_LISTED_GENERATIONS_MAX, MIRROR_PAGE_BYTES, MIRROR_PAGE_LOOKUPS,
    MIRROR_PAGE_READ_BYTES_MAX, MIRROR_PAGE_VISITS,
};
use crate::mirror::Mirrors;
use crate::mirror::codec::{self, KeyedRecords};
use crate::node_context::NodeContext;
use crate::store::keys::{MirrorChangeKey, MirrorVersionKey, ShardPrefix, corruption_error};

impl Mirrors {
    /// Serves the other replica's request for a page. Returns `MirrorWait` while this replica is
    /// fetching that generation from the home zone, and `VIEW_LOST` if it will not have it.
    pub(crate) fn serve_partner_fetch(
        &mut self,
        node: &NodeContext,
        fetch: MirrorPartnerFetch,
    ) -> Result<InternalResponse, Error> {
        let place = (fetch.keyspace, fetch.shard);
        let mirror = self.shards.get_mut(&place).ok_or(Error::ViewLost)?;
        mirror
            .partner
            .confirm(node.now, fetch.base, fetch.generation);
        let pending = mirror.pending_order();
        let is_pending = pending.is_some_and(|order| order.generation == fetch.generation);
        if is_pending && mirror.page_source(node, place) == Some(PageSource::Home) {
            return Ok(InternalResponse::MirrorWait);
        }
        let skips_changes = node.config.injected_bugs.mirror_skips_changes.is_on();
        let page = mirror.partner_page(&*node.engine, fetch, skips_changes)?;
        Ok(InternalResponse::MirrorPage(Box::new(page)))
    }
}

impl MirrorShard {
    /// Builds the requested page. `skips_changes` is an injected bug that sends only the last
    /// generation's changes to a replica that has missed earlier ones.
    pub(in crate::mirror) fn partner_page(
        &self,
        read: &dyn Read,
        fetch: MirrorPartnerFetch,
        skips_changes: bool,
    ) -> Result<MirrorPage, Error> {
        let stored = |generation, view| {
            self.generation(generation)
                .filter(|found| found.view == view)
        };
        let target = stored(fetch.generation, fetch.view).ok_or(Error::ViewLost)?;
        let base = fetch
            .base
            .and_then(|base| stored(base.generation, base.view));
        let after = match base {
            Some(_) if skips_changes => target.generation - 1,
            Some(base) => base.generation,
            None => 0,
        };
        let place = ShardPrefix {
            keyspace: fetch.keyspace,
            shard: fetch.shard,
        };
        let generations = after + 1..=target.generation;
        let listed = base.map(|_| changed_generations(read, place, &generations));
        let (records, next) = match listed.transpose()?.flatten() {
            Some(changed) => changed_versions(read, place, &changed, &fetch.from)?,
            None => newest_versions(read, place, &generations, &fetch.from)?,
        };
        Ok(MirrorPage {
            source: target.source,
            index: target.index,
            received: target.received.clone(),
            full: base.is_none(),
            from: fetch.from,
            records: codec::encode_page(&records),
            unchanged: Vec::new(),
            next,
        })
    }
}

/// Returns those of `generations` that changed a key, unless they are too many. Their numbers have gaps.
fn changed_generations(
    read: &dyn Read,
    place: ShardPrefix,
    generations: &RangeInclusive<u64>,
) -> Result<Option<Vec<u64>>, Error> {
    let (mut from, to) = MirrorChangeKey::range(place, *generations.start(), *generations.end());
    let mut changed = Vec::new();
    while changed.len() <= MIRROR_LISTED_GENERATIONS_MAX {
        let mut found = None;
        read.scan(&from, &to, &mut |stored, _| {
            found = Some(MirrorChangeKey::decode(stored).map(|(generation, _)| generation));
            ControlFlow::Break(())
        })?;
        let Some(generation) = found.transpose()? else {
            return Ok(Some(changed));
        };

        changed.push(generation);
        from = MirrorChangeKey::range(place, generation, generation).1;
    }
    Ok(None)
}

/// Like [`newest_versions`], but finds the keys in the lists of changes instead of scanning the shard.
fn changed_versions(
    read: &dyn Read,
    place: ShardPrefix,
    generations: &[u64],
    from: &[u8],
) -> Result<(KeyedRecords, Option<Bytes>), Error> {
    // The page ends at the first key that any of the lists has no room for.
    let share = MIRROR_PAGE_LOOKUPS / generations.len().max(1);
    let (mut newest, mut next) = (BTreeMap::new(), None);
    for &generation in generations {
        let mut keys = changed_keys(read, place, generation, from, share + 1)?.into_iter();
        newest.extend(keys.by_ref().take(share).map(|key| (key, generation)));
        next = keys.chain(next).min();
    }

    let (mut records, mut bytes) = (KeyedRecords::new(), 0);
    for (key, generation) in newest {
        if next.as_ref().is_some_and(|next| key >= *next) {
            break;
        }
        if bytes >= MIRROR_PAGE_BYTES {
            return Ok((records, Some(key)));
        }

        let stored = MirrorVersionKey::encode(place, &key, generation);
        let missing = || corruption_error(&stored, "the version of a changed key is missing");
        let record = read.get(&stored)?.ok_or_else(missing)?;
        bytes += key.len() + record.len();
        records.push((key, record));
    }
    Ok((records, next))
}

/// Returns up to `limit` of the keys that `generation` changed, starting at the key `from`.
fn changed_keys(
    read: &dyn Read,
    place: ShardPrefix,
    generation: u64,
    from: &[u8],
    limit: usize,
) -> Result<Vec<Bytes>, Error> {
    let start = MirrorChangeKey::encode(place, generation, from);
    let (_, end) = MirrorChangeKey::range(place, generation, generation);

    let mut keys = Vec::new();
    read.scan(&start, &end, &mut |stored, _| {
        keys.push(MirrorChangeKey::decode(stored).map(|(_, key)| Bytes::copy_from_slice(key)));
        if keys.len() < limit {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    keys.into_iter().collect()
}

/// Returns one page of the keys that have a version in `generations`, each with the newest such
/// version, starting at the key `from`. Also returns the key at which the next page starts.
fn newest_versions(
    read: &dyn Read,
    place: ShardPrefix,
    generations: &RangeInclusive<u64>,
    from: &[u8],
) -> Result<(KeyedRecords, Option<Bytes>), Error> {
    let (start, end) = (
        MirrorVersionKey::key_prefix(place, from),
        MirrorVersionKey::all(place).1,
    );
    let mut records = KeyedRecords::new();
    let (mut bytes, mut visits, mut next) = (0_usize, 0_usize, None);
    let mut read_bytes = 0;
    let mut last_key: Option<Vec<u8>> = None;
    let mut visit = |stored: &[u8], record: &[u8], is_damaged: bool| {
        let (key, generation) = MirrorVersionKey::decode(stored)?;
        let is_new_key = last_key.as_ref() != Some(&key);
        if is_new_key
            && (bytes >= MIRROR_PAGE_BYTES
                || visits >= MIRROR_PAGE_VISITS
                || read_bytes >= MIRROR_PAGE_READ_BYTES_MAX)
        {
            next = Some(Bytes::from(key));
            return Ok(ControlFlow::Break(()));
        }
        visits += 1;
        read_bytes += record.len();
        // A key's versions are stored newest first.
        let is_sent = records.last().is_some_and(|(sent, _)| *sent == key);
        if generations.contains(&generation) && !is_sent {
            if is_damaged {
                let detail = format!("a value of key {} is damaged", key.escape_ascii());
                return Err(Error::Corruption { detail });
            }
            bytes += key.len() + record.len();
            records.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(record)));
        }
        last_key = Some(key);
        Ok(ControlFlow::Continue(()))
    };
    let mut outcome = Ok(());
    read.scan_partial(&start, &end, &mut |stored, record, is_damaged| {
        visit(stored, record, is_damaged).unwrap_or_else(|error| {
            outcome = Err(error);
            ControlFlow::Break(())
        })
    })?;
    outcome.map(|()| (records, next))
}
