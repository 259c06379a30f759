//! Tests of the invalidations that a client's cache receives: the keys that have changed, and the
//! keys that a prepared transaction may have changed.

use super::*;
use crate::api::cache_invalidation::{ChangePosition, InvalidatedKeys, InvalidationQuery};
use crate::api::request::Query;
use crate::catalog::Sharding;
use crate::limits::INVALIDATION_CHANGES_MAX;

impl TestZone {
    fn read_invalidations(&self, prefix: &str, after: Option<ChangePosition>) -> InvalidatedKeys {
        let (shard, prefix) = (SHARD_PREFIX.shard, bytes(prefix));
        let query = Query::Invalidation(InvalidationQuery {
            shard,
            prefix,
            after,
        });
        match crate::reads::serve(
            &self.engine,
            SHARD_PREFIX.keyspace,
            Sharding::by_key(1),
            &query,
        ) {
            Ok(ReadResult::Invalidation(invalidations)) => invalidations,
            other => panic!("{other:?}"),
        }
    }

    fn current_position(&self) -> ChangePosition {
        self.read_invalidations("", None).through
    }
}

#[test]
fn changed_keys_with_the_prefix_are_invalidated_exactly_once() {
    let mut zone = TestZone::new(1);
    zone.put("a/before", "1");
    let after = Some(zone.current_position());
    for key in ["a/2", "b/1", "a/1", "a/2"] {
        zone.put(key, "1");
    }
    assert_eq!(
        zone.read_invalidations("a/", after).keys.unwrap(),
        ["a/1", "a/2"]
    );
    assert_eq!(
        zone.read_invalidations("", Some(zone.current_position()))
            .keys,
        Some(Vec::new())
    );
}

#[test]
fn keys_written_by_a_transaction_are_invalidated_once_it_is_prepared() {
    let mut zone = TestZone::new(1);
    let after = Some(zone.current_position());
    zone.prepare(7, part(vec![absent("compared")], vec![put("k", "2")]));
    assert_eq!(zone.read_invalidations("", after).keys.unwrap(), ["k"]);
    zone.resolve(7, TxnDecision::Aborted);
    assert_eq!(zone.read_invalidations("", after).keys, Some(Vec::new()));
}

#[test]
fn missing_stale_future_or_foreign_position_invalidates_all_keys() {
    let mut zone = TestZone::new(1);
    let first = Some(zone.current_position());
    for _ in 0..INVALIDATION_CHANGES_MAX {
        zone.put("k", "1");
    }
    assert_eq!(zone.read_invalidations("", first).keys.unwrap(), ["k"]);
    zone.put("k", "1");
    let current = zone.current_position();
    let ahead = ChangePosition {
        change: current.change + 1,
        ..current
    };
    let other = ChangePosition {
        incarnation: !current.incarnation,
        ..current
    };
    for after in [None, first, Some(ahead), Some(other)] {
        let invalidations = zone.read_invalidations("", after);
        assert_eq!((invalidations.keys, invalidations.through), (None, current));
    }
}
