//! Tests that buyers in every zone sell exactly the stock of a bounded counter, while nodes restart and links fail.

use meridian_causal::Content;
use meridian_core::api::request::{ReadLevel, ReadResult, Request, Response, Write};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::{SumBounds, WriteIntent};
use meridian_core::config::InjectedBugs;
use meridian_core::error::Error;
use meridian_core::ids::KeyspaceId;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::rng::{RandomDraws, RngStreams};
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, check, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;

const STOCK: i64 = 60;
const BUYERS: usize = 6;
const STEP_MS: u64 = 50;

fn add(cluster: &mut WanCluster, keyspace: KeyspaceId, by: i64) -> Write {
    let bounds = SumBounds {
        field: None,
        min: 0,
        max: i64::MAX,
    };
    Write {
        content: Content::Add(by),
        intent: WriteIntent::IfWithin(vec![bounds]),
        ..put(cluster, keyspace, "stock", "")
    }
}

/// A purchase that is retried with its op id until it has an outcome.
struct Purchase {
    request: Request,
    /// The key that a transaction writes as well.
    order: Option<String>,
}

impl Purchase {
    fn new(cluster: &mut WanCluster, keyspace: KeyspaceId, has_order: bool) -> Self {
        let take = add(cluster, keyspace, -1);
        if !has_order {
            return Self {
                request: take.into(),
                order: None,
            };
        }

        let order = format!("order/{}", take.op_id.id);
        let op_id = take.op_id;
        let then =
            [take, put(cluster, keyspace, &order, "1")].map(|write| TransactionAction::Write {
                key: write.key,
                content: write.content,
                intent: write.intent,
                expires_at_ms: None,
            });
        let transaction = Transaction {
            keyspace,
            op_id,
            compare: Vec::new(),
            then: then.into(),
            otherwise: Vec::new(),
        };
        Self {
            request: transaction.into(),
            order: Some(order),
        }
    }
}

/// Returns each purchase with whether it has succeeded. A buyer stops at its first rejection.
fn buy_all(
    cluster: &mut WanCluster,
    keyspace: KeyspaceId,
    seed: u64,
) -> Result<Vec<(Purchase, bool)>, String> {
    let mut rng = RngStreams::new(seed).stream("bounds", 0);
    let mut buyers: Vec<_> = (0..BUYERS)
        .map(|buyer| {
            (
                buyer % 3,
                Purchase::new(cluster, keyspace, buyer % 2 == 0),
                None,
            )
        })
        .collect();
    let mut outcomes = Vec::new();

    for _ in 0..4_000 {
        let victim = usize::try_from(rng.between(0, 3)).unwrap();
        match rng.between(0, 100) {
            0 => cluster.restart(victim),
            1 => cluster.intercept(move |envelope| envelope.from == victim),
            2..5 => cluster.intercept(|_| false),
            _ => {}
        }
        cluster.run(STEP_MS);

        for (node, purchase, attempt) in std::mem::take(&mut buyers) {
            let Some((id, sent_ms)) = attempt else {
                let id = cluster.submit(node, purchase.request.clone());
                buyers.push((node, purchase, Some((id, cluster.clock(0).wall_ms))));
                continue;
            };
            match cluster.take_response(id) {
                None if cluster.clock(0).wall_ms < sent_ms + 6_000 => {
                    buyers.push((node, purchase, attempt));
                }
                Some(Ok(_)) => {
                    buyers.push((
                        node,
                        Purchase::new(cluster, keyspace, purchase.order.is_some()),
                        None,
                    ));
                    outcomes.push((purchase, true));
                }
                Some(Err(Error::OutOfBounds { .. })) => outcomes.push((purchase, false)),
                None | Some(Err(_)) => buyers.push((node, purchase, None)),
            }
        }
        if buyers.is_empty() {
            return Ok(outcomes);
        }
    }
    Err(format!("{} buyers have no outcome", buyers.len()))
}

fn sell_out(seed: u64, bugs: InjectedBugs) -> Result<(), String> {
    let mut cluster = WanCluster::new(Topology::THREE_BY_ONE, benchmark_delay_ms, bugs);
    let spec = KeyspaceSpec {
        home: None,
        shards: 3,
        ..KeyspaceSpec::SYNC
    };
    let keyspace = spec.create(&mut cluster, "shop")?;
    let delivery = add(&mut cluster, keyspace, STOCK);
    cluster.call(0, delivery).unwrap();

    let outcomes = buy_all(&mut cluster, keyspace, seed)?;
    cluster.intercept(|_| false);
    cluster.run(15_000);

    let mut read = |key: &str| {
        cluster
            .call(0, get(keyspace, key, ReadLevel::Linearizable))
            .unwrap()
    };
    let Response::Read(ReadResult::Key(stock)) = read("stock") else {
        panic!("no key")
    };
    let left = stock.siblings()[0].content.visible_value().unwrap();
    let sold = outcomes.iter().filter(|(_, is_sold)| *is_sold).count();
    if left != "0" || i64::try_from(sold) != Ok(STOCK) {
        return Err(format!(
            "seed {seed}: {sold} of {STOCK} items are sold, and {left:?} are left"
        ));
    }
    for (purchase, is_sold) in outcomes {
        if let Some(order) = purchase
            .order
            .filter(|order| value_of(&read(order)).is_some() != is_sold)
        {
            return Err(format!(
                "seed {seed}: {order} contradicts its outcome, {is_sold}"
            ));
        }
    }
    check(&cluster)
}

/// `BOUNDS_SEEDS` selects more seeds.
#[test]
fn bounded_counter_sells_exactly_its_stock_through_restarts_and_cut_links() {
    let seeds = std::env::var("BOUNDS_SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        sell_out(seed, InjectedBugs::default()).unwrap();
    }
}

#[test]
fn bound_that_ignores_the_increment_is_detected() {
    let error = sell_out(0, InjectedBug::BoundsIgnoreIncrement.switches()).unwrap_err();
    assert!(error.contains("61 of 60"), "{error}");
}
