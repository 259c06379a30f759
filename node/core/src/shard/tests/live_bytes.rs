//! The size of a shard's live data.

use std::ops::ControlFlow;

use super::{SHARD_PREFIX, TestZone, replicate};
use crate::catalog::feature_level::FeatureLevel;
use crate::config::InjectedBugs;
use crate::limits::SIZE_COUNT_PAGE_RECORDS;
use crate::log::command::Op;
use crate::shard::records::live_bytes::RecordBytes;
use crate::shard::records::versions;
use crate::store::keys::VersionKey;
use crate::store::meta::LiveBytes;

/// Returns the size of the records that the shard claims to have counted, from a scan.
pub(super) fn recount(zone: &TestZone) -> u64 {
    let mut total = 0;
    let mut add = |store_key: &[u8], record: &[u8]| {
        let name = VersionKey::user_key(store_key)?;
        if zone.meta().live_bytes.includes(name) {
            total += RecordBytes::new(
                name,
                &VersionKey::decode_borrowed(store_key, record)?.1,
                None,
            )
            .live;
        }
        Ok(ControlFlow::Continue(()))
    };
    versions::scan(&zone.engine, SHARD_PREFIX, (&[], None), &mut add).unwrap();
    total as u64
}

fn upgrade(zone: &mut TestZone) {
    let level = FeatureLevel::LIVE_BYTES;
    zone.apply(vec![Op::RaiseLevel { level }]);
}

#[test]
fn size_follows_puts_siblings_and_deletes_in_every_zone() {
    let mut zones = [1, 2].map(TestZone::new);
    zones.iter_mut().for_each(upgrade);
    let sizes = |zones: &[TestZone; 2]| zones.each_ref().map(|zone| zone.meta().live_bytes.total);

    zones[0].put("k", "replaced");
    zones[0].put("k", "12345");
    zones[1].put("k", "1");
    zones[1].put("other", "1");
    assert_eq!(sizes(&zones), [70, 66 + 70]);

    zones[1].delete("other");
    replicate(&mut zones);
    assert_eq!(sizes(&zones), [70 + 66; 2]);
}

#[test]
fn records_of_an_earlier_release_are_counted_once_while_writes_continue() {
    let (mut zone, keys) = (TestZone::new(1), 2 * SIZE_COUNT_PAGE_RECORDS + 10);
    for number in 0..keys {
        zone.put(&format!("{number:05}"), "v");
    }
    upgrade(&mut zone);

    for page in 0..2 {
        assert!(!zone.meta().live_bytes.is_complete);
        let next = String::from_utf8(zone.meta().live_bytes.counted_to.clone()).unwrap();
        zone.put(&next, "vv");
        zone.delete(&format!("{page:05}"));
        zone.delete(&format!("{:05}", keys - 1 - page));
        zone.restart(InjectedBugs::default());
        zone.apply(vec![Op::CountLiveBytes]);
        zone.check();
    }

    zone.apply(vec![Op::CountLiveBytes]);
    assert!(zone.meta().live_bytes.is_complete);
    assert_eq!(zone.meta().live_bytes.total, (keys as u64 - 4) * 70 + 2);
}

#[test]
fn nothing_is_counted_below_the_feature_level() {
    let mut zone = TestZone::new(1);
    zone.put("k", "v");
    zone.apply(vec![Op::CountLiveBytes]);
    assert_eq!(zone.meta().live_bytes, LiveBytes::default());
}
