//! Tests that no message carries the data of a keyspace with strict zones into another zone, even while a link is cut.

use std::cell::Cell;
use std::rc::Rc;

use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{KeyspaceChange, KeyspaceCreate, ReadLevel, Response};
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::{Mode, Policy};
use meridian_core::config::InjectedBugs;
use meridian_sim::node::zone_id;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{benchmark_delay_ms, check, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;

const MARKER: &str = "residency-marker";

/// Bytes are printed as text or as numbers, depending on their type.
fn has_marker(message: &PeerMessage) -> bool {
    let (text, numbers) = (format!("{message:?}"), format!("{:?}", MARKER.as_bytes()));
    text.contains(MARKER) || text.contains(numbers.trim_matches(['[', ']']))
}

/// Uses a keyspace of the first three zones while a link between them is cut. Returns whether the fourth saw the marker.
fn leaks(mode: Mode, is_strict: bool) -> bool {
    // The fourth zone is near all others, and so the best relay.
    let delay_ms = |from: usize, to: usize| {
        if from.max(to) == 3 {
            5
        } else {
            benchmark_delay_ms(from, to)
        }
    };
    let topology = Topology {
        zones: 4,
        ..Topology::THREE_BY_ONE
    };
    let mut cluster = WanCluster::new(topology, delay_ms, InjectedBugs::default());
    let policy = Policy {
        mode,
        zones: (0..3).map(zone_id).collect(),
        home: (mode != Mode::Async).then(|| zone_id(0)),
        ..Policy::default()
    };
    let create = KeyspaceCreate {
        name: "eu".to_owned(),
        shards: Some(1),
        policy,
        local_zone: zone_id(0),
    };
    let settings = KeyspaceSettings {
        strict_zones: Some(is_strict),
        ..KeyspaceSettings::default()
    };
    let Ok(Response::KeyspaceCreated(keyspace)) =
        cluster.call(0, KeyspaceChange::create(create).with_settings(settings))
    else {
        panic!("no keyspace")
    };
    cluster.run(6_000);

    let has_leaked = Rc::new(Cell::new(false));
    for cut in [
        &[(0, 1), (1, 0)][..],
        &[(0, 1), (1, 0), (0, 2), (2, 0)],
        &[],
    ] {
        let has_leaked = Rc::clone(&has_leaked);
        cluster.intercept(move |envelope| {
            if envelope.to == 3 && has_marker(&envelope.message) {
                has_leaked.set(true);
            }
            cut.contains(&(envelope.from, envelope.to))
        });
        cluster.run(10_000);

        // These may fail, because the keyspace's zones may have no path to each other.
        for node in 0..3 {
            let write = put(&mut cluster, keyspace, MARKER, MARKER);
            cluster.submit(node, write);
            cluster.submit(node, get(keyspace, MARKER, ReadLevel::Linearizable));
            cluster.submit(node, get(keyspace, MARKER, ReadLevel::Zones { count: 3 }));
        }
        cluster.run(10_000);
    }

    let interval_ms = cluster.catalog().keyspaces[&keyspace].policy.interval_ms;
    cluster.run(2 * interval_ms);
    let read = cluster
        .call(1, get(keyspace, MARKER, ReadLevel::Eventual))
        .unwrap();
    assert_eq!(value_of(&read).unwrap(), MARKER);
    check(&cluster).unwrap();
    has_leaked.get()
}

#[test]
fn relay_in_another_zone_sees_data_only_without_strict_zones() {
    assert!(leaks(Mode::Sync, false));
    for mode in [Mode::Sync, Mode::Async, Mode::Snapshot] {
        assert!(!leaks(mode, true), "{mode:?}");
    }
}
