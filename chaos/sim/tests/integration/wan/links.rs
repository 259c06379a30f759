//! The results of the `kv-chaos wan` experiments, in simulated time.

use meridian_core::api::request::Request;
use meridian_core::catalog::Mode;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::config::InjectedBugs;
use meridian_core::ids::KeyspaceId;
use meridian_core::scripted::Envelope;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::put;
use meridian_sim::wan::{busy_link, latency, regions};

use super::schedule::check;

#[test]
fn every_node_reaches_the_physical_limit_of_its_lease_setting() {
    let limits = [
        (ReadLeases::Off, [60, 60, 100], [60, 60, 100]),
        (ReadLeases::Leader, [60, 60, 100], [60, 0, 100]),
        (ReadLeases::All, [150, 100, 150], [0, 0, 0]),
    ];
    for topology in [Topology::THREE_BY_ONE, Topology::THREE_BY_THREE] {
        for (leases, put_ms, get_ms) in limits {
            let found = latency::measure(topology, leases).unwrap();
            let mut pairs = found
                .put_ms
                .iter()
                .zip(put_ms)
                .chain(found.get_ms.iter().zip(get_ms));
            assert!(
                pairs.all(|(found, limit)| found.abs_diff(limit) <= 1),
                "{topology} {leases:?}: {found:?}"
            );
        }
    }
}

#[test]
fn five_zones_need_less_than_two_round_trips() {
    let found = latency::measure(
        Topology {
            zones: 5,
            nodes_per_zone: 1,
        },
        ReadLeases::Off,
    )
    .unwrap();
    assert_eq!(found.put_ms.iter().max(), Some(&170), "{found:?}");
    assert_eq!(found.get_ms, [140, 100, 140, 140, 140]);
}

fn is_undisturbed(mode: Mode, bugs: InjectedBugs) -> bool {
    let result = busy_link::measure(mode, bugs);
    println!("{result:?}");
    result.is_ok_and(|result| {
        result.puts > 100
            && result.failed + result.elections == 0
            && result.slowest_ms < 120
            && result.sent_percent < 125
    })
}

#[test]
fn replication_does_not_starve_sync_writes() {
    check(InjectedBug::ShareLinkQueue, |bugs| {
        is_undisturbed(Mode::Async, bugs)
    });
}

#[test]
fn large_sync_values_cause_no_elections() {
    check(InjectedBug::ShareLinkQueue, |bugs| {
        is_undisturbed(Mode::Sync, bugs)
    });
}

#[test]
fn queued_writes_and_mirror_pages_are_not_sent_again() {
    for mode in [Mode::Async, Mode::Snapshot] {
        check(InjectedBug::IgnoreLinkDelays, |bugs| {
            is_undisturbed(mode, bugs)
        });
    }
}

#[test]
fn write_crosses_to_each_region_once() {
    let (flat, grouped) = (
        regions::measure(false).unwrap(),
        regions::measure(true).unwrap(),
    );
    // On average, 32/7 zones and 2 regions are remote.
    assert_eq!(
        100 * grouped.effect_bytes / flat.effect_bytes,
        100 * 14 / 32,
        "{flat:?} {grouped:?}"
    );
    assert!(
        grouped.max_lag_ms <= flat.max_lag_ms + 10,
        "{flat:?} {grouped:?}"
    );
}

#[test]
fn zone_fetches_directly_if_its_gateway_fails_or_receives_nothing() {
    let is_down: fn(&Envelope) -> bool = |message| message.from == 5 || message.to == 5;
    for (filter, zones) in [
        (is_down, 6),
        (|message| message.to == 5 && message.from != 6, 7),
    ] {
        let mut cluster = regions::start(true).unwrap();
        cluster.intercept(filter);
        for node in 0..5 {
            let write = put(&mut cluster, KeyspaceId::DEFAULT, "key", "value");
            cluster.call(node, Request::from(write)).unwrap();
        }
        cluster.run(500);
        assert!(
            cluster
                .script
                .arrivals
                .spread_ns(6)
                .any(|lag| lag.is_none()),
            "the zone is not a gateway"
        );
        cluster.run(6_000);
        assert_eq!(
            cluster.script.arrivals.spread_ns(zones).flatten().count(),
            5
        );
    }
}
