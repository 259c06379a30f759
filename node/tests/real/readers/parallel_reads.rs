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

async fn open_parts(keyspace: &Keyspace, moment: Moment) -> Parts {
    let query = PartsQuery {
        moment,
        ..PartsQuery::default()
    };
    keyspace.parts(&query).await.unwrap()
}

/// Reads all `parts` (the pieces into which a keyspace was split for parallel reading), and asserts
/// that no key appears twice. Returns the number of keys with each value, and whether all pages
/// came from the same point in time.
async fn read_parts(
    keyspace: &Keyspace,
    parts: &Parts,
) -> Result<(Vec<(Bytes, usize)>, bool), Error> {
    let (mut values, mut is_consistent) = (BTreeMap::new(), true);
    for part in parts.all() {
        let mut rows = keyspace
            .client()
            .read_part(&Part::from_bytes(&part.to_bytes())?);
        while let Some(page) = rows.next_page().await? {
            is_consistent &= page.is_of_moment;
            for row in page.rows {
                assert!(values.insert(row.key, row.value).is_none());
            }
        }
    }
    let mut counts = BTreeMap::new();
    for value in values.into_values() {
        *counts.entry(value).or_default() += 1;
    }
    Ok((counts.into_iter().collect(), is_consistent))
}

fn all_keys_with(value: &'static str) -> Vec<(Bytes, usize)> {
    vec![(value.into(), KEYS)]
}

#[tokio::test]
async fn each_key_is_in_exactly_one_part_with_its_value_from_when_the_parts_were_opened() {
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
    let other_client = open(&cluster, 2).await;
    assert_eq!(
        read_parts(&other_client, &parts).await.unwrap(),
        (all_keys_with("old"), true)
    );
    let too_many = PartsQuery {
        per_shard: 5000,
        ..query
    };
    assert!(keyspace.parts(&too_many).await.is_err());
    assert!(Part::from_bytes(b"nonsense").is_err() && Part::from_bytes(b"").is_err());
}

#[tokio::test]
async fn values_that_fill_many_pages_are_read_completely_from_a_rate_limited_node() {
    let cluster = Cluster::prepare(&[1], &[]);
    cluster.set_config("parts_bytes_per_s = 16000000");
    let cluster = cluster.start_all();
    let keyspace = create(&cluster, "async").await;
    let value = "x".repeat(100_000);
    fill(&keyspace, &value).await;
    let read = read_parts(&keyspace, &open_parts(&keyspace, Moment::Required).await).await;
    assert!(read.unwrap() == (vec![(value.into(), KEYS)], true));
}

#[tokio::test]
async fn read_point_lost_in_a_restart_fails_if_required_and_is_flagged_if_preferred() {
    let mut cluster = Cluster::start(&[1], &[]);
    let keyspace = create(&cluster, "async").await;
    fill(&keyspace, "old").await;
    let required = open_parts(&keyspace, Moment::Required).await;
    let preferred = open_parts(&keyspace, Moment::Preferred).await;
    cluster.kill(0);
    cluster.spawn(0);
    cluster.wait_ready(0);
    fill(&keyspace, "new").await;
    assert_eq!(
        read_parts(&keyspace, &required).await.unwrap_err().reason(),
        "VIEW_LOST"
    );
    assert_eq!(
        read_parts(&keyspace, &preferred).await.unwrap(),
        (all_keys_with("new"), false)
    );
}

#[tokio::test]
async fn read_point_lost_in_an_alter_fails_if_required_and_is_flagged_if_preferred() {
    let cluster = Cluster::start(&[1, 1, 1], &[]);
    let keyspace = create(&cluster, "async").await;
    fill(&keyspace, "old").await;
    let required = open_parts(&keyspace, Moment::Required).await;
    let preferred = open_parts(&keyspace, Moment::Preferred).await;
    alter(&cluster, "sync").await;
    fill(&keyspace, "new").await;
    assert_eq!(
        read_parts(&keyspace, &required).await.unwrap_err().reason(),
        "VIEW_LOST"
    );
    assert_eq!(
        read_parts(&keyspace, &preferred).await.unwrap(),
        (all_keys_with("new"), false)
    );
}

#[tokio::test]
async fn mirror_parts_are_readable_without_the_home_zone_and_never_switch_generation() {
    let mut cluster = Cluster::start(&[1, 1], &[]);
    let (home, mirror) = (create(&cluster, "snapshot").await, open(&cluster, 1).await);
    let parts_with = async |value| {
        let parts = mirror.parts(&PartsQuery::default()).await.ok()?;
        (read_parts(&mirror, &parts).await.ok()? == (all_keys_with(value), true)).then_some(parts)
    };
    let mut generations = Vec::new();
    for value in ["first", "second", "third", "last"] {
        fill(&home, value).await;
        generations.push(
            eventually(async || parts_with(value).await.ok_or(value))
                .await
                .unwrap(),
        );
    }
    assert_eq!(
        read_parts(&mirror, &generations[0])
            .await
            .unwrap_err()
            .reason(),
        "VIEW_LOST"
    );
    assert_eq!(
        read_parts(&home, &generations[3])
            .await
            .unwrap_err()
            .reason(),
        "BAD_TOKEN"
    );
    cluster.kill(0);
    eventually(async || parts_with("last").await.ok_or(()))
        .await
        .unwrap();
}
