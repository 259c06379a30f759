//! Tests of maps, whose fields all zones can write independently, and the helpers that these tests
//! share.

mod ends;
mod fields;
mod readers;

use meridian_causal::{FieldChange, MapChange};

use super::*;
use crate::shard::whole::Whole;

fn asked(fields: &[(&str, FieldChange)]) -> Content {
    let fields = fields
        .iter()
        .map(|(name, change)| (bytes(name), change.clone()));
    Content::Fields(Box::new(MapChange {
        fields: fields.collect(),
        renews: false,
    }))
}

fn to(text: &str) -> FieldChange {
    FieldChange::Put(bytes(text))
}

impl Zone {
    /// Changes fields of the map at the key `k`. Returns the new value for an increment, and
    /// otherwise the number of fields added or removed.
    fn change(&mut self, fields: &[(&str, FieldChange)]) -> i64 {
        let outcome = self.write("k", asked(fields), WriteIntent::Blind);
        let WriteOutcome::Written {
            number: Some(number),
            ..
        } = outcome
        else {
            panic!("not changed: {outcome:?}")
        };
        number
    }

    fn whole(&self) -> SiblingSet {
        Whole::logged(&self.engine, PLACE).load(b"k").unwrap()
    }

    /// Checks the shard's indexes, and returns the visible versions of the key `k` as sorted
    /// strings. A map is returned as JSON.
    fn texts(&self) -> Vec<String> {
        self.check();
        let set = self.meta().shows.read(&self.whole()).into_owned();
        let texts = set.versions().into_iter().filter_map(|one| one.value());
        let mut texts: Vec<_> = texts
            .map(|text| String::from_utf8(text.to_vec()).unwrap())
            .collect();
        texts.sort();
        texts
    }

    fn records(&self) -> usize {
        let mut records = 0;
        let scanned = versions::scan(&self.engine, PLACE, (&[], None), &mut |_, _| {
            records += 1;
            Ok(std::ops::ControlFlow::Continue(()))
        });
        scanned.map(|()| records).unwrap()
    }
}

/// Returns two zones that both have the map `{"a":"1","b":"1"}` at the key `k`.
fn two_zones() -> [Zone; 2] {
    let mut zones = [Zone::counting(1), Zone::counting(2)];
    assert_eq!(zones[0].change(&[("a", to("1")), ("b", to("1"))]), 2);
    replicate(&mut zones);
    zones
}

#[track_caller]
fn expect_everywhere(zones: &mut [Zone; 2], texts: &[&str]) {
    replicate(zones);
    for zone in zones {
        assert_eq!(zone.texts(), texts);
    }
}

/// Runs enough rounds of replication and garbage collection to drop all data that can be dropped.
fn collect_all(zones: &mut [Zone; 2]) {
    for _ in 0..6 {
        replicate(zones);
        let said = zones.each_mut().map(|zone| {
            let ends_by_ms = zone.shard.nothing_ends_by_ms(&zone.engine).unwrap();
            (zone.meta().incarnation, ends_by_ms)
        });
        for zone in zones.iter_mut() {
            zone.endings.extend(said);
            zone.collect(&[1, 2]);
            zone.check();
        }
    }
}
