//! Tests that a zone which has restarted without reaching a majority of the clocks expires keys, but never early.

use meridian_causal::Sibling;
use meridian_core::ids::NodeId;
use meridian_core::time::cluster_clock::ClusterClock;

use crate::three_zones::{SimulatedZones, TICK_MS};

const HOUR_MS: u64 = 3_600_000;

/// A cluster whose first node was down for an hour, and has restarted in isolation.
struct Restarted {
    world: SimulatedZones,
    clock: ClusterClock,
}

impl Restarted {
    fn new(wall_ahead_ms: u64) -> Self {
        let mut world = SimulatedZones::new(1);
        world.connect();
        world.write_with_ttl(0, "short", "1", 5_000);
        world.write_with_ttl(0, "long", "1", 2 * HOUR_MS);
        let stored_ms = world.now().wall_ms;

        world.stop(0);
        world.isolated[0] = true;
        world.now_ms += HOUR_MS;
        world.nodes[0].wall_ahead_ms = wall_ahead_ms;
        let mut clock = ClusterClock::new(NodeId(1), 3);
        clock.resume_from(world.clock(0).mono_ns, stored_ms);
        world.start(0);

        let mut restarted = Self { world, clock };
        restarted.run(2_000);
        restarted
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            let now = self.world.clock(0);
            assert!(!self.clock.update(now).is_certain);
            let core = self.world.nodes[0].core.as_mut().unwrap();
            core.set_clock_bounds(self.clock.bounds(now.mono_ns));
            self.world.run(TICK_MS);
        }
    }

    fn is_live(&self, key: &str) -> bool {
        self.world.siblings(0, key).iter().any(Sibling::is_live)
    }
}

#[test]
fn old_keys_expire_by_the_stored_time_whatever_the_wall_clock_shows() {
    for wall_ahead_ms in [0, 24 * HOUR_MS] {
        let mut zone = Restarted::new(wall_ahead_ms);
        assert!(zone.is_live("short"));

        zone.run(4_000);

        assert!(!zone.is_live("short") && zone.is_live("long"));
    }
}

#[test]
fn new_keys_live_exactly_their_ttl_during_and_after_the_partition() {
    let mut zone = Restarted::new(0);
    zone.world.write_with_ttl(0, "lock", "1", 3_000);
    zone.world.write_with_ttl(0, "session", "1", 30_000);

    zone.run(2_900);
    assert!(zone.is_live("lock"));
    zone.run(1_100);
    assert!(!zone.is_live("lock"));

    zone.world.isolated[0] = false;
    zone.world.nodes[0]
        .core
        .as_mut()
        .unwrap()
        .set_clock_bounds(None);
    zone.world.run(25_000);
    assert_eq!(zone.world.converged_values("session"), ["1"]);
    zone.world.run(3_000);
    assert!(!zone.is_live("session"));
}
