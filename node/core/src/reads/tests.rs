//! Tests of the read queries on a single shard.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Hlc, Incarnation, OpId, Sameness, SiblingSet, ZoneId,
};
use meridian_storage::{Durability, Engine, MemoryEngine};

use super::*;
use crate::api::count::{Count, Counted};
use crate::api::request::Filter;
use crate::api::write::{Waiter, WriteIntent};
use crate::catalog::conflicts::Conflicts;
use crate::config::PlantedBugs;
use crate::ids::GroupId;
use crate::limits::{COUNT_ENTRIES_MAX, SCAN_BYTES_MAX, SCAN_KEYS_MAX};
use crate::log::command::{Command, Op, WriteOp};
use crate::shard::Shard;
use crate::store::workspace::Workspace;

const KEYSPACE: KeyspaceId = KeyspaceId(1);
const SHARD: ShardId = ShardId(0);

/// Creates a shard with `writes` applied. Each write has a key, a value (`None` for a delete), and
/// whether it replaces the existing version.
fn engine(writes: &[(String, Option<Bytes>, bool)]) -> MemoryEngine {
    ending(writes, None)
}

/// Like `engine`, but every value expires at `expiry_ms`.
fn ending(writes: &[(String, Option<Bytes>, bool)], end_ms: Option<u64>) -> MemoryEngine {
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
        PlantedBugs::default(),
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
                expires_at_ms: end_ms.filter(|_| content.is_some()),
                waiter: Waiter::default(),
            })
        });
    let command = Command {
        hlc: Hlc(1),
        agreed_ms: None,
        ops: ops.collect(),
    };
    let mut work = Workspace::new(&engine, false);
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
    filter: Filter,
) -> (Vec<String>, bool) {
    let query = Query::Scan {
        shard: SHARD,
        from: Bytes::from(from.to_owned()),
        to: to.map(|to| Bytes::from(to.to_owned())),
        limit,
        filter,
        keys_only: false,
    };
    let Answer::Page { keys, more } = serve(engine, KEYSPACE, 1, &query).unwrap() else {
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
fn an_absent_key_is_an_empty_set() {
    let answer = serve(
        &engine(&[]),
        KEYSPACE,
        1,
        &Query::Get {
            key: Bytes::from_static(b"k"),
        },
    );
    assert_eq!(answer, Ok(Answer::Key(SiblingSet::new())));
}

#[test]
fn a_get_shows_every_sibling() {
    let engine = engine(&[put("k"), sibling("k")]);
    let Ok(Answer::Key(set)) = serve(
        &engine,
        KEYSPACE,
        1,
        &Query::Get {
            key: Bytes::from_static(b"k"),
        },
    ) else {
        panic!("not a key")
    };
    assert_eq!(set.siblings().len(), 2);
}

#[test]
fn a_scan_shows_live_keys_of_its_range_and_says_whether_there_are_more() {
    let engine = engine(&[
        put("a"),
        put("b"),
        delete("b"),
        put("c"),
        put("d"),
        delete("d"),
    ]);
    assert_eq!(
        scan(&engine, "", None, 10, Filter::Live),
        (vec!["a".into(), "c".into()], false)
    );
    assert_eq!(
        scan(&engine, "", None, 1, Filter::Live),
        (vec!["a".into()], true)
    );
    assert_eq!(
        scan(&engine, "a\0", None, 1, Filter::Live),
        (vec!["c".into()], false)
    );
    assert_eq!(
        scan(&engine, "", Some("c"), 10, Filter::Live),
        (vec!["a".into()], false)
    );
    assert_eq!(
        scan(&engine, "x", Some("a"), 10, Filter::Live),
        (vec![], false)
    );
    assert_eq!(
        scan(&engine, "", None, 0, Filter::Live),
        (vec!["a".into()], true),
        "a page gets on"
    );
}

#[test]
fn a_scan_for_conflicts_shows_those_and_no_others() {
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
        scan(&engine, "", None, 10, Filter::Conflicts),
        (vec!["a".into(), "c".into(), "d".into()], false)
    );
    assert_eq!(
        scan(&engine, "", None, 1, Filter::Conflicts),
        (vec!["a".into()], true)
    );
    assert_eq!(
        scan(&engine, "b", Some("d"), 10, Filter::Conflicts),
        (vec!["c".into()], false)
    );
}

#[test]
fn keys_only_leaves_values_out_and_dots_in() {
    let engine = engine(&[put("a"), sibling("a")]);
    let page = |keys_only| {
        let from = Bytes::new();
        let query = Query::Scan {
            shard: SHARD,
            from,
            to: None,
            limit: 5,
            filter: Filter::Live,
            keys_only,
        };
        let Ok(Answer::Page { keys, .. }) = serve(&engine, KEYSPACE, 1, &query) else {
            panic!("not a page")
        };
        keys.into_iter().next().unwrap().1
    };
    let (full, bare) = (page(false), page(true));
    assert!(
        bare.siblings()
            .iter()
            .all(|sibling| sibling.content == Content::Value(Bytes::new()))
    );
    let dots = |set: &SiblingSet| {
        set.siblings()
            .iter()
            .map(|sibling| sibling.dot)
            .collect::<Vec<_>>()
    };
    assert_eq!(dots(&bare), dots(&full));
}

#[test]
fn a_page_is_bounded_in_keys_and_in_bytes_but_holds_at_least_one() {
    let many: Vec<_> = (0..SCAN_KEYS_MAX + 5)
        .map(|n| put(&format!("{n:06}")))
        .collect();
    let (keys, more) = scan(&engine(&many), "", None, usize::MAX, Filter::Live);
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
        Filter::Live,
    );
    assert_eq!((keys, more), (vec!["a".to_owned()], true));
}

#[test]
fn without_values_siblings_are_as_many_versions_as_with_them() {
    let same = |key: &str| (key.to_owned(), Some(Bytes::from_static(b"value")), false);
    let engine = engine(&[put("k"), same("k"), sibling("k")]);
    let versions = |keys_only, sameness| {
        let query = Query::Scan {
            shard: SHARD,
            from: Bytes::new(),
            to: None,
            limit: 5,
            filter: Filter::Conflicts,
            keys_only,
        };
        let Ok(Answer::Page { keys, .. }) = serve(&engine, KEYSPACE, 1, &query) else {
            panic!("not a page")
        };
        let [(_, set)] = keys.as_slice() else {
            panic!("one key is in conflict: {keys:?}")
        };
        (set.siblings().len(), set.versions_by(sameness).len())
    };
    assert_eq!(versions(false, Sameness::Content), (3, 2));
    assert_eq!(versions(true, Sameness::Operation), (3, 2));
}

#[test]
fn what_says_the_same_is_in_no_list_of_conflicts() {
    let same = ("k".to_owned(), Some(Bytes::from_static(b"value")), false);
    let engine = engine(&[put("k"), same]);
    let listed = scan(&engine, "", None, 5, Filter::Conflicts);
    assert_eq!(listed, (Vec::new(), false));
    let Ok(Answer::Digest(digest)) = serve(&engine, KEYSPACE, 1, &Query::Digest { shard: SHARD })
    else {
        panic!("not a digest")
    };
    assert_eq!((digest.keys, digest.conflicts), (1, 0));
}

#[test]
fn a_digest_counts_live_content_and_does_not_see_tombstones() {
    let digest =
        |engine: &MemoryEngine| match serve(engine, KEYSPACE, 1, &Query::Digest { shard: SHARD }) {
            Ok(Answer::Digest(digest)) => digest,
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
fn a_damaged_record_is_an_error_of_the_read() {
    let engine = engine(&[put("a")]);
    let place = Place {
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
        filter: Filter::Live,
        keys_only: true,
    };
    for query in [Query::Get { key }, scan, Query::Digest { shard: SHARD }] {
        let detail = "Version \"a\" of shard 1/0: unsupported format 9 (expected 2)".to_owned();
        assert_eq!(
            serve(&engine, KEYSPACE, 1, &query),
            Err(Error::Corruption { detail })
        );
    }
}

fn count(engine: &MemoryEngine, of: Counted, now_ms: u64) -> Count {
    let place = Place {
        keyspace: KEYSPACE,
        shard: SHARD,
    };
    count::of(engine, place, &of, Some(now_ms)).unwrap()
}

#[test]
fn keys_are_counted_as_a_reader_finds_them() {
    let beside = ("c".to_owned(), None, false);
    let engine = ending(
        &[put("a"), put("b"), delete("b"), put("c"), beside],
        Some(50),
    );
    let keys = |shows, now_ms| count(&engine, Counted::Keys(shows), now_ms);
    assert_eq!(keys(Conflicts::Siblings, 49), Count::All(2));
    assert_eq!(keys(Conflicts::Newest { keep_ms: 9 }, 49), Count::All(1));
    assert_eq!(keys(Conflicts::Siblings, 50), Count::All(0));
    assert_eq!(keys(Conflicts::Newest { keep_ms: 9 }, 50), Count::All(0));
}

#[test]
fn a_count_goes_through_a_bounded_part_of_an_index() {
    let many: Vec<_> = (0..COUNT_ENTRIES_MAX + 3)
        .map(|key| put(&key.to_string()))
        .collect();
    let engine = ending(&many, Some(50));
    let ends = |from, now_ms| count(&engine, Counted::Ends { from }, now_ms);
    let Count::Page(first, next) = ends(Bytes::new(), 49) else {
        panic!("one page")
    };
    assert_eq!(usize::try_from(first), Ok(COUNT_ENTRIES_MAX));
    assert_eq!(ends(next, 49), Count::All(3));
    assert_eq!(ends(Bytes::new(), 50), Count::All(0));
    assert_eq!(
        count(&engine, Counted::Keys(Conflicts::Siblings), 50),
        Count::Doubtful
    );
}

#[test]
fn each_folder_that_holds_something_is_shown_once_among_the_keys() {
    let keys = ["a", "a/", "a/1", "a/b/1", "a/b/2", "a0", "b:1", "c/1", "d"];
    let engine = engine(&[&keys.map(put)[..], &[delete("c/1")]].concat());
    let page = |from, to, limit, within| {
        let (names, more) = scan(&engine, from, to, limit, Filter::Folders { within });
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
