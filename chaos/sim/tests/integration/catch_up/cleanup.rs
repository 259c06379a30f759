//! Tests that expiry, tombstone collection and op id eviction keep up with the writes.

use meridian_core::limits::TOMBSTONE_RETENTION_MS_MIN;
use meridian_core::shard::load_meta;

use super::*;

/// Returns the number of keys and tombstones in the first zone.
fn stored_keys(fixture: &mut Fixture) -> u64 {
    let group = fixture.status(0).group;
    let meta = load_meta(&*fixture.cluster.nodes[0].engine, group)
        .unwrap()
        .unwrap();
    meta.keys + meta.tombstones
}

#[test]
fn expired_keys_are_removed_as_fast_as_they_are_written() {
    for (zones, mode) in [(1, Mode::Async), (3, Mode::Sync)] {
        let load = Load {
            ttl_ms: Some(500),
            ..Load::new(4_000, 1)
        };
        let mut fixture = Fixture::new(zones, mode, WanCluster::default_bounds());
        fixture.run(load, 10);
        let stored = stored_keys(&mut fixture);
        let retained = load.per_second * TOMBSTONE_RETENTION_MS_MIN / 1_000;
        assert!(
            (1_000..16_000 + retained).contains(&stored),
            "{mode:?}: {stored}"
        );

        fixture.cluster.run(20_000);
        assert_eq!(stored_keys(&mut fixture), 0, "{mode:?}");
    }
}

#[test]
fn op_ids_are_evicted_as_fast_as_they_are_written() {
    let bounds = ConfigurableLimits {
        op_ids_max: 1_000,
        ..WanCluster::default_bounds()
    };
    let mut fixture = Fixture::new(1, Mode::Async, bounds);
    fixture.run(Load::new(2_000, 1), 20);

    // Those of the last 10 seconds are always kept.
    let op_ids = fixture.status(0).op_ids;
    assert!((20_000..25_000).contains(&op_ids), "{op_ids}");
}
