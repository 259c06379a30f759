//! Tests of the invalidations that a client's cache receives: the keys that have changed, and the
//! keys that a prepared transaction may have changed.

use super::*;
use crate::api::request::Query;
use crate::api::touched::{Position, Touched, TouchedKeys};
use crate::limits::TOUCHED_CHANGES_MAX;

impl Zone {
    fn touched(&self, prefix: &str, after: Option<Position>) -> TouchedKeys {
        let (shard, prefix) = (PLACE.shard, bytes(prefix));
        let query = Query::Touched(Touched {
            shard,
            prefix,
            after,
        });
        match crate::reads::serve(&self.engine, PLACE.keyspace, 1, &query) {
            Ok(Answer::Touched(touched)) => touched,
            other => panic!("{other:?}"),
        }
    }

    fn stands(&self) -> Position {
        self.touched("", None).through
    }
}

#[test]
fn keys_that_begin_alike_are_named_once_and_not_again() {
    let mut zone = Zone::new(1);
    zone.put("a/before", "1");
    let after = Some(zone.stands());
    for key in ["a/2", "b/1", "a/1", "a/2"] {
        zone.put(key, "1");
    }
    assert_eq!(zone.touched("a/", after).keys.unwrap(), ["a/1", "a/2"]);
    assert_eq!(zone.touched("", Some(zone.stands())).keys, Some(Vec::new()));
}

#[test]
fn the_keys_of_a_transaction_are_named_as_soon_as_it_may_be_acknowledged() {
    let mut zone = Zone::new(1);
    let after = Some(zone.stands());
    zone.prepare(7, part(vec![absent("compared")], vec![put("k", "2")]));
    assert_eq!(zone.touched("", after).keys.unwrap(), ["k"]);
    zone.resolve(7, Verdict::Aborted);
    assert_eq!(zone.touched("", after).keys, Some(Vec::new()));
}

#[test]
fn who_is_new_far_behind_ahead_or_of_another_log_is_to_forget_everything() {
    let mut zone = Zone::new(1);
    let first = Some(zone.stands());
    for _ in 0..TOUCHED_CHANGES_MAX {
        zone.put("k", "1");
    }
    assert_eq!(zone.touched("", first).keys.unwrap(), ["k"]);
    zone.put("k", "1");
    let now = zone.stands();
    let ahead = Position {
        change: now.change + 1,
        ..now
    };
    let other = Position {
        incarnation: !now.incarnation,
        ..now
    };
    for after in [None, first, Some(ahead), Some(other)] {
        let touched = zone.touched("", after);
        assert_eq!((touched.keys, touched.through), (None, now));
    }
}
