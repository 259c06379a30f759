//! Property tests of replication between zones.
//!
//! Zones make blind writes, writes with a causal context, explicit overwrites and deletes. They
//! deliver each writer's writes in order, also through other zones and repeatedly. They run
//! anti-entropy rounds, which may finish or be abandoned, and keep writing during them.

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::zone_simulation::{
    KEYS, ReplicationSimulation, SimulatedReplaceMode, SimulatedWrite, SimulationAction,
    WriteDelivery,
};

const ZONES: usize = 3;
const CLIENTS: usize = 3;

fn any_mode() -> impl Strategy<Value = SimulatedReplaceMode> {
    prop_oneof![3 => Just(SimulatedReplaceMode::Newest), 1 => Just(SimulatedReplaceMode::All), 1 => Just(SimulatedReplaceMode::EmptyContext), 4 => Just(SimulatedReplaceMode::ClientContext)]
}

fn any_action() -> impl Strategy<Value = SimulationAction> {
    let zone = || 0..ZONES;
    prop_oneof![
        8 => (zone(), 0..KEYS, 0..CLIENTS, any_mode(), prop::bool::weighted(0.2))
            .prop_map(|(zone, key, client, mode, delete)| SimulationAction::Write(SimulatedWrite { zone, key, client, mode }, delete)),
        1 => (zone(), zone(), 0..KEYS)
            .prop_map(|(a, b, key)| SimulationAction::WriteInTwoZones { zones: [a, b], key }),
        3 => (zone(), 0..KEYS, 0..CLIENTS).prop_map(|(zone, key, client)| SimulationAction::Read { zone, key, client }),
        8 => (zone(), zone(), 0..8usize, 0..3u64, 1..5usize)
            .prop_map(|(from, to, incarnation, again, count)| SimulationAction::Deliver(WriteDelivery { from, to, incarnation, resend: again, count })),
        1 => zone().prop_map(|zone| SimulationAction::Reincarnate { zone }),
        1 => (zone(), zone()).prop_map(|(from, to)| SimulationAction::BeginAntiEntropy { from, to }),
        2 => zone().prop_map(|zone| SimulationAction::RepairOneKey { zone }),
        1 => zone().prop_map(|zone| SimulationAction::AbandonAntiEntropy { zone }),
    ]
}

proptest! {
    #[test]
    fn fully_replicated_zones_converge_without_losing_writes(
        actions in prop::collection::vec(any_action(), 1..80), absent_is_received: bool,
    ) {
        let mut world = ReplicationSimulation::new(3, absent_is_received);
        world.run(&actions);
        world.settle();
        for zone in 0..ZONES {
            prop_assert_eq!(world.encoded_sets(zone), world.encoded_sets(0), "zone {}", zone);
        }
        for (key, set) in world.sets(0) {
            let dots: BTreeSet<_> = set.siblings().iter().map(|sibling| sibling.dot).collect();
            prop_assert_eq!(dots, world.expected_survivors(key), "key {}", key);
        }
    }

    #[test]
    fn anti_entropy_gives_the_same_state_as_ordered_delivery(
        actions in prop::collection::vec(any_action(), 1..60), from in 0..ZONES, to in 0..ZONES,
    ) {
        let mut ordered = ReplicationSimulation::new(3, false);
        let ships = |action: &SimulationAction| !matches!(action, SimulationAction::BeginAntiEntropy { .. });
        ordered.run(&actions.into_iter().filter(ships).collect::<Vec<_>>());
        let mut compared = ordered.clone();
        ordered.deliver_all(from, to);
        compared.run_anti_entropy(from, to);
        prop_assert_eq!(ordered.encoded_sets(to), compared.encoded_sets(to));
    }
}
