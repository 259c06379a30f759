//! Reads the changes to a shard between an earlier view and this one, for incremental backups.
//!
//! Each record has the log index of its last change, and the shard logs which keys were removed
//! (`shard::deletion_log`). If the earlier view belongs to a different log or is too old, the
//! changes cannot be determined, and the response contains the shard's entire contents.
//!
//! Versions that are attached to a lease are omitted, because they would never be deleted after a
//! restore.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_causal::{CausalContext, OpId, Sibling, SiblingSet, VersionVector, content_digest};
use meridian_storage::Read;

use crate::api::backup::{Changed, ChangedKey, ChangedPage, LogPlace, Want};
use crate::api::request::Answer;
use crate::catalog::level::Level;
use crate::error::Error;
use crate::limits::{CHANGED_PAGE_BYTES, CHANGED_PAGE_VISITS};
use crate::shard::leases;
use crate::shard::whole::{Whole, map_bytes};
use crate::store::keys::{GoneKey, Place, ShardMetaKey, VersionKey};
use crate::store::meta::ShardMeta;

/// Returns one page of the data that a backup requested: changed entries, removed keys or a digest.
pub(super) fn page(read: &dyn Read, place: Place, asked: &Changed) -> Result<Answer, Error> {
    let meta = ShardMetaKey::newest(read, place)?.ok_or(Error::ViewLost)?;
    let since = asked.since.filter(|since| can_tell(&meta, *since));
    let mut page = ChangedPage {
        place: LogPlace {
            log: meta.incarnation,
            index: meta.applied,
        },
        full: since.is_none(),
        keys: Vec::new(),
        digest: (0, 0),
        next: None,
    };
    let since = since.map_or(0, |since| since.index);
    match asked.want {
        Want::Nothing => {}
        Want::Gone if page.full => {}
        Want::Gone => gone(read, place, since, &asked.from, &mut page)?,
        Want::Entries => entries(read, place, since, &asked.from, &mut page)?,
        Want::Digest => digest(read, place, &asked.from, &mut page)?,
    }
    Ok(Answer::Changed(Box::new(page)))
}

/// Returns whether the shard can determine all of its changes after the log position `since`.
fn can_tell(meta: &ShardMeta, since: LogPlace) -> bool {
    let same = since.log == meta.incarnation && since.index <= meta.applied;
    same && meta.level >= Level::BACKUPS && since.index >= meta.gone.floor
}

fn entries(
    read: &dyn Read,
    place: Place,
    since: u64,
    from: &[u8],
    page: &mut ChangedPage,
) -> Result<(), Error> {
    let leased = leases::all_attached(read, place)?;
    let mut bytes = 0;
    walk(read, place, from, page, &mut |page, stored, record| {
        if since > 0 && VersionKey::header(stored, record)?.index <= since {
            return Ok(ControlFlow::Continue(()));
        }
        let lasting = lasting(Whole::logged(read, place), stored, record, &leased)?;
        // A full backup omits keys that have no live version.
        if since > 0 || lasting.leased > 0 || lasting.set.has_live() {
            bytes += record.len() + map_bytes(&lasting.set);
            page.keys.push(lasting);
        }
        Ok(if bytes >= CHANGED_PAGE_BYTES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })
}

fn digest(read: &dyn Read, place: Place, from: &[u8], page: &mut ChangedPage) -> Result<(), Error> {
    let leased = leases::all_attached(read, place)?;
    walk(read, place, from, page, &mut |page, stored, record| {
        let lasting = lasting(Whole::logged(read, place), stored, record, &leased)?;
        if lasting.set.has_live() {
            let (sum, keys) = page.digest;
            page.digest = (sum.wrapping_add(digest_of(&lasting)), keys + 1);
        }
        Ok(ControlFlow::Continue(()))
    })
}

fn digest_of(lasting: &ChangedKey) -> u128 {
    let versions = lasting.set.versions();
    let shown = versions.iter().map(|version| {
        let value = version.value();
        let expires_at_ms = version.expires_at_ms().filter(|_| version.is_live());
        (value, expires_at_ms.unwrap_or(0))
    });
    let shown: Vec<(Option<Bytes>, u64)> = shown.collect();
    let shown = shown.iter().map(|(value, ends)| (value.as_deref(), *ends));
    content_digest(&lasting.key, shown.collect())
}

type Visit<'v> = dyn FnMut(&mut ChangedPage, &[u8], &[u8]) -> Result<ControlFlow<()>, Error> + 'v;

/// Visits records until the page is full or the visit limit is reached, and sets `page.next` to the
/// key at which to continue.
fn walk(
    read: &dyn Read,
    place: Place,
    from: &[u8],
    page: &mut ChangedPage,
    visit: &mut Visit<'_>,
) -> Result<(), Error> {
    let (mut visits, mut is_full) = (0, false);
    Whole::logged(read, place).scan((from, None), &mut |stored, record| {
        if is_full || visits >= CHANGED_PAGE_VISITS {
            page.next = Some(Bytes::copy_from_slice(VersionKey::user_key(stored)?));
            return Ok(ControlFlow::Break(()));
        }
        let parts = VersionKey::parts(stored, record)?.map_or(0, |parts| parts.records);
        visits += 1 + usize::try_from(parts).unwrap_or(CHANGED_PAGE_VISITS);
        is_full = visit(page, stored, record)?.is_break();
        Ok(ControlFlow::Continue(()))
    })
}

/// Returns a record's key and siblings, without the live siblings that are attached to a lease.
fn lasting(
    whole: Whole<'_>,
    stored: &[u8],
    record: &[u8],
    leased: &BTreeMap<Bytes, Vec<OpId>>,
) -> Result<ChangedKey, Error> {
    let set = whole.visited(stored, record)?;
    let key = Bytes::copy_from_slice(VersionKey::user_key(stored)?);
    let Some(ops) = leased.get(&key) else {
        let leased = 0;
        return Ok(ChangedKey { key, set, leased });
    };
    let vanishes = |sibling: &&Sibling| {
        let of_lease = sibling.op_id.is_some_and(|op_id| ops.contains(&op_id));
        sibling.is_live() && of_lease
    };
    let (replaced, received) = (CausalContext::new(), VersionVector::new());
    let mut rest = SiblingSet::new();
    for sibling in set.siblings().iter().filter(|sibling| !vanishes(sibling)) {
        rest.apply(sibling.clone(), &replaced, &received);
    }
    let gone = set.siblings().len() - rest.siblings().len();
    Ok(ChangedKey {
        key,
        set: rest,
        leased: u32::try_from(gone).unwrap_or(u32::MAX),
    })
}

/// Adds the keys that were removed after the log index `since` to the page, in order of removal.
fn gone(
    read: &dyn Read,
    place: Place,
    since: u64,
    from: &[u8],
    page: &mut ChangedPage,
) -> Result<(), Error> {
    let (first, end) = if from.is_empty() {
        GoneKey::after(place, since)
    } else {
        GoneKey::from(place, from)
    };
    let mut outcome = Ok(());
    read.scan(&first, &end, &mut |stored, _| {
        if page.keys.len() >= CHANGED_PAGE_VISITS {
            outcome = GoneKey::place_in_order(stored)
                .map(|next| page.next = Some(Bytes::copy_from_slice(next)));
            return ControlFlow::Break(());
        }
        match GoneKey::user_key(stored) {
            Ok(key) => {
                page.keys.push(ChangedKey {
                    key: Bytes::copy_from_slice(key),
                    set: SiblingSet::new(),
                    leased: 0,
                });
                ControlFlow::Continue(())
            }
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        }
    })?;
    outcome
}
