//! Tests that a descending scan returns the live keys of its range in reverse, in every mode and zone.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_causal::Content;
use meridian_core::api::request::{
    LocalRequest, Query, Read, ReadLevel, ReadResult, Response, ScanFilter, Write,
};
use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::reads::merge_scan_pages::{ScanOrder, merge_in_order};
use meridian_sim::rng::{RandomDraws, RngStreams};
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, put};
use meridian_sim::wan_cluster::WanCluster;

const SHARDS: u16 = 3;
const PAGE_KEYS: usize = 4;

/// Puts and deletes random keys, of which some are prefixes of others, and updates `live` accordingly.
fn write_randomly(
    cluster: &mut WanCluster,
    keyspace: KeyspaceId,
    live: &mut BTreeSet<Bytes>,
    round: u64,
) {
    let mut rng = RngStreams::new(round).stream("scans", 0);
    for _ in 0..50 {
        let key = rng.between(0, 40).to_string()
            + ["", "\0", "/x"][usize::try_from(rng.between(0, 3)).unwrap()];
        let mut write = put(cluster, keyspace, &key, "1");
        if rng.chance(0.3) {
            live.remove(&write.key);
            write = Write {
                content: Content::Tombstone,
                ..write
            };
        } else {
            live.insert(write.key.clone());
        }
        cluster.call(0, write).unwrap();
    }
}

/// Scans the keys from `1` and before `35`, as a node merges its shards' pages.
fn scan(
    cluster: &mut WanCluster,
    node: usize,
    keyspace: KeyspaceId,
    level: impl Fn(usize) -> ReadLevel,
) -> Vec<Bytes> {
    let (mut found, mut to) = (Vec::new(), Some(Bytes::from("35")));
    while to.is_some() {
        let pages = (0..SHARDS).map(|shard| {
            let query = Query::Scan {
                shard: ShardId(shard),
                from: "1".into(),
                to: to.clone(),
                limit: PAGE_KEYS,
                filter: ScanFilter::LiveDescending,
                keys_only: false,
            };
            let read = Read {
                keyspace,
                level: level(shard.into()),
                query,
                session: None,
            };
            let Response::Read(mut result) = cluster.call(node, read).unwrap() else {
                panic!("no read")
            };
            if let ReadResult::Mirrored(inner, _) = result {
                result = *inner;
            }
            let ReadResult::Page { keys, more } = result else {
                panic!("no page: {result:?}")
            };
            (keys, more)
        });
        let (keys, next) = merge_in_order(pages.collect(), PAGE_KEYS, ScanOrder::Descending);
        found.extend(keys.into_iter().map(|(key, _)| key));
        to = next;
    }
    found
}

fn expected(live: &BTreeSet<Bytes>) -> Vec<Bytes> {
    live.range(Bytes::from("1")..Bytes::from("35"))
        .rev()
        .cloned()
        .collect()
}

#[test]
fn descending_scan_reverses_the_range_in_replicas_mirrors_and_views() {
    for mode in [Mode::Sync, Mode::Async, Mode::Snapshot] {
        let mut cluster = WanCluster::new(
            Topology::THREE_BY_ONE,
            benchmark_delay_ms,
            InjectedBugs::default(),
        );
        let spec = KeyspaceSpec {
            mode,
            home: (mode != Mode::Async).then_some(0),
            shards: SHARDS,
            ..KeyspaceSpec::SYNC
        };
        let keyspace = spec.create(&mut cluster, "posts").unwrap();
        let interval_ms = cluster.catalog().keyspaces[&keyspace].policy.interval_ms;
        let mut live = BTreeSet::new();

        // A mirror keeps several versions of the keys that later rounds change.
        for round in 0..3 {
            write_randomly(&mut cluster, keyspace, &mut live, round);
            cluster.run(2 * interval_ms + 2_000);
            for node in 0..3 {
                assert_eq!(
                    scan(&mut cluster, node, keyspace, |_| ReadLevel::Eventual),
                    expected(&live),
                    "{mode:?}, node {node}"
                );
            }
        }

        let Ok(Response::ViewOpened(view)) = cluster.call(0, LocalRequest::ViewOpen { keyspace })
        else {
            panic!("no view")
        };
        let then = expected(&live);
        write_randomly(&mut cluster, keyspace, &mut live, 3);
        assert_eq!(
            scan(&mut cluster, 0, keyspace, |shard| ReadLevel::View {
                id: view.id,
                node: view.pins[shard]
            }),
            then
        );
        assert_eq!(
            scan(&mut cluster, 0, keyspace, |_| ReadLevel::Linearizable),
            expected(&live)
        );
        check(&cluster).unwrap();
    }
}
