//! Tests that the clients of a contended key take turns, and that none can hold up the others for long.

use meridian_causal::OpId;
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Request, Response, Write};
use meridian_core::api::write::WriteIntent;
use meridian_core::config::InjectedBugs;
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;

fn start() -> (WanCluster, KeyspaceId) {
    let mut cluster = WanCluster::new(
        Topology::THREE_BY_ONE,
        benchmark_delay_ms,
        InjectedBugs::default(),
    );
    let keyspace = KeyspaceSpec::SYNC.create(&mut cluster, "shop").unwrap();
    let first = put(&mut cluster, keyspace, "hot", "0");
    cluster.call(0, first).unwrap();
    (cluster, keyspace)
}

fn reserve(keyspace: KeyspaceId, op_id: OpId, releases: bool) -> Request {
    let query = Query::Reserving {
        key: "hot".into(),
        is_stamped: false,
        op_id,
        releases,
    };
    Request::from(Read {
        keyspace,
        level: ReadLevel::Linearizable,
        query,
        session: None,
    })
}

fn number(response: &Response) -> usize {
    String::from_utf8(value_of(response).unwrap().into())
        .unwrap()
        .parse()
        .unwrap()
}

/// Lets two clients in each zone update one key for 30 s, and returns the updates of each zone.
fn contend(reserves: bool) -> [usize; 3] {
    let (mut cluster, keyspace) = start();
    let plain_read = || get(keyspace, "hot", ReadLevel::Linearizable);
    let mut clients: Vec<_> = (0..6)
        .map(|client| {
            (
                client % 3,
                put(&mut cluster, keyspace, "hot", ""),
                cluster.submit(client % 3, plain_read()),
            )
        })
        .collect();
    let (mut updates, end_ms) = ([0; 3], cluster.clock(0).wall_ms + 30_000);

    while !clients.is_empty() {
        cluster.run(1);
        clients.retain_mut(|(node, write, id)| {
            let request = match cluster.take_response(*id) {
                None => return true,
                Some(Ok(Response::Written(_))) => {
                    updates[*node] += 1;
                    *write = put(&mut cluster, keyspace, "hot", "");
                    if cluster.clock(0).wall_ms > end_ms {
                        return false;
                    }
                    plain_read()
                }
                Some(Ok(response)) => {
                    let Response::Read(ReadResult::Key(set)) = &response else {
                        panic!("{response:?}")
                    };
                    let content =
                        meridian_causal::Content::Value((number(&response) + 1).to_string().into());
                    Write {
                        content,
                        intent: WriteIntent::IfContext(set.read_context()),
                        ..write.clone()
                    }
                    .into()
                }
                Some(Err(Error::VersionMismatch { .. } | Error::Overloaded { .. })) if reserves => {
                    reserve(keyspace, write.op_id, false)
                }
                Some(Err(Error::VersionMismatch { .. })) => plain_read(),
                Some(Err(error)) => panic!("{error:?}"),
            };
            *id = cluster.submit(*node, request);
            true
        });
    }

    assert_eq!(
        number(&cluster.call(0, plain_read()).unwrap()),
        updates.iter().sum::<usize>()
    );
    check(&cluster).unwrap();
    updates
}

#[test]
fn every_zone_completes_a_fifth_of_the_updates_only_with_reservations() {
    let is_fair = |updates: [usize; 3]| updates.iter().all(|zone| 5 * zone >= updates.iter().sum());
    let (with, without) = (contend(true), contend(false));
    assert!(
        is_fair(with) && !is_fair(without),
        "{with:?} with reservations, {without:?} without"
    );
}

#[test]
fn holder_delays_a_put_until_it_releases_its_turn_or_that_expires() {
    for (releases, wait_ms) in [(true, 300), (false, 1_500)] {
        let (mut cluster, keyspace) = start();
        let holder = put(&mut cluster, keyspace, "hot", "").op_id;
        cluster.call(2, reserve(keyspace, holder, false)).unwrap();

        let (other_key, same_key) = (
            put(&mut cluster, keyspace, "cold", "1"),
            put(&mut cluster, keyspace, "hot", "1"),
        );
        let (other_key, same_key) = (cluster.submit(0, other_key), cluster.submit(0, same_key));
        assert!(cluster.await_response(same_key, 300).is_none());
        cluster.take_response(other_key).unwrap().unwrap();

        if releases {
            cluster.submit(2, reserve(keyspace, holder, true));
        }
        cluster.await_response(same_key, wait_ms).unwrap().unwrap();
    }
}
