//! Checks that the client API accepts calls in the form that a new user would naturally write.
//!
//! Most functions here only have to compile. The one test that runs sends a key of every supported
//! type.
#![expect(dead_code, reason = "most are only type-checked")]

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use meridian_client::proto::kv::v1 as kv;
use meridian_client::{
    Action, Change, Client, Compare, Entry, Error, Followed, Intent, KeyRange, Keyspace, Lease,
    LeaseOptions, ReadLevel, ReadOptions, Session, Transaction, Txn, TxnOptions, WatchQuery,
    WriteOptions,
};

use crate::support;

type UnitResult = Result<(), Error>;

/// Sends a put with each string and byte type that is accepted as a key and as a value.
async fn put_with_every_key_type(client: &Client, text: String) -> UnitResult {
    let keyspace = client.open("default");
    let (borrowed, options) = (text.as_str(), WriteOptions::default());
    keyspace.put(&text, &text).await?;
    keyspace.put(borrowed, borrowed).await?;
    keyspace.put(text.as_bytes(), text.as_bytes()).await?;
    keyspace.put(b"k/7", b"k/7").await?;
    keyspace.put(*b"k/7", *b"k/7").await?;
    keyspace.put(format!("k/{}", 7), "k/7".to_owned()).await?;
    keyspace.put_with(&text, &text, &options).await?;
    keyspace.put_with(borrowed, borrowed, &options).await?;
    client.put(&b"k/7"[..], &b"k/7"[..], &options).await?;
    client
        .put(
            Cow::from(borrowed).into_owned(),
            text.clone().into_bytes(),
            &options,
        )
        .await?;
    client
        .put(
            Bytes::from(text.clone()),
            Bytes::from(text.clone()),
            &options,
        )
        .await?;
    client.put(text, "k/7", &options).await?;
    Ok(())
}

#[tokio::test]
async fn every_key_and_value_type_is_sent_as_the_same_bytes() {
    let [a1, _a2, _b1] = support::cluster(&[]).await;
    let client = Client::builder().endpoints([a1.addr.to_string()]).zone("a");
    let client = client.connect().await.unwrap();
    put_with_every_key_type(&client, "k/7".to_owned())
        .await
        .unwrap();
    let received = a1.received();
    assert_eq!(received.len(), 12);
    for received in received {
        let Some(kv::operation::Operation::Put(put)) = received.operation else {
            panic!("{received:?}");
        };
        assert_eq!((&put.key[..], &put.value[..]), (&b"k/7"[..], &b"k/7"[..]));
    }
}

async fn update_with_borrowed_strings(users: &Keyspace, id: &str, name: &str) -> UnitResult {
    users.update(id, |_| name).await?;
    users.update(id, |_| Some(name)).await?;
    users.update(id, |_| name.to_uppercase()).await?;
    users.update(id, |_| name.as_bytes()).await?;
    users
        .update(id, |_| Change::put_for(name, Duration::from_hours(1)))
        .await?;
    Ok(())
}

async fn update_with_owned_strings(users: &Keyspace, id: String, name: String) -> UnitResult {
    users.update(&id, |_| &name).await?;
    users.update(&id, |_| name.as_str()).await?;
    users.update(&id, |_| name.clone()).await?;
    users
        .update(&id, |user| user.found.then_some(&name))
        .await?;
    users.update(&id, |_| Cow::from(&name)).await?;
    users.overwrite(id, name).await?;
    Ok(())
}

async fn update_with_a_mutable_capture(ids: &Keyspace) -> Result<u64, Error> {
    let mut next = 0;
    ids.update("last", |last| {
        next = parse_number(last).unwrap_or(0) + 1;
        next.to_string()
    })
    .await?;
    Ok(next)
}

fn parse_number(entry: &Entry) -> Option<u64> {
    str::from_utf8(entry.value()?).ok()?.parse().ok()
}

async fn update_with_a_function(users: &Keyspace) -> UnitResult {
    fn count_values(entry: &Entry) -> String {
        entry.values().count().to_string()
    }
    users.update("count", count_values).await?;
    Ok(())
}

async fn options_dropped_before_the_await(client: &Client, id: &str) -> UnitResult {
    let put = client.put(id.to_owned(), "1", &WriteOptions::default());
    let get = client.get(id.to_owned(), &ReadOptions::level(ReadLevel::Eventual));
    let txn = client.txn(&TxnOptions::default(), async |txn| txn.put(id, "2"));
    let lease = client.lease(id.to_owned(), &LeaseOptions::default());
    put.await?;
    get.await?;
    txn.await?;
    lease.await?.end().await
}

async fn concurrent_calls(client: &Client, names: &[String]) -> UnitResult {
    let options = || WriteOptions::default();
    let put = |name: &String| client.put(name.clone(), "x", &options());
    try_join_all(names.iter().map(put)).await?;
    join_all((0..9).map(|n| client.put(format!("k/{n}"), n.to_string(), &options()))).await;
    let users = client.open("users");
    try_join_all(names.iter().map(|name| users.get(name))).await?;
    Ok(())
}

async fn transaction_with_borrowed_strings(
    client: &Client,
    id: &str,
    items: &[String],
) -> UnitResult {
    let commit = client.txn(&TxnOptions::default(), |txn| async move {
        for item in items {
            txn.put(format!("{id}/{item}"), item)?;
        }
        txn.put(id, items.len().to_string())?;
        txn.delete(id)
    });
    commit.await?;
    Ok(())
}

async fn transaction_with_an_owned_string(client: &Client, id: String) -> Result<usize, Error> {
    let commit = client.txn(&TxnOptions::default(), async |txn| {
        let entry = txn.get(&id).await?;
        txn.put(&id, b"bytes")?;
        txn.put("copy", entry.value().cloned().unwrap_or_default())?;
        Ok(id.len())
    });
    Ok(commit.await?.value)
}

async fn transaction_with_moved_captures(client: &Client, id: u64, item: String) -> UnitResult {
    let key = format!("order/{id}");
    let commit = client.txn(&TxnOptions::default(), |txn| async move {
        txn.put(&key, &item)?;
        txn.delete(item)
    });
    commit.await?;
    Ok(())
}

async fn transaction_on_a_keyspace(shop: &Keyspace, id: String, item: String) -> UnitResult {
    shop.txn(async |txn| txn.put(&id, &item)).await?;
    shop.txn(|txn| async move {
        if txn.entry(&id).await?.found {
            return Err(Error::abort("sold"));
        }
        txn.put(&id, &item)
    })
    .await
}

async fn transaction_in_a_function(shop: &Keyspace) -> Result<bool, Error> {
    async fn body(txn: Txn) -> Result<bool, Error> {
        Ok(txn.get("k").await?.found)
    }
    shop.txn(body).await
}

async fn one_shot_transaction(client: &Client, id: &str, from: &str) -> Result<bool, Error> {
    let moved = Transaction::new()
        .when(Compare::value(id.to_owned(), from.to_owned()))
        .then(Action::put(id.to_owned(), format!("{from}, moved")))
        .otherwise(Action::get(id.to_owned()));
    Ok(client.transact(moved).await?.succeeded)
}

async fn conditional_put(users: &Keyspace, id: &str, expected: &str) -> UnitResult {
    let options = WriteOptions {
        intent: Intent::IfValue(Bytes::copy_from_slice(expected.as_bytes())),
        ..WriteOptions::default()
    };
    users.put_with(id, "next", &options).await?;
    Ok(())
}

async fn follow_into_a_cache(shop: Keyspace, prefix: String) -> UnitResult {
    let mut cache = BTreeMap::new();
    let mut events = shop.follow(&prefix);
    while let Some(next) = events.next().await {
        match next? {
            Followed::Entry(entry) => cache.insert(entry.key.clone(), entry.value().cloned()),
            Followed::Change(change) => cache.insert(change.key, change.value),
            Followed::Reset => {
                cache.clear();
                None
            }
            Followed::Ready | Followed::State(_) => None,
            _ => None,
        };
    }
    Ok(())
}

async fn watch_changes(client: &Client, key: &str) -> UnitResult {
    let mut all = client.open("shop").watch(key);
    let mut one = client.watch(WatchQuery::key(key.to_owned())).events();
    tokio::select! {
        Some(change) = all.next() => drop(change?.value),
        Some(change) = one.next() => drop(change?.value),
    }
    Ok(())
}

async fn run_under_a_lease(
    jobs: &Keyspace,
    name: &str,
    work: impl Future<Output = ()>,
) -> UnitResult {
    let lease: Lease = jobs.lease(name, &LeaseOptions::default()).await?;
    tokio::select! {
        () = work => lease.end().await,
        () = lease.lost() => Ok(()),
    }
}

async fn read_from_a_view(shop: &Keyspace, id: &str) -> UnitResult {
    let view = shop.view().await?;
    view.get(id).await?;
    view.entry(id).await?;
    view.close().await
}

async fn scan_in_a_transaction(client: &Client, year: u16) -> Result<usize, Error> {
    let txn = client.begin(&TxnOptions::default());
    let orders = txn
        .scan(&KeyRange::prefix(format!("order/{year}/")))
        .await?;
    let more = txn
        .entries(&KeyRange::between(year.to_string(), "a"))
        .await?;
    Ok(orders.len() + more.len())
}

fn spawn_task(task: impl Future<Output = UnitResult> + Send + 'static) {
    drop(tokio::spawn(task));
}

/// Checks that API calls compile inside spawned tasks, which must be `Send` and `'static`, as in a
/// server's request handlers.
fn calls_in_spawned_tasks(client: Client, id: String, name: String) {
    let (users, session) = (client.open("users"), Session::new());
    spawn_task({
        let (users, id, name) = (users.clone(), id.clone(), name.clone());
        async move {
            users.update(&id, |_| &name).await?;
            users
                .update(&id, |user| user.values().max().cloned())
                .await?;
            users.txn(async |txn| txn.put(&id, &name)).await?;
            users.txn(async |txn| txn.get(&id).await.map(drop)).await
        }
    });
    spawn_task({
        let (client, id, name) = (client.clone(), id.clone(), name.clone());
        async move {
            let options = TxnOptions::default();
            client
                .txn(&options, async |txn| txn.put(&id, &name))
                .await?;
            transaction_with_moved_captures(&client, 7, name.clone()).await?;
            client
                .batch_get(vec![id.into()], &ReadOptions::default())
                .await;
            let names = [name];
            concurrent_calls(&client, &names).await
        }
    });
    spawn_task(follow_into_a_cache(users.clone(), name.clone()));
    spawn_task(async move {
        let users = users.in_session(&session);
        transaction_on_a_keyspace(&users, id, name).await?;
        run_under_a_lease(&users, "job", async {}).await
    });
    spawn_task(async move { watch_changes(&client, "k").await });
}
