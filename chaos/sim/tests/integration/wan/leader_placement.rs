//! Tests that the leaders of a `sync` keyspace settle under a steady load.

use bytes::Bytes;
use meridian_causal::Content;
use meridian_core::api::request::Request;
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::shard_of;
use meridian_core::config::InjectedBugs;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, put};
use meridian_sim::wan_cluster::WanCluster;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

const SHARDS: u16 = 4;
const PER_SECOND: u64 = 20;

/// Sends transactions on `shards(rng)` from all zones, for twice `seconds`, and returns the elections of the second half.
fn late_elections(seconds: u64, shards: fn(&mut SmallRng) -> [u16; 2]) -> u64 {
    let mut cluster = WanCluster::new(
        Topology::THREE_BY_ONE,
        benchmark_delay_ms,
        InjectedBugs::default(),
    );
    let spec = KeyspaceSpec {
        home: None,
        shards: SHARDS,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "orders").unwrap();
    let (mut rng, mut settled) = (SmallRng::seed_from_u64(1), 0);

    for number in 0..2 * seconds * PER_SECOND {
        let write = |shard| {
            let mut keys = (0..).map(|suffix| Bytes::from(format!("{number}-{suffix}")));
            TransactionAction::Write {
                key: keys.find(|key| shard_of(key, SHARDS).0 == shard).unwrap(),
                content: Content::Value(Bytes::new()),
                intent: WriteIntent::Blind,
                expires_at_ms: None,
            }
        };
        let transaction = Transaction {
            keyspace,
            op_id: put(&mut cluster, keyspace, "k", "").op_id,
            compare: Vec::new(),
            then: shards(&mut rng).map(write).into(),
            otherwise: Vec::new(),
        };
        cluster.submit(rng.random_range(0..3), Request::from(transaction));
        cluster.run(1_000 / PER_SECOND);
        if number == seconds * PER_SECOND {
            settled = cluster.script.elections;
        }
    }

    check(&cluster).unwrap();
    cluster.script.elections - settled
}

#[test]
fn leaders_of_shards_that_anchor_each_others_transactions_settle() {
    let pairs = |rng: &mut SmallRng| if rng.random() { [1, 2] } else { [2, 1] };
    assert_eq!(late_elections(90, pairs), 0);
}

#[test]
fn leaders_settle_under_transactions_on_random_shards() {
    let pairs = |rng: &mut SmallRng| [(); 2].map(|()| rng.random_range(0..SHARDS));
    assert_eq!(late_elections(300, pairs), 0);
}
