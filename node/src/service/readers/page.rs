//! Reads one page of one shard for a parallel read. The rows have the same data as a scan, without
//! the metadata that only writers need.

use bytes::Bytes;
use meridian_causal::{Sameness, SiblingSet, Version};
use meridian_core::Error;
use meridian_core::api::request::{Answer, Filter, Query, Read, ReadLevel, Request, Response};
use meridian_core::catalog::conflicts::Conflicts;
use meridian_core::catalog::users::Right;
use meridian_core::ids::ShardId;
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, SCAN_KEYS_MAX};
use meridian_proto::kv::v1 as kv;
use prost::Message as _;

use super::caller::Caller;
use super::moment::level_of;
use super::pace::Pace;
use crate::access::What;
use crate::calls::Ask;
use crate::convert::Failure;
use crate::convert::scope::Scope;
use crate::cores::Kind;
use crate::limits::PART_ROW_BYTES;
use crate::service::KvService;
use crate::service::scan::end_of;
use crate::service::size::{ENVELOPE_BYTES, Page};

type Keys = Vec<(Bytes, SiblingSet)>;

pub(super) async fn read(
    service: &KvService,
    pace: &Pace,
    caller: &Caller,
    asked: &kv::PartReadRequest,
) -> Result<kv::PartReadResponse, Failure> {
    let catalog = service.calls.shared.catalog();
    let scope = caller.scope(service, &catalog, &asked.keyspace)?;
    let Some((ask, level)) = ask(&scope, asked)? else {
        return Ok(kv::PartReadResponse::default());
    };
    let turn = pace.turn(caller.timeout / 2).await?;
    let answer = service.calls.ask_one(ask, caller.timeout / 2).await;
    let Response::Read(answer) = answer.map_err(|error| failure(&scope, level, error))? else {
        return Err(Failure::unexpected_answer());
    };
    let Answer::Page { keys, more } = answer.unwrapped() else {
        return Err(Failure::unexpected_answer());
    };
    let read = keys.len() * PART_ROW_BYTES;
    let room = Page::new(caller.answer_bytes_max, KEY_SIZE_BYTES_MAX + ENVELOPE_BYTES);
    let page = page_of(keys, more, scope.shows(), room);
    turn.took(read + page.encoded_len());
    Ok(if asked.keys_only {
        without_values(page)
    } else {
        page
    })
}

/// Authorizes the read, and builds the request to the shard. Returns `None` if the range is empty.
fn ask(
    scope: &Scope<'_>,
    asked: &kv::PartReadRequest,
) -> Result<Option<(Ask, ReadLevel)>, Failure> {
    let from = asked.from.clone().max(asked.prefix.clone());
    let to = end_of(&asked.prefix, &asked.to);
    let range = What::Range(scope.keyspace, (&from, to.as_deref()));
    let verdict = scope.rights.judge(Right::Read, range)?;
    let moment = asked
        .moment
        .as_ref()
        .ok_or_else(|| Failure::missing("moment"))?;
    let shard = ShardId(u16::try_from(asked.shard).unwrap_or(u16::MAX));
    let (keyspace, level) = (scope.keyspace.id, level_of(scope, moment, shard)?);
    if to.as_ref().is_some_and(|to| *to <= from) {
        return Ok(None);
    }
    let query = Query::Scan {
        shard,
        from,
        to,
        limit: SCAN_KEYS_MAX,
        filter: Filter::Live,
        // Values are needed even for a keys-only read, to determine which siblings are the same
        // version.
        keys_only: false,
    };
    let read = Read {
        keyspace,
        level,
        query,
        session: None,
    };
    let ask = Ask {
        kind: Kind::Page,
        keyspace,
        shard,
        request: Request::Read(read),
        verdict,
    };
    Ok(Some((ask, level)))
}

fn failure(scope: &Scope<'_>, level: ReadLevel, error: Error) -> Failure {
    if error == Error::ViewLost {
        Failure::moment_lost(
            "it was closed, it was not renewed for 30 s, or a node that held it restarted or is low on disk space",
        )
    } else if matches!(
        (level, &error),
        (ReadLevel::Mirror { .. }, Error::Stale { .. })
    ) {
        Failure::moment_lost("the mirror has replaced it, and keeps only its two latest snapshots")
    } else {
        Failure::named(error, scope.catalog)
    }
}

fn page_of(keys: Keys, more: bool, shows: Conflicts, mut room: Page) -> kv::PartReadResponse {
    let last = keys.last().filter(|_| more);
    let mut next = last.map(|(key, _)| Bytes::from([key, &[0][..]].concat()));
    let mut rows = Vec::with_capacity(keys.len());
    for (key, set) in keys {
        let before = rows.len();
        rows_of(&key, &shows.read(&set), &mut rows);
        let bytes = rows.iter().skip(before).map(kv::Row::encoded_len).sum();
        if !room.takes(bytes) {
            rows.truncate(before);
            next = Some(key);
            break;
        }
    }
    let next = next.unwrap_or_default();
    kv::PartReadResponse { rows, next }
}

fn rows_of(key: &Bytes, set: &SiblingSet, rows: &mut Vec<kv::Row>) {
    let versions = set.versions_by(Sameness::Content);
    let time = |version: &Version<'_>| {
        version
            .newest()
            .map(|newest| (newest.written_at, newest.dot))
    };
    let newest = versions.iter().filter_map(time).max();
    let live = versions.iter().filter(|version| version.is_live());
    rows.extend(live.map(|version| kv::Row {
        key: key.clone(),
        value: version.value().unwrap_or_default(),
        written_at_ms: time(version).map_or(0, |(written_at, _)| written_at.wall_ms()),
        expires_at_ms: version.expires_at_ms().unwrap_or(0),
        others: u32::try_from(versions.len() - 1).unwrap_or(u32::MAX),
        older: time(version) < newest,
    }));
}

fn without_values(mut page: kv::PartReadResponse) -> kv::PartReadResponse {
    for row in &mut page.rows {
        row.value.clear();
    }
    page
}
