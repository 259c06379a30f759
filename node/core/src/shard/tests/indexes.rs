//! Tests of the secondary indexes of one shard.

use super::*;
use crate::api::index_query::{IndexQuery, IndexSelection};
use crate::api::request::{Query, ReadResult};
use crate::catalog::Sharding;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::indexes::{Index, IndexDefinition, IndexId};
use crate::indexes::position::Position;
use crate::indexes::terms;
use crate::limits::{INDEX_LOOKUP_BYTES, PAGE_READ_BYTES_MAX};

const ID: IndexId = IndexId(1);

fn index(prefix: &str) -> Index {
    let definition = IndexDefinition::parse(prefix, &["s:text"]).unwrap();
    Index { id: ID, definition }
}

/// Returns the operations that create an index of the field `s`.
pub(super) fn create(prefix: &str) -> [Op; 2] {
    let (level, indexes) = (FeatureLevel::INDEXES, vec![index(prefix)]);
    [
        Op::RaiseLevel { level },
        Op::SetIndexes {
            revision: 5,
            indexes,
        },
    ]
}

pub(super) fn query(prefix: &str, value: &str) -> IndexQuery {
    let (index, tag) = (index(prefix), None);
    let terms = terms::range(&index.definition, &[bytes(value)], (None, None)).unwrap();
    IndexQuery {
        shard: SHARD_PREFIX.shard,
        selection: IndexSelection { index, tag, terms },
        from: Bytes::new(),
        to: None,
        limit: 100,
        is_descending: false,
        keys_only: false,
        conflicts: ConflictPolicy::Siblings,
        bugs: crate::config::IndexBugs::default(),
    }
}

/// Returns the keys of all pages at the time `now_ms`, and the number of pages.
pub(super) fn run(
    read: &dyn meridian_storage::Read,
    mut query: IndexQuery,
    now_ms: Option<u64>,
) -> Result<(Vec<String>, usize), Error> {
    let mut found = Vec::new();
    for pages in 1.. {
        let request = Query::Index(Box::new(query.clone()));
        let page = crate::reads::serve_at(
            read,
            SHARD_PREFIX.keyspace,
            Sharding::by_key(1),
            &request,
            now_ms,
        )?;
        let ReadResult::Page { keys, more } = page else {
            panic!("{page:?}")
        };

        for (position, _) in keys.iter().filter(|(_, set)| set.has_live()) {
            let key = Position::parse(&query.selection.index.definition, position)?.key;
            found.push(String::from_utf8(key.to_vec()).unwrap());
        }
        match keys.last().filter(|_| more) {
            None => return Ok((found, pages)),
            Some((last, _)) if query.is_descending => query.to = Some(last.clone()),
            Some((last, _)) => query.from = crate::store::keys::successor(last).into(),
        }
    }
    unreachable!()
}

fn keys(zone: &TestZone, query: IndexQuery) -> Vec<String> {
    zone.shard.audit(&zone.engine).unwrap();
    run(&zone.engine, query, None).unwrap().0
}

fn indexed_zone(zone: u16, prefix: &str) -> TestZone {
    let mut zone = TestZone::new(zone);
    zone.apply(create(prefix).into());
    zone
}

fn put_op(zone: &mut TestZone, key: &str, text: &str, expires_at_ms: Option<u64>) -> Op {
    Op::Write(WriteOp {
        key: bytes(key),
        content: value(text),
        intent: WriteIntent::Blind,
        op_id: zone.new_op_id(),
        expires_at_ms,
        waiter: ProposalWaiter::default(),
    })
}

#[test]
fn key_in_conflict_is_found_by_each_visible_version() {
    let mut zones = [1, 2].map(|zone| indexed_zone(zone, ""));
    zones[0].put("k", r#"{"s":"old"}"#);
    zones[1].clock_ms = 5_000;
    zones[1].put("k", r#"{"s":"new"}"#);
    replicate(&mut zones);

    let newest = |value| IndexQuery {
        conflicts: ConflictPolicy::Newest { keep_ms: 0 },
        ..query("", value)
    };
    for zone in &zones {
        assert_eq!(
            [query("", "old"), query("", "new"), newest("new")].map(|query| keys(zone, query)),
            [["k"]; 3]
        );
        assert_eq!(keys(zone, newest("old")), [""; 0]);
    }
}

#[test]
fn build_covers_the_writes_on_both_sides_of_its_cursor() {
    let mut zone = TestZone::new(1);
    for key in ["a", "t/1", "t/2", "t/3", "t/4", "u"] {
        zone.put(key, r#"{"s":"x"}"#);
    }
    zone.apply(create("t/").into());

    // The writes and the step share an entry.
    let [early, late] = ["t/2", "t/4"].map(|key| put_op(&mut zone, key, r#"{"s":"y"}"#, None));
    zone.apply(vec![
        Op::BuildIndex { id: ID, keys: 2 },
        early,
        late,
        Op::BuildIndex { id: ID, keys: 1 },
    ]);
    zone.put("t/0", r#"{"s":"x"}"#);
    zone.delete("t/1");
    assert_eq!(
        run(&zone.engine, query("t/", "x"), None),
        Err(Error::IndexBuilding)
    );

    zone.restart(InjectedBugs::default());
    zone.apply(vec![Op::BuildIndex { id: ID, keys: 2 }]);
    assert_eq!(keys(&zone, query("t/", "x")), ["t/0", "t/3"]);
    assert_eq!(keys(&zone, query("t/", "y")), ["t/2", "t/4"]);
}

#[test]
fn index_is_dropped_only_by_a_later_revision() {
    let mut zone = indexed_zone(1, "");
    zone.put("k", r#"{"s":"x"}"#);
    let drop_at = |revision| {
        vec![Op::SetIndexes {
            revision,
            indexes: Vec::new(),
        }]
    };

    zone.apply(drop_at(4));
    assert_eq!(keys(&zone, query("", "x")), ["k"]);

    zone.apply(drop_at(6));
    zone.shard.audit(&zone.engine).unwrap();
    assert_eq!(
        run(&zone.engine, query("", "x"), None),
        Err(Error::IndexBuilding)
    );
}

#[test]
fn shard_below_the_feature_level_takes_no_index() {
    let (mut zone, [_, set]) = (TestZone::new(1), create(""));
    zone.apply(vec![set]);
    assert!(zone.meta().indexes.all.is_empty());
}

#[test]
fn query_of_all_tags_seeks_past_the_other_terms_in_both_directions() {
    let mut zone = indexed_zone(1, "{*}/");
    for (tag, values) in [("a", "wxy"), ("ab", "wy"), ("b", "xx"), ("c", "w")] {
        for (number, value) in values.chars().enumerate() {
            zone.put(
                &format!("{{{tag}}}/{number}"),
                &format!(r#"{{"s":"{value}"}}"#),
            );
        }
    }

    let mut query = query("{*}/", "x");
    assert_eq!(keys(&zone, query.clone()), ["{a}/1", "{b}/0", "{b}/1"]);
    (query.is_descending, query.limit) = (true, 1);
    assert_eq!(keys(&zone, query.clone()), ["{b}/1", "{b}/0", "{a}/1"]);
    query.selection.tag = Some(bytes("a"));
    assert_eq!(keys(&zone, query), ["{a}/1"]);
}

#[test]
fn page_ends_among_many_expired_candidates() {
    let mut zone = indexed_zone(1, "");
    let expiring =
        (0..PAGE_READ_BYTES_MAX / INDEX_LOOKUP_BYTES + 10).map(|number| format!("{number:05}"));
    let puts = expiring
        .map(|key| put_op(&mut zone, &key, r#"{"s":"x"}"#, Some(9_000)))
        .collect();
    zone.apply(puts);
    zone.put("last", r#"{"s":"x"}"#);

    assert_eq!(
        run(&zone.engine, query("", "x"), Some(9_000)),
        Ok((vec!["last".to_owned()], 2))
    );
}
