//! Tests of maps, whose fields all zones can write independently, and the helpers that these tests
//! share.

mod expiry;
mod fields;
mod large;
mod lost_values;
mod members;
mod reads;

use meridian_causal::{FieldChange, MapChange};

use super::*;
use crate::shard::records::key_reader::LogicalKeyReader;

fn field_changes(fields: &[(&str, FieldChange)]) -> Content {
    let fields = fields
        .iter()
        .map(|(name, change)| (bytes(name), change.clone()));
    Content::Fields(Box::new(MapChange {
        fields: fields.collect(),
        renews: false,
    }))
}

fn put(text: &str) -> FieldChange {
    FieldChange::Put(bytes(text))
}

impl TestZone {
    /// Changes fields of the map at the key `k`. Returns the new value for an increment, and
    /// otherwise the number of fields added or removed.
    fn write_fields(&mut self, fields: &[(&str, FieldChange)]) -> i64 {
        let outcome = self.write("k", field_changes(fields), WriteIntent::Blind);
        let WriteOutcome::Written {
            number: Some(number),
            ..
        } = outcome
        else {
            panic!("not changed: {outcome:?}")
        };
        number
    }

    fn load_with_map(&self) -> SiblingSet {
        LogicalKeyReader::as_logged(&self.engine, SHARD_PREFIX)
            .load(b"k")
            .unwrap()
    }

    /// Checks the shard's indexes, and returns the visible versions of the key `k` as sorted
    /// strings. A map is returned as JSON.
    fn visible_texts(&self) -> Vec<String> {
        self.check();
        let set = self
            .meta()
            .conflict_policy
            .read(&self.load_with_map())
            .into_owned();
        let texts = set
            .versions()
            .into_iter()
            .filter_map(|version| version.value());
        let mut texts: Vec<_> = texts
            .map(|text| String::from_utf8(text.to_vec()).unwrap())
            .collect();
        texts.sort();
        texts
    }

    fn record_count(&self) -> usize {
        let mut records = 0;
        let scanned = versions::scan(&self.engine, SHARD_PREFIX, (&[], None), &mut |_, _| {
            records += 1;
            Ok(std::ops::ControlFlow::Continue(()))
        });
        scanned.map(|()| records).unwrap()
    }
}

/// Returns two zones that both have the map `{"a":"1","b":"1"}` at the key `k`.
fn zones_with_map() -> [TestZone; 2] {
    let mut zones = [TestZone::with_counters(1), TestZone::with_counters(2)];
    assert_eq!(
        zones[0].write_fields(&[("a", put("1")), ("b", put("1"))]),
        2
    );
    replicate(&mut zones);
    zones
}

#[track_caller]
fn expect_everywhere(zones: &mut [TestZone; 2], expected: &[&str]) {
    replicate(zones);
    for zone in zones {
        assert_eq!(zone.visible_texts(), expected);
    }
}

/// Runs enough rounds of replication and garbage collection to drop all data that can be dropped.
fn run_full_gc(zones: &mut [TestZone; 2]) {
    for _ in 0..6 {
        replicate(zones);
        let reports = zones.each_mut().map(|zone| {
            let until_ms = zone.shard.no_expiry_until_ms(&zone.engine).unwrap();
            (zone.meta().incarnation, until_ms)
        });
        for zone in zones.iter_mut() {
            zone.peer_no_expiry_until_ms.extend(reports);
            zone.run_gc(&[1, 2]);
            zone.check();
        }
    }
}
