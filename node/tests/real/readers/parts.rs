use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_client::{Error, KeyRange, Keyspace, Moment, Part, Parts, PartsQuery};

use super::{alter, create, open};
use crate::cluster::{Cluster, eventually};

const KEYS: usize = 300;

async fn fill(keyspace: &Keyspace, value: &str) {
    let puts = (0..KEYS).map(|key| keyspace.put(format!("k/{key:03}"), value));
    futures::future::try_join_all(puts).await.unwrap();
}

async fn parts_of(keyspace: &Keyspace, moment: Moment) -> Parts {
    let query = PartsQuery {
        moment,
        ..PartsQuery::default()
    };
    keyspace.parts(&query).await.unwrap()
}

/// Reads all parts and asserts that no key appears twice. Returns the number of keys with each
/// value, and whether all pages came from the same point in time.
async fn read(keyspace: &Keyspace, parts: &Parts) -> Result<(Vec<(Bytes, usize)>, bool), Error> {
    let (mut all, mut is_of_moment) = (BTreeMap::new(), true);
    for part in parts.all() {
        let mut rows = keyspace
            .client()
            .read_part(&Part::from_bytes(&part.to_bytes())?);
        while let Some(page) = rows.next_page().await? {
            is_of_moment &= page.is_of_moment;
            for row in page.rows {
                assert!(all.insert(row.key, row.value).is_none());
            }
        }
    }
    let mut counts = BTreeMap::new();
    for value in all.into_values() {
        *counts.entry(value).or_default() += 1;
    }
    Ok((counts.into_iter().collect(), is_of_moment))
}

fn all(value: &'static str) -> Vec<(Bytes, usize)> {
    vec![(value.into(), KEYS)]
}

#[tokio::test]
async fn each_key_is_in_one_part_as_it_was_when_the_parts_were_made() {
    let cluster = Cluster::start(&[3], &[]);
    let keyspace = create(&cluster, "async").await;
    fill(&keyspace, "old").await;
    keyspace.put("other", "old").await.unwrap();
    let query = PartsQuery {
        range: KeyRange {
            prefix: "k/".into(),
            ..KeyRange::default()
        },
        per_shard: 3,
        moment: Moment::Required,
    };
    let parts = keyspace.parts(&query).await.unwrap();
    fill(&keyspace, "new").await;
    assert_eq!(parts.all().len(), 12);
    assert!(parts.time_ms().is_some() && parts.all().iter().all(|part| !part.node().is_empty()));
    let elsewhere = open(&cluster, 2).await;
    assert_eq!(read(&elsewhere, &parts).await.unwrap(), (all("old"), true));
    let too_many = PartsQuery {
        per_shard: 5000,
        ..query
    };
    assert!(keyspace.parts(&too_many).await.is_err());
    assert!(Part::from_bytes(b"nonsense").is_err() && Part::from_bytes(b"").is_err());
}

#[tokio::test]
async fn values_that_fill_many_pages_come_whole_from_a_node_that_lets_readers_wait() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set("parts_bytes_per_s = 16000000");
    let cluster = cluster.started();
    let keyspace = create(&cluster, "async").await;
    let value = "x".repeat(100_000);
    fill(&keyspace, &value).await;
    let read = read(&keyspace, &parts_of(&keyspace, Moment::Required).await).await;
    assert!(read.unwrap() == (vec![(value.into(), KEYS)], true));
}

#[tokio::test]
async fn a_point_in_time_that_a_restart_has_taken_is_refused_or_said_to_be_left() {
    let mut cluster = Cluster::start(&[1], &[]);
    let keyspace = create(&cluster, "async").await;
    fill(&keyspace, "old").await;
    let required = parts_of(&keyspace, Moment::Required).await;
    let preferred = parts_of(&keyspace, Moment::Preferred).await;
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_ready(0);
    fill(&keyspace, "new").await;
    assert_eq!(
        read(&keyspace, &required).await.unwrap_err().reason(),
        "VIEW_LOST"
    );
    assert_eq!(
        read(&keyspace, &preferred).await.unwrap(),
        (all("new"), false)
    );
}

#[tokio::test]
async fn a_point_in_time_that_an_alter_has_taken_is_refused_or_said_to_be_left() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let keyspace = create(&cluster, "async").await;
    fill(&keyspace, "old").await;
    let required = parts_of(&keyspace, Moment::Required).await;
    let preferred = parts_of(&keyspace, Moment::Preferred).await;
    alter(&cluster, "sync").await;
    fill(&keyspace, "new").await;
    assert_eq!(
        read(&keyspace, &required).await.unwrap_err().reason(),
        "VIEW_LOST"
    );
    assert_eq!(
        read(&keyspace, &preferred).await.unwrap(),
        (all("new"), false)
    );
}

#[tokio::test]
async fn a_mirror_is_read_without_its_home_and_never_at_another_generation() {
    let mut cluster = Cluster::start(&[1, 1], &[]);
    let (home, mirror) = (create(&cluster, "snapshot").await, open(&cluster, 1).await);
    let shown = async |value| {
        let parts = mirror.parts(&PartsQuery::default()).await.ok()?;
        (read(&mirror, &parts).await.ok()? == (all(value), true)).then_some(parts)
    };
    let mut of_each = Vec::new();
    for value in ["first", "second", "third", "last"] {
        fill(&home, value).await;
        of_each.push(
            eventually(async || shown(value).await.ok_or(value))
                .await
                .unwrap(),
        );
    }
    assert_eq!(
        read(&mirror, &of_each[0]).await.unwrap_err().reason(),
        "VIEW_LOST"
    );
    assert_eq!(
        read(&home, &of_each[3]).await.unwrap_err().reason(),
        "BAD_TOKEN"
    );
    cluster.kill(0);
    eventually(async || shown("last").await.ok_or(()))
        .await
        .unwrap();
}
