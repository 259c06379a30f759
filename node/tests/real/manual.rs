//! Runs the Rust examples of `docs/guides/rust.md` and `README.md` against a real cluster.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "the examples match only the variants that they need"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use meridian_client::{
    Cache, Change, Client, Effect, Error, Followed, Intent, Keyspace, Lease, LeaseOptions, OpId,
    Revision, Session, WatchEvent, WatchQuery, WriteOptions, reason,
};
use tokio::sync::{mpsc, watch};

use crate::cluster::{Cluster, eventually};

const GUIDE: &str = include_str!("../../../docs/guides/rust.md");
const README: &str = include_str!("../../../README.md");

fn without_whitespace(text: &str) -> String {
    text.split_whitespace().collect()
}

#[test]
fn every_documented_example_appears_in_this_file() {
    let source = without_whitespace(include_str!("manual.rs"));
    let blocks = [README, GUIDE].map(|page| page.split("```rust\n").skip(1).collect::<Vec<_>>());
    assert!(!blocks[0].is_empty() && blocks[1].len() > 5, "{blocks:?}");
    let blocks = blocks.iter().flatten();
    let blocks = blocks.filter_map(|rest| rest.split("```").next());
    for block in blocks {
        assert!(
            source.contains(&without_whitespace(block)),
            "this example is missing from manual.rs:\n{block}"
        );
    }
}

async fn connected(endpoints: [String; 2]) -> Result<Client, Error> {
    let client = Client::builder()
        .endpoints(endpoints) // HOST:PORT of one or more nodes; the client discovers the rest
        .zone("a") // the preferred zone; other zones are used for failover
        .connect()
        .await?;
    Ok(client)
}

async fn rename(users: &Keyspace, id: &str, name: &str) -> Result<bool, Error> {
    let user = users.get(id).await?;
    if user.found {
        users.put(id, name).await?;
    }
    Ok(user.found)
}

/// Adds an item to a cart, which has one item per line. Concurrent versions of the cart are merged by set union.
async fn add(carts: &Keyspace, cart: &str, item: &str) -> Result<(), Error> {
    let added = carts.update(cart, |entry| {
        let carts = entry.values().filter_map(|cart| str::from_utf8(cart).ok());
        let mut items: BTreeSet<&str> = carts.flat_map(str::lines).collect();
        items.insert(item);
        items.into_iter().collect::<Vec<_>>().join("\n")
    });
    added.await?;
    Ok(())
}

async fn empty(carts: &Keyspace, cart: &str) -> Result<(), Error> {
    let emptied = carts.update(cart, |entry| match entry.expiry(0) {
        Some(_) => Change::from(""),
        None => Change::Delete,
    });
    emptied.await?;
    Ok(())
}

/// Decrements the stock and records the order atomically. The closure runs again if the stock changes concurrently.
async fn sell(shop: &Keyspace, item: &str, order: &str) -> Result<u64, Error> {
    let sold = shop.txn(async |txn| {
        let stock = txn.get(item).await?;
        let stock = stock
            .value()
            .and_then(|stock| str::from_utf8(stock).ok()?.parse().ok());
        let Some(left) = stock.and_then(|stock: u64| stock.checked_sub(1)) else {
            return Err(Error::abort("sold out"));
        };
        txn.put(item, left.to_string())?;
        txn.put(order, item)?;
        Ok(left)
    });
    sold.await
}

async fn largest(carts: &Keyspace) -> Result<usize, Error> {
    let mut largest = 0;
    let mut entries = carts.scan("cart/");
    while let Some(entry) = entries.next().await {
        for cart in entry?.values() {
            largest = largest.max(cart.len());
        }
    }
    Ok(largest)
}

/// Takes the last lamp from the stock. Returns false unless exactly one was left.
async fn take(stock: &Keyspace, op_id: Option<OpId>) -> Result<bool, Error> {
    let only_if_one = WriteOptions {
        intent: Intent::IfValue("1".into()),
        op_id,
        ..WriteOptions::default()
    };
    match stock.client().put("lamp", "0", &only_if_one).await {
        Ok(_receipt) => Ok(true),
        Err(error) if error.reason() == reason::VERSION_MISMATCH => Ok(false),
        // The write may have been applied. A retry with the same op id applies it at most once.
        Err(error) if error.effect() == Effect::Unknown && op_id.is_none() => {
            Box::pin(take(stock, error.op_id())).await
        }
        Err(error) => Err(error),
    }
}

async fn order(here: &Keyspace, there: &Keyspace) -> Result<bool, Error> {
    let session = Session::new();
    here.clone()
        .in_session(&session)
        .put("order/1", "tea")
        .await?;
    let token = session.token(); // token.to_string() returns text for a cookie or an HTTP header

    let session = Session::from_token(token);
    let order = there.clone().in_session(&session).get("order/1").await?;
    Ok(order.found) // true, because the read waits for replication
}

type Prices = BTreeMap<Bytes, Option<Bytes>>;

/// Maintains a local copy of all prices and publishes it to subscribers. `None` marks a deleted price.
async fn copy(shop: &Keyspace, prices: &watch::Sender<Prices>) -> Result<(), Error> {
    let mut shown = shop.follow("price/");
    while let Some(next) = shown.next().await {
        let next = next?;
        prices.send_modify(|prices| match next {
            Followed::Entry(entry) => {
                prices.insert(entry.key.clone(), entry.value().cloned());
            }
            Followed::Change(change) => {
                prices.insert(change.key, change.value);
            }
            Followed::Reset => prices.clear(), // changes were missed; all entries are sent again
            Followed::Ready => {}              // all existing entries have been delivered
            _ => {}
        });
    }
    Ok(())
}

/// Processes each order exactly once. `handle` must store the order's revision together with its result.
/// `done` is the last revision that was stored.
async fn orders(
    client: &Client,
    done: Revision,
    mut handle: impl AsyncFnMut(WatchEvent),
) -> Result<(), Error> {
    let orders = WatchQuery::prefix("order/").after(done);
    let mut orders = client.watch(orders).events();
    while let Some(order) = orders.next().await {
        handle(order?).await;
    }
    Ok(())
}

/// Runs `work` while holding a lock. Returns false if the lock was lost, so that another process may have started.
async fn alone(jobs: &Keyspace, work: impl AsyncFnOnce(u64)) -> Result<bool, Error> {
    let options = LeaseOptions {
        ttl: Duration::from_secs(10), // the lease expires this long after the last renewal
        wait: Duration::from_mins(1), // maximum wait for the lease; zero fails immediately with `LEASE_HELD`
        ..LeaseOptions::default()
    };
    let lease = jobs.lease("nightly", &options).await?;
    tokio::select! {
        () = work(lease.token()) => {}
        () = lease.lost() => return Ok(false),
    }
    lease.end().await?;
    Ok(true)
}

/// Registers this worker's address for service discovery. The key is deleted when the lease ends.
async fn enlist(workers: &Keyspace, name: &str, addr: &str) -> Result<Lease, Error> {
    let lease = workers.lease(name, &LeaseOptions::default()).await?;
    let with_it = WriteOptions {
        lease: Some(lease.named()),
        ..WriteOptions::default()
    };
    workers.put_with(name, addr, &with_it).await?;
    Ok(lease)
}

#[tokio::test]
async fn read_write_and_transaction_examples_work_as_documented() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let endpoints = [0, 1].map(|node| format!("{}:7400", cluster.nodes[node].ip));
    let client = connected(endpoints).await.unwrap();
    let keyspace = client.open("default");

    assert!(!rename(&keyspace, "7", "Ada").await.unwrap());
    keyspace.put("7", "Bob").await.unwrap();
    assert!(rename(&keyspace, &7.to_string(), "Ada").await.unwrap());
    let user = keyspace.get("7").await.unwrap();
    assert_eq!(user.value().unwrap(), "Ada");

    let items: Vec<String> = (10..30).map(|item| item.to_string()).collect();
    let added = items.iter().map(|item| add(&keyspace, "cart/1", item));
    for result in futures::future::join_all(added).await {
        result.unwrap();
    }
    let cart = keyspace.get("cart/1").await.unwrap();
    assert_eq!(cart.value().unwrap(), items.join("\n").as_str());
    assert_eq!(largest(&keyspace).await.unwrap(), items.join("\n").len());
    empty(&keyspace, "cart/1").await.unwrap();
    assert!(!keyspace.get("cart/1").await.unwrap().found);

    let hour = Duration::from_hours(1);
    keyspace.put_for("cart/2", "tea", hour).await.unwrap();
    empty(&keyspace, "cart/2").await.unwrap();
    let cart = keyspace.get("cart/2").await.unwrap();
    assert!(cart.expiry(0).unwrap().left <= hour && cart.value().unwrap().is_empty());
    let kept = keyspace.update("cart/2", |_| Change::Keep).await.unwrap();
    assert_eq!(kept, None);

    keyspace.put("stock", "1").await.unwrap();
    assert_eq!(sell(&keyspace, "stock", "sold/1").await.unwrap(), 0);
    let rejected = sell(&keyspace, "stock", "sold/2").await.unwrap_err();
    assert_eq!(rejected.reason(), reason::TXN_ABORTED);
    assert!(!keyspace.get("sold/2").await.unwrap().found);

    keyspace.put("lamp", "1").await.unwrap();
    assert!(take(&keyspace, None).await.unwrap());
    assert!(!take(&keyspace, None).await.unwrap());

    let endpoint = [format!("{}:7400", cluster.nodes[1].ip)];
    let builder = Client::builder().endpoints(endpoint).zone("b");
    let zone_b = builder.connect().await.unwrap().open("default");
    assert!(order(&keyspace, &zone_b).await.unwrap());
}

#[tokio::test]
async fn watch_and_lease_examples_work_as_documented() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let endpoints = [0, 1].map(|node| format!("{}:7400", cluster.nodes[node].ip));
    let client = connected(endpoints).await.unwrap();
    let shop = client.open("default");
    check_watches(&client, &shop).await;
    crate::keyspace_options::allow_locks(&cluster, "default").await;
    check_leases(&client, &shop).await;
}

/// Checks that the copy contains existing entries and later changes, and that a watch resumes after a revision.
async fn check_watches(client: &Client, shop: &Keyspace) {
    shop.put("price/lamp", "20").await.unwrap();
    let prices = watch::Sender::new(Prices::new());
    let changing = async {
        let mut seen = prices.subscribe();
        drop(seen.wait_for(|prices| prices.len() == 1).await.unwrap());
        shop.put("price/desk", "90").await.unwrap();
        shop.delete("price/lamp").await.unwrap();
        let changed = seen.wait_for(|prices| {
            let price = |name: &str| prices.get(name.as_bytes()).cloned();
            price("price/lamp") == Some(None) && price("price/desk") == Some(Some("90".into()))
        });
        drop(changed.await.unwrap());
    };
    tokio::select! {
        ended = copy(shop, &prices) => panic!("{ended:?}"),
        () = changing => {}
    }

    let writes = async {
        // Keep writing, because the watch may start after the first writes.
        for round in 0_u32.. {
            shop.put(format!("order/{round}"), "lamp").await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    let first = tokio::select! {
        first = order_after(client, Revision::default()) => first,
        () = writes => panic!("the write loop ended unexpectedly"),
    };
    shop.put("order/last", "desk").await.unwrap();
    let next = order_after(client, first.revision).await;
    assert!(next.key.starts_with(b"order/") && next.key != first.key);
}

/// Returns the first order that the `orders` example delivers after the revision `done`.
async fn order_after(client: &Client, done: Revision) -> WatchEvent {
    let (handled, mut seen) = mpsc::unbounded_channel();
    tokio::select! {
        ended = orders(client, done, async |order| handled.send(order).unwrap()) => panic!("{ended:?}"),
        first = seen.recv() => first.unwrap(),
    }
}

/// Checks that fencing tokens increase, that a lease is exclusive, and that its key is deleted when it ends.
async fn check_leases(client: &Client, jobs: &Keyspace) {
    let mut tokens = Vec::new();
    for _ in 0..2 {
        assert!(alone(jobs, async |token| tokens.push(token)).await.unwrap());
    }
    assert!(tokens[0] < tokens[1]);

    let lease = enlist(jobs, "worker/1", "127.0.0.1:9000").await.unwrap();
    let second_attempt = client.lease("worker/1", &LeaseOptions::default()).await;
    assert_eq!(second_attempt.err().unwrap().reason(), reason::LEASE_HELD);
    assert!(jobs.get("worker/1").await.unwrap().found);
    lease.end().await.unwrap();
    let deleted = eventually(async || match jobs.get("worker/1").await {
        Ok(worker) if !worker.found => Ok(()),
        other => Err(other),
    });
    deleted.await.unwrap();
}

/// Creates a 64 MiB cache that is at most one second stale. Create it once, and clone it for each reader.
async fn prices(shop: &Keyspace) -> Result<Cache, Error> {
    let prices = shop.cached(64 << 20, Duration::from_secs(1)).await?;
    prices.get("price/lamp").await?; // a cache miss; the next read of this key is served from memory
    Ok(prices)
}

#[tokio::test]
async fn cache_example_keeps_a_read_key_in_memory() {
    let cluster = Cluster::start(&[1], &[]);
    let endpoint = format!("{}:7400", cluster.nodes[0].ip);
    let client = eventually(async || connected([endpoint.clone(), endpoint.clone()]).await);
    let shop = client.await.unwrap().open("default");
    let cached = eventually(async || {
        prices(&shop)
            .await
            .ok()
            .and_then(|prices| prices.in_memory("price/lamp"))
            .ok_or(())
    });
    assert!(!cached.await.unwrap().found);
}
