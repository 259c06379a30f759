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

type Done = Result<(), Error>;

/// Sends a put with each string and byte type that is accepted as a key and as a value.
async fn keys(client: &Client, text: String) -> Done {
    let keyspace = client.open("default");
    let (lent, options) = (text.as_str(), WriteOptions::default());
    keyspace.put(&text, &text).await?;
    keyspace.put(lent, lent).await?;
    keyspace.put(text.as_bytes(), text.as_bytes()).await?;
    keyspace.put(b"k/7", b"k/7").await?;
    keyspace.put(*b"k/7", *b"k/7").await?;
    keyspace.put(format!("k/{}", 7), "k/7".to_owned()).await?;
    keyspace.put_with(&text, &text, &options).await?;
    keyspace.put_with(lent, lent, &options).await?;
    client.put(&b"k/7"[..], &b"k/7"[..], &options).await?;
    client
        .put(
            Cow::from(lent).into_owned(),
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
async fn a_key_is_the_same_in_whatever_it_comes() {
    let [a1, _a2, _b1] = support::cluster(&[]).await;
    let client = Client::builder().endpoints([a1.addr.to_string()]).zone("a");
    let client = client.connect().await.unwrap();
    keys(&client, "k/7".to_owned()).await.unwrap();
    let asked = a1.asked();
    assert_eq!(asked.len(), 12);
    for asked in asked {
        let Some(kv::operation::Operation::Put(put)) = asked.operation else {
            panic!("{asked:?}");
        };
        assert_eq!((&put.key[..], &put.value[..]), (&b"k/7"[..], &b"k/7"[..]));
    }
}

async fn update_with_a_callers_text(users: &Keyspace, id: &str, name: &str) -> Done {
    users.update(id, |_| name).await?;
    users.update(id, |_| Some(name)).await?;
    users.update(id, |_| name.to_uppercase()).await?;
    users.update(id, |_| name.as_bytes()).await?;
    users
        .update(id, |_| Change::put_for(name, Duration::from_hours(1)))
        .await?;
    Ok(())
}

async fn update_with_an_owned_text(users: &Keyspace, id: String, name: String) -> Done {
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

async fn update_that_tells_what_it_has_read(ids: &Keyspace) -> Result<u64, Error> {
    let mut next = 0;
    ids.update("last", |last| {
        next = number(last).unwrap_or(0) + 1;
        next.to_string()
    })
    .await?;
    Ok(next)
}

fn number(entry: &Entry) -> Option<u64> {
    str::from_utf8(entry.value()?).ok()?.parse().ok()
}

async fn update_with_a_function(users: &Keyspace) -> Done {
    fn counted(entry: &Entry) -> String {
        entry.values().count().to_string()
    }
    users.update("count", counted).await?;
    Ok(())
}

async fn options_that_end_before_the_await(client: &Client, id: &str) -> Done {
    let put = client.put(id.to_owned(), "1", &WriteOptions::default());
    let get = client.get(id.to_owned(), &ReadOptions::level(ReadLevel::Eventual));
    let txn = client.txn(&TxnOptions::default(), async |txn| txn.put(id, "2"));
    let lease = client.lease(id.to_owned(), &LeaseOptions::default());
    put.await?;
    get.await?;
    txn.await?;
    lease.await?.end().await
}

async fn many_at_once(client: &Client, names: &[String]) -> Done {
    let options = || WriteOptions::default();
    let put = |name: &String| client.put(name.clone(), "x", &options());
    try_join_all(names.iter().map(put)).await?;
    join_all((0..9).map(|n| client.put(format!("k/{n}"), n.to_string(), &options()))).await;
    let users = client.open("users");
    try_join_all(names.iter().map(|name| users.get(name))).await?;
    Ok(())
}

async fn transaction_with_a_callers_text(client: &Client, id: &str, items: &[String]) -> Done {
    let done = client.txn(&TxnOptions::default(), |txn| async move {
        for item in items {
            txn.put(format!("{id}/{item}"), item)?;
        }
        txn.put(id, items.len().to_string())?;
        txn.delete(id)
    });
    done.await?;
    Ok(())
}

async fn transaction_with_an_owned_text(client: &Client, id: String) -> Result<usize, Error> {
    let done = client.txn(&TxnOptions::default(), async |txn| {
        let entry = txn.get(&id).await?;
        txn.put(&id, b"bytes")?;
        txn.put("copy", entry.value().cloned().unwrap_or_default())?;
        Ok(id.len())
    });
    Ok(done.await?.value)
}

async fn transaction_that_takes_what_it_uses(client: &Client, id: u64, item: String) -> Done {
    let key = format!("order/{id}");
    let done = client.txn(&TxnOptions::default(), |txn| async move {
        txn.put(&key, &item)?;
        txn.delete(item)
    });
    done.await?;
    Ok(())
}

async fn transaction_of_a_keyspace(shop: &Keyspace, id: String, item: String) -> Done {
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

async fn transaction_sent_whole(client: &Client, id: &str, from: &str) -> Result<bool, Error> {
    let moved = Transaction::new()
        .when(Compare::value(id.to_owned(), from.to_owned()))
        .then(Action::put(id.to_owned(), format!("{from}, moved")))
        .otherwise(Action::get(id.to_owned()));
    Ok(client.transact(moved).await?.succeeded)
}

async fn conditions(users: &Keyspace, id: &str, expected: &str) -> Done {
    let options = WriteOptions {
        intent: Intent::IfValue(Bytes::copy_from_slice(expected.as_bytes())),
        ..WriteOptions::default()
    };
    users.put_with(id, "next", &options).await?;
    Ok(())
}

async fn a_cache(shop: Keyspace, prefix: String) -> Done {
    let mut cache = BTreeMap::new();
    let mut shown = shop.follow(&prefix);
    while let Some(next) = shown.next().await {
        match next? {
            Followed::Entry(entry) => cache.insert(entry.key.clone(), entry.value().cloned()),
            Followed::Change(change) => cache.insert(change.key, change.value),
            Followed::Reset => {
                cache.clear();
                None
            }
            Followed::Ready => None,
            _ => None,
        };
    }
    Ok(())
}

async fn changes(client: &Client, key: &str) -> Done {
    let mut all = client.open("shop").watch(key);
    let mut one = client.watch(WatchQuery::key(key.to_owned())).events();
    tokio::select! {
        Some(change) = all.next() => drop(change?.value),
        Some(change) = one.next() => drop(change?.value),
    }
    Ok(())
}

async fn one_at_a_time(jobs: &Keyspace, name: &str, work: impl Future<Output = ()>) -> Done {
    let lease: Lease = jobs.lease(name, &LeaseOptions::default()).await?;
    tokio::select! {
        () = work => lease.end().await,
        () = lease.lost() => Ok(()),
    }
}

async fn a_view(shop: &Keyspace, id: &str) -> Done {
    let view = shop.view().await?;
    view.get(id).await?;
    view.entry(id).await?;
    view.close().await
}

async fn a_range(client: &Client, year: u16) -> Result<usize, Error> {
    let txn = client.begin(&TxnOptions::default());
    let orders = txn
        .scan(&KeyRange::prefix(format!("order/{year}/")))
        .await?;
    let more = txn
        .entries(&KeyRange::between(year.to_string(), "a"))
        .await?;
    Ok(orders.len() + more.len())
}

fn is_spawned(task: impl Future<Output = Done> + Send + 'static) {
    drop(tokio::spawn(task));
}

/// Spawns tasks as a server does for each request: a task borrows nothing from outside itself.
fn tasks(client: Client, id: String, name: String) {
    let (users, session) = (client.open("users"), Session::new());
    is_spawned({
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
    is_spawned({
        let (client, id, name) = (client.clone(), id.clone(), name.clone());
        async move {
            let options = TxnOptions::default();
            client
                .txn(&options, async |txn| txn.put(&id, &name))
                .await?;
            transaction_that_takes_what_it_uses(&client, 7, name.clone()).await?;
            client
                .batch_get(vec![id.into()], &ReadOptions::default())
                .await;
            let names = [name];
            many_at_once(&client, &names).await
        }
    });
    is_spawned(a_cache(users.clone(), name.clone()));
    is_spawned(async move {
        let users = users.in_session(&session);
        transaction_of_a_keyspace(&users, id, name).await?;
        one_at_a_time(&users, "job", async {}).await
    });
    is_spawned(async move { changes(&client, "k").await });
}
