//! Tests of the read queries on a single shard.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Hlc, Incarnation, OpId, SiblingDedup, SiblingSet, ZoneId,
};
use meridian_storage::{Durability, Engine, MemoryEngine};

use super::*;
use crate::api::key_count::{CountKind, KeyCount};
use crate::api::request::{ScanFilter, ShardDigest};
use crate::api::write::{ProposalWaiter, WriteIntent};
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::config::InjectedBugs;
use crate::ids::GroupId;
use crate::limits::{KEY_COUNT_ENTRIES_MAX, PAGE_READ_BYTES_MAX, SCAN_BYTES_MAX, SCAN_KEYS_MAX};
use crate::log::command::{Command, Op, WriteOp};
use crate::shard::Shard;
use crate::store::keys::VersionKey;
use crate::store::write_workspace::WriteWorkspace;

const KEYSPACE: KeyspaceId = KeyspaceId(1);
const SHARD: ShardId = ShardId(0);

/// Creates a shard with `writes` applied. Each write has a key, a value (`None` for a delete), and
/// whether it replaces the existing version.
fn engine(writes: &[(String, Option<Bytes>, bool)]) -> MemoryEngine {
    engine_with_expiry(writes, None)
}

/// Like `engine`, but every value expires at `expiry_ms`.
fn engine_with_expiry(
    writes: &[(String, Option<Bytes>, bool)],
    expiry_ms: Option<u64>,
) -> MemoryEngine {
    engine_at_level(writes, expiry_ms, None)
}

fn engine_at_level(
    writes: &[(String, Option<Bytes>, bool)],
    expiry_ms: Option<u64>,
    level: Option<FeatureLevel>,
) -> MemoryEngine {
    let group = GroupId {
        keyspace: KEYSPACE,
        shard: SHARD,
        zone: ZoneId(1),
        epoch: 0,
    };
    let engine = MemoryEngine::new();
    let mut shard = Shard::create(
        group,
        Incarnation::new(ZoneId(1), 1),
        InjectedBugs::default(),
    );
    let ops = writes
        .iter()
        .zip(1..)
        .map(|((key, content, replaces), id)| {
            Op::Write(WriteOp {
                key: Bytes::from(key.clone()),
                content: content.clone().map_or(Content::Tombstone, Content::Value),
                intent: if *replaces {
                    WriteIntent::Blind
                } else {
                    WriteIntent::Context(CausalContext::new())
                },
                op_id: OpId { stamp_ms: 1, id },
                expires_at_ms: expiry_ms.filter(|_| content.is_some()),
                waiter: ProposalWaiter::default(),
            })
        });
    let command = Command {
        hlc: Hlc(1),
        agreed_ms: None,
        ops: level
            .map(|level| Op::RaiseLevel { level })
            .into_iter()
            .chain(ops)
            .collect(),
    };
    let mut work = WriteWorkspace::new(&engine, false);
    shard.apply(1, command, &mut work).unwrap();
    shard.save(&mut work);
    let batch = work.into_batch();
    engine.write(&batch, Durability::Buffered).unwrap();
    engine
}

fn put(key: &str) -> (String, Option<Bytes>, bool) {
    (key.to_owned(), Some(Bytes::from_static(b"value")), true)
}

fn sibling(key: &str) -> (String, Option<Bytes>, bool) {
    (key.to_owned(), Some(Bytes::from_static(b"other")), false)
}

fn delete(key: &str) -> (String, Option<Bytes>, bool) {
    (key.to_owned(), None, true)
}

fn scan(
    engine: &MemoryEngine,
    from: &str,
    to: Option<&str>,
    limit: usize,
    filter: ScanFilter,
) -> (Vec<String>, bool) {
    let query = Query::Scan {
        shard: SHARD,
        from: Bytes::from(from.to_owned()),
        to: to.map(|to| Bytes::from(to.to_owned())),
        limit,
        filter,
        keys_only: false,
    };
    let ReadResult::Page { keys, more } =
        serve(engine, KEYSPACE, Sharding::by_key(1), &query).unwrap()
    else {
        panic!("not a page")
    };
    (
        keys.into_iter()
            .map(|(key, _)| String::from_utf8(key.to_vec()).unwrap())
            .collect(),
        more,
    )
}

#[test]
fn get_of_an_absent_key_returns_an_empty_set() {
    let result = serve(
        &engine(&[]),
        KEYSPACE,
        Sharding::by_key(1),
        &Query::Get {
            key: Bytes::from_static(b"k"),
        },
    );
    assert_eq!(result, Ok(ReadResult::Key(SiblingSet::new())));
}

#[test]
fn get_returns_every_sibling() {
    let engine = engine(&[put("k"), sibling("k")]);
    let Ok(ReadResult::Key(set)) = serve(
        &engine,
        KEYSPACE,
        Sharding::by_key(1),
        &Query::Get {
            key: Bytes::from_static(b"k"),
        },
    ) else {
        panic!("not a key")
    };
    assert_eq!(set.siblings().len(), 2);
}

#[test]
fn scan_returns_live_keys_in_range_and_reports_whether_more_exist() {
    let engine = engine(&[
        put("a"),
        put("b"),
        delete("b"),
        put("c"),
        put("d"),
        delete("d"),
    ]);
    assert_eq!(
        scan(&engine, "", None, 10, ScanFilter::Live),
        (vec!["a".into(), "c".into()], false)
    );
    assert_eq!(
        scan(&engine, "", None, 1, ScanFilter::Live),
        (vec!["a".into()], true)
    );
    assert_eq!(
        scan(&engine, "a\0", None, 1, ScanFilter::Live),
        (vec!["c".into()], false)
    );
    assert_eq!(
        scan(&engine, "", Some("c"), 10, ScanFilter::Live),
        (vec!["a".into()], false)
    );
    assert_eq!(
        scan(&engine, "x", Some("a"), 10, ScanFilter::Live),
        (vec![], false)
    );
    assert_eq!(
        scan(&engine, "", None, 0, ScanFilter::Live),
        (vec!["a".into()], true),
        "a page gets on"
    );
}

#[test]
fn conflict_scan_returns_only_keys_in_conflict() {
    let engine = engine(&[
        put("a"),
        sibling("a"),
        put("b"),
        put("c"),
        sibling("c"),
        put("d"),
        sibling("d"),
        ("d".to_owned(), Some(Bytes::from_static(b"third")), true),
    ]);
    assert_eq!(
        scan(&engine, "", None, 10, ScanFilter::Conflicts),
        (vec!["a".into(), "c".into(), "d".into()], false)
    );
    assert_eq!(
        scan(&engine, "", None, 1, ScanFilter::Conflicts),
        (vec!["a".into()], true)
    );
    assert_eq!(
        scan(&engine, "b", Some("d"), 10, ScanFilter::Conflicts),
        (vec!["c".into()], false)
    );
}

#[test]
fn keys_only_scan_omits_values_and_keeps_dots() {
    let engine = engine(&[put("a"), sibling("a")]);
    let page = |keys_only| {
        let from = Bytes::new();
        let query = Query::Scan {
            shard: SHARD,
            from,
            to: None,
            limit: 5,
            filter: ScanFilter::Live,
            keys_only,
        };
        let Ok(ReadResult::Page { keys, .. }) =
            serve(&engine, KEYSPACE, Sharding::by_key(1), &query)
        else {
            panic!("not a page")
        };
        keys.into_iter().next().unwrap().1
    };
    let (full, stripped) = (page(false), page(true));
    assert!(
        stripped
            .siblings()
            .iter()
            .all(|sibling| sibling.content == Content::Value(Bytes::new()))
    );
    let dots = |set: &SiblingSet| {
        set.siblings()
            .iter()
            .map(|sibling| sibling.dot)
            .collect::<Vec<_>>()
    };
    assert_eq!(dots(&stripped), dots(&full));
}

#[test]
fn page_respects_key_and_byte_limits_but_has_at_least_one_key() {
    let many: Vec<_> = (0..SCAN_KEYS_MAX + 5)
        .map(|n| put(&format!("{n:06}")))
        .collect();
    let (keys, more) = scan(&engine(&many), "", None, usize::MAX, ScanFilter::Live);
    assert_eq!((keys.len(), more), (SCAN_KEYS_MAX, true));

    let large = |key: &str| {
        (
            key.to_owned(),
            Some(Bytes::from(vec![7; SCAN_BYTES_MAX])),
            true,
        )
    };
    let (keys, more) = scan(
        &engine(&[large("a"), large("b")]),
        "",
        None,
        9,
        ScanFilter::Live,
    );
    assert_eq!((keys, more), (vec!["a".to_owned()], true));
}

#[test]
fn keys_only_scan_preserves_the_number_of_versions() {
    let same = |key: &str| (key.to_owned(), Some(Bytes::from_static(b"value")), false);
    let engine = engine(&[put("k"), same("k"), sibling("k")]);
    let versions = |keys_only, sameness| {
        let query = Query::Scan {
            shard: SHARD,
            from: Bytes::new(),
            to: None,
            limit: 5,
            filter: ScanFilter::Conflicts,
            keys_only,
        };
        let Ok(ReadResult::Page { keys, .. }) =
            serve(&engine, KEYSPACE, Sharding::by_key(1), &query)
        else {
            panic!("not a page")
        };
        let [(_, set)] = keys.as_slice() else {
            panic!("one key is in conflict: {keys:?}")
        };
        (set.siblings().len(), set.versions_by(sameness).len())
    };
    assert_eq!(versions(false, SiblingDedup::Content), (3, 2));
    assert_eq!(versions(true, SiblingDedup::Operation), (3, 2));
}

#[test]
fn siblings_with_equal_values_are_not_listed_as_conflicts() {
    let same = ("k".to_owned(), Some(Bytes::from_static(b"value")), false);
    let engine = engine(&[put("k"), same]);
    let listed = scan(&engine, "", None, 5, ScanFilter::Conflicts);
    assert_eq!(listed, (Vec::new(), false));
    let Ok(ReadResult::Digest(digest)) = serve(
        &engine,
        KEYSPACE,
        Sharding::by_key(1),
        &Query::Digest { shard: SHARD },
    ) else {
        panic!("not a digest")
    };
    assert_eq!((digest.keys, digest.conflicts), (1, 0));
}

#[test]
fn digest_covers_live_content_and_ignores_tombstones() {
    let digest = |engine: &MemoryEngine| match serve(
        engine,
        KEYSPACE,
        Sharding::by_key(1),
        &Query::Digest { shard: SHARD },
    ) {
        Ok(ReadResult::Digest(digest)) => digest,
        other => panic!("not a digest: {other:?}"),
    };
    let plain = digest(&engine(&[put("a"), put("b"), sibling("b")]));
    assert_eq!((plain.keys, plain.conflicts), (2, 1));
    assert_eq!(
        digest(&engine(&[put("a"), put("b"), sibling("b"), delete("c")])),
        plain
    );
    assert_ne!(digest(&engine(&[put("a"), put("b")])).sum, plain.sum);
    assert_eq!(digest(&engine(&[])), ShardDigest::default());
}

#[test]
fn read_of_a_corrupt_record_fails() {
    let engine = engine(&[put("a")]);
    let place = ShardPrefix {
        keyspace: KEYSPACE,
        shard: SHARD,
    };
    let mut batch = meridian_storage::Batch::new();
    batch.put(VersionKey::encode(place, b"a"), &b"\x09junk"[..]);
    engine.write(&batch, Durability::Buffered).unwrap();
    let key = Bytes::from_static(b"a");
    let from = Bytes::new();
    let scan = Query::Scan {
        shard: SHARD,
        from,
        to: None,
        limit: 5,
        filter: ScanFilter::Live,
        keys_only: true,
    };
    for query in [Query::Get { key }, scan, Query::Digest { shard: SHARD }] {
        let detail = "Version \"a\" of shard 1/0: unsupported format 9 (expected 3)".to_owned();
        assert_eq!(
            serve(&engine, KEYSPACE, Sharding::by_key(1), &query),
            Err(Error::Corruption { detail })
        );
    }
}

fn count(engine: &MemoryEngine, kind: CountKind, now_ms: u64) -> KeyCount {
    let place = ShardPrefix {
        keyspace: KEYSPACE,
        shard: SHARD,
    };
    key_count::count_shard(engine, place, &kind, Some(now_ms)).unwrap()
}

#[test]
fn key_count_matches_the_keys_visible_to_reads() {
    let concurrent_delete = ("c".to_owned(), None, false);
    let engine = engine_with_expiry(
        &[put("a"), put("b"), delete("b"), put("c"), concurrent_delete],
        Some(50),
    );
    let keys = |policy, now_ms| count(&engine, CountKind::Keys(policy), now_ms);
    assert_eq!(keys(ConflictPolicy::Siblings, 49), KeyCount::Complete(2));
    assert_eq!(
        keys(ConflictPolicy::Newest { keep_ms: 9 }, 49),
        KeyCount::Complete(1)
    );
    assert_eq!(keys(ConflictPolicy::Siblings, 50), KeyCount::Complete(0));
    assert_eq!(
        keys(ConflictPolicy::Newest { keep_ms: 9 }, 50),
        KeyCount::Complete(0)
    );
}

#[test]
fn key_count_scans_a_bounded_part_of_an_index() {
    let many: Vec<_> = (0..KEY_COUNT_ENTRIES_MAX + 3)
        .map(|key| put(&key.to_string()))
        .collect();
    let engine = engine_with_expiry(&many, Some(50));
    let expiries = |from, now_ms| count(&engine, CountKind::Expiries { from }, now_ms);
    let KeyCount::Page(first, next) = expiries(Bytes::new(), 49) else {
        panic!("one page")
    };
    assert_eq!(usize::try_from(first), Ok(KEY_COUNT_ENTRIES_MAX));
    assert_eq!(expiries(next, 49), KeyCount::Complete(3));
    assert_eq!(expiries(Bytes::new(), 50), KeyCount::Complete(0));
    assert_eq!(
        count(&engine, CountKind::Keys(ConflictPolicy::Siblings), 50),
        KeyCount::NeedsScan
    );
}

#[test]
fn each_nonempty_directory_is_listed_once_among_the_keys() {
    let keys = ["a", "a/", "a/1", "a/b/1", "a/b/2", "a0", "b:1", "c/1", "d"];
    let engine = engine(&[&keys.map(put)[..], &[delete("c/1")]].concat());
    let page = |from, to, limit, within| {
        let (names, more) = scan(
            &engine,
            from,
            to,
            limit,
            ScanFilter::Directories { prefix_len: within },
        );
        (names.join(" "), more)
    };
    assert_eq!(page("", None, 9, 0), ("a a/ a0 b: d".to_owned(), false));
    assert_eq!(page("", None, 2, 0), ("a a/".to_owned(), true));
    assert_eq!(page("a/\0", None, 2, 0), ("a0 b:".to_owned(), true));
    assert_eq!(
        page("a/", Some("a0"), 9, 2),
        ("a/ a/1 a/b/".to_owned(), false)
    );
}

#[test]
fn pages_of_a_digest_add_up_to_the_whole_shard() {
    let engine = engine(&[
        put("a"),
        put("b"),
        sibling("b"),
        put("c"),
        delete("c"),
        put("d"),
    ]);
    let place = ShardPrefix {
        keyspace: KEYSPACE,
        shard: SHARD,
    };

    let (mut total, mut pages, mut next) = (ShardDigest::default(), 0, Some(Bytes::new()));
    while let Some(from) = next {
        let page = digest::read_page(&engine, place, &from, 1).unwrap();
        (total, pages, next) = (total.add(page.0), pages + 1, page.1);
    }

    assert_eq!((pages, total.keys, total.conflicts), (4, 3, 1));
    assert_eq!(
        digest::read_page(&engine, place, b"", usize::MAX),
        Ok((total, None))
    );
    assert_eq!(
        digest::read_page(&engine, place, b"past the end", 1),
        Ok((ShardDigest::default(), None))
    );
}

#[test]
fn page_ends_among_deleted_keys() {
    let keys = (0..PAGE_READ_BYTES_MAX / 1000).map(|number| format!("{number:01000}"));
    let writes: Vec<_> = keys
        .flat_map(|key| [put(&key), delete(&key)])
        .chain([put("live")])
        .collect();
    let page = |engine: &MemoryEngine, from: &str| scan(engine, from, None, 10, ScanFilter::Live);
    let last_page = (vec!["live".to_owned()], false);

    let engine = engine(&writes);
    let (cursor, more) = page(&engine, "");
    assert!(more && cursor.len() == 1);
    assert_eq!(page(&engine, &cursor[0]), last_page);
}

/// Returns a shard with more deleted keys in the directory `d/` than one page reads, and one live key.
fn directory_of_deleted_keys() -> MemoryEngine {
    let keys = (0..PAGE_READ_BYTES_MAX / 1000).map(|number| format!("d/{number:01000}"));
    let writes = keys.flat_map(|key| [put(&key), delete(&key)]);
    let writes: Vec<_> = writes.chain([put("d/live")]).collect();
    engine(&writes)
}

#[test]
fn listing_ends_among_deleted_keys_and_still_finds_their_directory() {
    let engine = directory_of_deleted_keys();
    let filter = ScanFilter::Directories { prefix_len: 0 };

    let (cursor, more) = scan(&engine, "", None, 10, filter);
    assert!(more && cursor.len() == 1 && cursor[0].len() > 1000);
    let rest = scan(&engine, &format!("{}\0", cursor[0]), None, 10, filter);
    assert_eq!(rest, (vec!["d/".to_owned()], false));
}
