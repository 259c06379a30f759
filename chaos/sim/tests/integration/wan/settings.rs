//! The validation and persistence of read leases, regions and bandwidth caps.

use meridian_core::Error;
use meridian_core::api::request::{ControlRequest, Request, WanChange};
use meridian_core::catalog::Mode;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::config::InjectedBugs;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms};
use meridian_sim::wan_cluster::WanCluster;

fn five_zones() -> (WanCluster, Vec<String>) {
    let cluster = WanCluster::new(
        Topology {
            zones: 5,
            nodes_per_zone: 1,
        },
        benchmark_delay_ms,
        InjectedBugs::default(),
    );
    let zones = cluster.catalog().zones.values().cloned().collect();
    (cluster, zones)
}

fn cap(one: &str, other: &str, bits_per_s: u64) -> Request {
    Request::Control(ControlRequest::Wan(WanChange::BandwidthCap {
        zones: [one, other].map(str::to_owned),
        bits_per_s: Some(bits_per_s),
    }))
}

fn region(name: &str, zones: &[&str]) -> Request {
    Request::Control(ControlRequest::Wan(WanChange::Region {
        zones: zones.iter().map(ToString::to_string).collect(),
        region: Some(name.to_owned()),
    }))
}

#[test]
fn settings_survive_a_restart() {
    let (mut cluster, zones) = five_zones();
    cluster
        .call(0, cap(&zones[1], &zones[0], 5_000_000))
        .unwrap();
    cluster
        .call(0, region("europe", &[&zones[0], &zones[1]]))
        .unwrap();
    KeyspaceSpec {
        leases: ReadLeases::Leader,
        ..KeyspaceSpec::SYNC
    }
    .create(&mut cluster, "orders")
    .unwrap();
    let before = cluster.catalog().clone();
    let orders = before.keyspace_named("orders").unwrap();
    assert_eq!(
        (before.wan.bandwidth_caps.len(), before.wan.regions.len()),
        (1, 2)
    );
    assert_eq!(before.read_leases(orders), ReadLeases::Leader);
    cluster.start(0);
    assert_eq!(cluster.catalog().wan, before.wan);
    assert_eq!(cluster.catalog().lineages, before.lineages);
}

#[test]
fn invalid_setting_is_rejected_and_changes_nothing() {
    let (mut cluster, zones) = five_zones();
    let (before, one) = (cluster.catalog(), zones[0].as_str());
    for request in [
        cap(one, one, 5_000_000),
        cap(one, "nowhere", 5_000_000),
        cap(one, &zones[1], 999),
        region("europe", &[one, "nowhere"]),
        region("a b", &[one]),
        region("europe", &[]),
    ] {
        let result = cluster.call(0, request);
        assert!(
            matches!(result, Err(Error::InvalidArgument { .. })),
            "{result:?}"
        );
    }
    for (mode, advice) in [
        (Mode::Snapshot, "only to sync"),
        (Mode::Sync, "use --read-leases leader"),
    ] {
        let error = KeyspaceSpec {
            mode,
            leases: ReadLeases::All,
            ..KeyspaceSpec::SYNC
        }
        .create(&mut cluster, "orders")
        .unwrap_err();
        assert!(error.contains(advice), "{error}");
    }
    assert_eq!(cluster.catalog(), before);
}
