//! The `Touched` RPC, which returns the keys that a client's cache must invalidate. It waits until
//! a local replica has changed, and then queries the leader of every shard.
//!
//! Invariant: the leaders are queried after the wait that the response reports in `waited_ms`.
//! Waiting only reduces the number of queries; no guarantee depends on it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_core::api::request::{Answer, Query, Read, ReadLevel, Request, Response};
use meridian_core::api::touched::{Position, Touched, TouchedKeys};
use meridian_core::catalog::level::Level;
use meridian_core::catalog::users::Right;
use meridian_core::ids::ShardId;
use meridian_core::limits::KEY_SIZE_BYTES_MAX;
use meridian_proto::kv::v1 as kv;
use tokio::time::sleep;

use super::caller::Caller;
use crate::access::{Verdict, What};
use crate::calls::Ask;
use crate::convert::Failure;
use crate::convert::revisions::{self, Positions};
use crate::convert::scope::Scope;
use crate::cores::Kind;
use crate::limits::{CACHES_WOKEN_MAX, TOUCHED_PAUSE_PER_SHARD, TOUCHED_UNWOKEN, TOUCHED_WAIT_MAX};
use crate::service::KvService;
use crate::service::scan::end_of;
use crate::service::size::{ENVELOPE_BYTES, Page};

pub(super) async fn tell(
    service: &KvService,
    caller: &Caller,
    asked: &kv::TouchedRequest,
) -> Result<kv::TouchedResponse, Failure> {
    let arrived = Instant::now();
    let catalog = service.calls.shared.catalog();
    let scope = caller.scope(service, &catalog, &asked.keyspace)?;
    judge(&scope, &asked.prefix)?;
    if catalog.level < Level::CACHES {
        return Err(Failure::caches_wait());
    }
    if let Some(after) = positions_in(&scope, &asked.revision) {
        let wait = Duration::from_millis(asked.wait_ms.into()).min(TOUCHED_WAIT_MAX);
        wait_for_change(service, &scope, &after, wait.min(caller.timeout / 2)).await?;
    }
    let waited = arrived.elapsed();
    // Look up the keyspace again, because it may have been altered or replaced during the wait.
    let catalog = service.calls.shared.catalog();
    let scope = caller.scope(service, &catalog, &asked.keyspace)?;
    let asks = asks(&scope, asked, judge(&scope, &asked.prefix)?);
    let answers = service
        .calls
        .ask(asks, caller.timeout.saturating_sub(waited))
        .await;
    let touched = answers.into_iter().map(|answer| match answer {
        Ok(Response::Read(Answer::Touched(touched))) => Ok(touched),
        Ok(_) => Err(Failure::unexpected_answer()),
        Err(error) => Err(Failure::named(error, &catalog)),
    });
    Ok(kv::TouchedResponse {
        waited_ms: u32::try_from(waited.as_millis()).unwrap_or(0),
        ..together(&scope, caller, touched.collect::<Result<_, _>>()?)
    })
}

fn judge(scope: &Scope<'_>, prefix: &[u8]) -> Result<Verdict, Failure> {
    if prefix.len() > KEY_SIZE_BYTES_MAX {
        return Err(Failure::too_large(
            "KEY_TOO_LARGE",
            "prefix",
            prefix.len(),
            KEY_SIZE_BYTES_MAX,
        ));
    }
    let end = end_of(prefix, &Bytes::new());
    let range = What::Range(scope.keyspace, (prefix, end.as_deref()));
    scope.rights.judge(Right::Read, range)
}

fn shards(scope: &Scope<'_>) -> impl Iterator<Item = ShardId> + use<> {
    (0..scope.keyspace.shards).map(ShardId)
}

/// Encodes a cache revision: one byte for the conflict policy, followed by a watch revision. A
/// change of the policy invalidates the revision, because it can change the result of reading any
/// key.
fn revision_of(scope: &Scope<'_>, positions: &Positions) -> Bytes {
    let shows = [u8::from(scope.shows().shows_newest())];
    [&shows[..], &revisions::seal(scope, scope.zone, positions)]
        .concat()
        .into()
}

fn positions_in(scope: &Scope<'_>, revision: &[u8]) -> Option<Positions> {
    let sealed = revision.strip_prefix(&[u8::from(scope.shows().shows_newest())])?;
    revisions::open(scope, scope.zone, sealed, shards(scope)).ok()
}

async fn wait_for_change(
    service: &KvService,
    scope: &Scope<'_>,
    after: &Positions,
    wait: Duration,
) -> Result<(), Failure> {
    let pause = sleep(wait.min(TOUCHED_PAUSE_PER_SHARD * u32::from(scope.keyspace.shards)));
    let mut closing = service.calls.shared.watch_closing();
    let changed = async { tokio::join!(changed(service, scope, after), pause) };
    tokio::select! {
        _ = tokio::time::timeout(wait, changed) => Ok(()),
        _ = closing.wait_for(|closing| *closing) => Err(Failure::draining()),
    }
}

/// Returns once a local replica has advanced past its position in `after`. If this node would not
/// be notified of every change, returns after a short delay instead.
async fn changed(service: &KvService, scope: &Scope<'_>, after: &Positions) {
    let (keyspace, all): (_, BTreeSet<ShardId>) = (scope.keyspace.id, shards(scope).collect());
    let groups = service.groups_of(scope.catalog, keyspace, &all);
    let woken = service
        .calls
        .shared
        .watched
        .register(keyspace, all, CACHES_WOKEN_MAX);
    if let (Ok(groups), Some(woken)) = (groups, woken) {
        // A new registration reports all shards as changed, so discard that initial set.
        drop(woken.taken());
        while let Ok(present) = service.present(groups.clone()).await {
            let is_past = |(here, told): (&Position, &Position)| {
                here.incarnation != told.incarnation || here.change > told.change
            };
            if present.values().zip(after.values()).any(is_past) {
                return;
            }
            drop(woken.take().await);
        }
    }
    sleep(TOUCHED_UNWOKEN).await;
}

fn asks(scope: &Scope<'_>, asked: &kv::TouchedRequest, verdict: Verdict) -> Vec<Ask> {
    let after = positions_in(scope, &asked.revision).unwrap_or_default();
    let keyspace = scope.keyspace.id;
    let ask = |shard: ShardId| {
        let touched = Touched {
            shard,
            prefix: asked.prefix.clone(),
            after: after.get(&shard).copied(),
        };
        let read = Read {
            keyspace,
            level: ReadLevel::Linearizable,
            query: Query::Touched(touched),
            session: None,
        };
        Ask {
            kind: Kind::Touched,
            keyspace,
            shard,
            request: Request::Read(read),
            verdict,
        }
    };
    shards(scope)
        .map(|shard| ask(shard).forwardable(asked.forward))
        .collect()
}

/// Merges the changed keys of all shards into one response. If a shard cannot list its keys, or the
/// keys do not fit in one message, the response invalidates everything.
fn together(scope: &Scope<'_>, caller: &Caller, touched: Vec<TouchedKeys>) -> kv::TouchedResponse {
    let positions = shards(scope).zip(touched.iter().map(|one| one.through));
    let revision = revision_of(scope, &positions.collect());
    let mut room = Page::new(caller.answer_bytes_max, revision.len() + ENVELOPE_BYTES);
    let keys: Option<Vec<Vec<Bytes>>> = touched.into_iter().map(|one| one.keys).collect();
    let keys = keys.map(|keys| keys.concat());
    let keys = keys.filter(|keys| keys.iter().all(|key| room.takes(key.len())));
    kv::TouchedResponse {
        everything: keys.is_none(),
        keys: keys.unwrap_or_default(),
        revision,
        waited_ms: 0,
    }
}
