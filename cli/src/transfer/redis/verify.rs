//! Compares a Redis with its copy, in both directions: each key of Redis with the key in Meridian, and then the names of
//! Meridian's keys with Redis.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use indicatif::ProgressBar;
use meridian_client::collections::{CollectionType, Member, MemberOp, MemberRange};
use meridian_client::proto::kv::v1 as wire;
use meridian_client::{Client, ScanQuery};
use serde_json::json;
use tokio::sync::mpsc;
use wire::member_op::Action;

use super::connection::key_command;
use super::key_parts::KeyPart;
use super::scan_state::{KeyTally, ScanState};
use super::scanner::{RedisSource, Scanner, unix_time_ms};
use super::server_info::ServerInfo;
use crate::exit::Failure;
use crate::human_format;
use crate::output_streams::OutputStreams;
use crate::transfer::key_progress_bar;
use crate::transfer::records::{Record, RecordMembers};

/// The number of parts that are compared concurrently. Each may be as large as the largest value.
const IN_FLIGHT: usize = 128;
const PAGE_KEYS: u32 = 1000;
/// The tolerance for comparing expiry times. Each pass computes the expiry time from the TTL that Redis reports.
const EXPIRY_TOLERANCE_MS: u64 = 5000;

/// The keys that differ, by the kind of difference.
type Differences = BTreeMap<&'static str, KeyTally>;

/// Compares all keys, prints the result, and returns the totals of the scan. Fails if any key differs, or if this
/// Redis may lack keys or changes.
pub(super) async fn run(
    out: &mut OutputStreams,
    client: &Client,
    source: RedisSource,
    accepts_one_node: bool,
) -> Result<ScanState, Failure> {
    let (started_at, bar, mut differences) = (
        Instant::now(),
        key_progress_bar(out, 2 * source.keys),
        Differences::new(),
    );
    bar.set_message("verifying");
    let compared = async {
        let state = compare_keys(client, &source, &bar, &mut differences).await?;
        find_extra_keys(client, &source, &bar, &mut differences).await?;
        Ok::<_, Failure>(state)
    };
    let compared = compared.await;
    bar.finish_and_clear();
    let (state, seconds) = (compared?, started_at.elapsed().as_secs_f64());

    // A replica may have lost its primary since the command started.
    let latest = source
        .address
        .spawn(|mut connection| ServerInfo::fetch(&mut connection))
        .await?;
    let gap = [&source.info, &latest]
        .into_iter()
        .find_map(|info| info.verification_gap(accepts_one_node));

    let differing: u64 = differences.values().map(|tally| tally.keys).sum();
    if out.json {
        let mut summary = state.to_json();
        let fields = [
            ("compared", json!(state.keys_read())),
            ("differences", json!(differences)),
            ("verified", json!(differing == 0 && gap.is_none())),
            ("seconds", json!(seconds)),
        ];
        summary.extend(fields.map(|(name, value)| (name.to_owned(), value)));
        out.object(&summary.into())?;
    } else {
        let (keys, found) = (
            human_format::keys(state.keys_read()),
            human_format::pluralize(differing, "difference", "differences"),
        );
        out.line(&format!("compared {keys} in {seconds:.1} s, {found}"))?;
        for (kind, tally) in &differences {
            out.line(&format!(
                "  {}: {}",
                kind.replace('_', " "),
                tally.describe()
            ))?;
        }
    }
    if differing > 0 {
        state.print_skipped(out);
        return Err(Failure::other(
            "the keyspace differs from Redis; stop all writes to both, and import into an empty keyspace",
        ));
    }
    match gap {
        Some(gap) => {
            state.print_skipped(out);
            Err(Failure::other(format!("the copy is not verified: {gap}")))
        }
        None => Ok(state),
    }
}

async fn compare_keys(
    client: &Client,
    source: &RedisSource,
    bar: &ProgressBar,
    differences: &mut Differences,
) -> Result<ScanState, Failure> {
    let (sender, mut parts) = mpsc::channel(IN_FLIGHT);
    let (scanned, progress) = (source.clone(), bar.clone());
    let scan = source.address.spawn(move |connection| {
        let mut scanner = Scanner::new(connection, scanned, ScanState::default());
        while scanner.read_batch(&mut |part| {
            sender
                .blocking_send(part)
                .map_err(|_closed| io::ErrorKind::Interrupted.into())
        })? {
            progress.set_position(scanner.state.scanned);
        }
        Ok(scanner.state)
    });
    let mut results = stream::poll_fn(|context| parts.poll_recv(context))
        .map(|part| compare_part(client, part))
        .buffered(IN_FLIGHT);
    let mut last_differing = None;
    while let Some(result) = results.next().await {
        // The parts of a key are consecutive, and the key counts once.
        if let Some((key, kind)) = result?.filter(|(key, _)| last_differing.as_ref() != Some(key)) {
            differences.entry(kind).or_default().add(&key);
            last_differing = Some(key);
        }
    }
    scan.await
}

/// Returns the key and the kind of difference, if the stored key differs from `part`.
async fn compare_part(
    client: &Client,
    part: KeyPart,
) -> Result<Option<(Bytes, &'static str)>, Failure> {
    let get = wire::operation::Operation::Get(read_request(&part.record));
    let wire::outcome::Outcome::Get(stored) = client.operate(get).await? else {
        return Err(Failure::other(
            "invalid response from the node: it is not the result of a read",
        ));
    };
    Ok(difference(&part, &stored, unix_time_ms()).map(|kind| (part.record.key, kind)))
}

/// Returns the read of the fields or members that `record` has.
fn read_request(record: &Record) -> wire::Get {
    let get = wire::Get {
        key: record.key.clone(),
        ..wire::Get::default()
    };
    let Some(RecordMembers {
        collection,
        members,
        index,
    }) = &record.members
    else {
        let names = record
            .fields
            .iter()
            .flatten()
            .map(|(name, _)| name.clone())
            .collect();
        return wire::Get {
            fields: Some(wire::FieldSelection {
                names,
                ..wire::FieldSelection::default()
            }),
            ..get
        };
    };
    let op = if *collection == CollectionType::List {
        let (first, count) = (i64::from(*index), i64::try_from(members.len()).unwrap_or(0));
        MemberOp::new(*collection, Action::Read)
            .with_range(MemberRange::ranks(first, first + count - 1))
    } else {
        MemberOp::new(*collection, Action::Find)
            .with_values(members.iter().map(|member| member.value.clone()))
    };
    wire::Get {
        members: vec![op],
        ..get
    }
}

fn difference(part: &KeyPart, stored: &wire::GetResponse, now_ms: u64) -> Option<&'static str> {
    let expires_at_ms = part.record.expires_at_ms;
    let sibling = match stored.siblings.as_slice() {
        _ if !stored.found
            && expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms + EXPIRY_TOLERANCE_MS) =>
        {
            return None;
        }
        _ if !stored.found => return Some("missing"),
        [only] => only,
        _ => return Some("in_conflict"),
    };
    let has_same_expiry = match (expires_at_ms, sibling.expires_at_ms) {
        (None, stored_ms) => stored_ms == 0,
        (Some(at_ms), stored_ms) => at_ms.abs_diff(stored_ms) <= EXPIRY_TOLERANCE_MS,
    };
    if has_same_content(part, sibling, stored.results.first()) {
        (!has_same_expiry).then_some("different_ttl")
    } else {
        Some("different_value")
    }
}

fn has_same_content(
    part: &KeyPart,
    sibling: &wire::Sibling,
    result: Option<&wire::MemberResult>,
) -> bool {
    let (record, length) = (&part.record, part.length as u64);
    match (&record.fields, &record.members, &sibling.map, result) {
        (None, None, None, _) => sibling.collection.is_none() && sibling.value == record.value,
        (Some(fields), _, Some(map), _) => {
            let count = map
                .extent
                .as_ref()
                .map_or(map.fields.len() as u64, |extent| extent.fields);
            let stored: BTreeMap<_, _> = map
                .fields
                .iter()
                .map(|field| (&field.name, &field.value))
                .collect();
            count == length
                && fields
                    .iter()
                    .all(|(name, value)| stored.get(name) == Some(&value))
        }
        (_, Some(expected), _, Some(result))
            if result.failure.is_empty() && result.size == length =>
        {
            if expected.collection == CollectionType::List {
                result.members == expected.members
            } else {
                unordered(&result.members) == unordered(&expected.members)
            }
        }
        _ => false,
    }
}

fn unordered(members: &[Member]) -> BTreeSet<(&Bytes, u64)> {
    // Adding zero turns a score of -0 into 0.
    members
        .iter()
        .map(|member| (&member.value, (member.score + 0.0).to_bits()))
        .collect()
}

/// Finds the keys with the import's prefix that Redis does not have, such as those that were deleted after they were copied.
async fn find_extra_keys(
    client: &Client,
    source: &RedisSource,
    bar: &ProgressBar,
    differences: &mut Differences,
) -> Result<(), Failure> {
    let (sender, mut pages) = mpsc::channel::<Vec<Bytes>>(1);
    let prefix_length = source.key_prefix.len();
    let lookups = source.address.spawn(move |mut connection| {
        let mut extra = KeyTally::default();
        while let Some(keys) = pages.blocking_recv() {
            let exists =
                |key: &Bytes| key_command("EXISTS", key.get(prefix_length..).unwrap_or_default());
            for (key, reply) in keys
                .iter()
                .zip(connection.pipeline(&keys.iter().map(exists).collect::<Vec<_>>())?)
            {
                // In a Redis Cluster, the verification of another node covers the key.
                if !reply.is_error("MOVED") && reply.parse::<u64>()? == 0 {
                    extra.add(key);
                }
            }
        }
        Ok(extra)
    });
    let mut scan = client.scan(ScanQuery {
        prefix: source.key_prefix.clone(),
        keys_only: true,
        page_size: PAGE_KEYS,
        ..ScanQuery::default()
    });
    while let Some(entries) = scan.next_entries().await? {
        bar.inc(entries.len() as u64);
        let soon_ms = unix_time_ms() + EXPIRY_TOLERANCE_MS;
        let lasting = entries.into_iter().filter(|entry| {
            entry.found && entry.expiry(0).is_none_or(|expiry| expiry.at_ms > soon_ms)
        });
        if sender
            .send(lasting.map(|entry| entry.versions.key).collect())
            .await
            .is_err()
        {
            break;
        }
    }
    drop(sender);
    let extra = lookups.await?;
    differences.extend((extra.keys > 0).then_some(("not_in_redis", extra)));
    Ok(())
}
