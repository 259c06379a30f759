//! Tests of the server side of transactions, through any node of a zone: the stamps (tokens that
//! identify the version that a read saw), checking that those versions are unchanged, and rejecting
//! invalid requests.

use std::collections::BTreeMap;

use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;
use meridian_proto::kv::v1::outcome::Outcome;
use tonic_types::StatusExt as _;

use crate::cluster::{Cluster, eventually};

/// Sends `operations` to node `index` in one message. Returns their outcomes, keyed by their
/// position in `operations`.
async fn operate(
    cluster: &Cluster,
    index: usize,
    operations: Vec<Operation>,
) -> BTreeMap<u64, Outcome> {
    let operations = (0..).zip(operations).map(|(id, operation)| kv::Operation {
        id,
        deadline_ms: 0,
        forward: false,
        operation: Some(operation),
    });
    let request = kv::OperateRequest {
        keyspace: String::new(),
        operations: operations.collect(),
    };
    let mut client = cluster.kv(index).await;
    let stream = futures::stream::iter([request]);
    let mut responses = client.operate(stream).await.unwrap().into_inner();
    let mut outcomes = BTreeMap::new();
    while let Some(message) = responses.message().await.unwrap() {
        outcomes.extend(
            message
                .outcomes
                .into_iter()
                .map(|outcome| (outcome.id, outcome.outcome.unwrap())),
        );
    }
    outcomes
}

/// Runs one operation, retrying it as long as it fails with a retryable error.
async fn execute(cluster: &Cluster, index: usize, operation: Operation) -> Outcome {
    let result = eventually(async || {
        let mut outcomes = operate(cluster, index, vec![operation.clone()]).await;
        let outcome = outcomes.remove(&0).unwrap();
        if let Outcome::Error(error) = &outcome
            && error.retryable
        {
            return Err(format!("{error:?}"));
        }
        Ok(outcome)
    });
    result.await.unwrap()
}

fn stamped_get(key: &str) -> Operation {
    Operation::Get(kv::Get {
        key: key.to_owned().into(),
        stamped: true,
        ..kv::Get::default()
    })
}

async fn read_stamp(cluster: &Cluster, index: usize, key: &str) -> kv::Compare {
    let Outcome::Get(get) = execute(cluster, index, stamped_get(key)).await else {
        panic!("{key} was not read")
    };
    kv::Compare {
        compare: Some(kv::compare::Compare::Unchanged(kv::Unchanged {
            key: key.to_owned().into(),
            stamp: get.stamp,
        })),
    }
}

async fn read_range_stamps(cluster: &Cluster, index: usize, prefix: &str) -> Vec<kv::Compare> {
    let scan = kv::Scan {
        prefix: prefix.to_owned().into(),
        stamped: true,
        ..kv::Scan::default()
    };
    let Outcome::Scan(page) = execute(cluster, index, Operation::Scan(scan)).await else {
        panic!("{prefix} was not read")
    };
    let compare = page.range_stamps.into_iter().map(|range| kv::Compare {
        compare: Some(kv::compare::Compare::RangeUnchanged(range)),
    });
    compare.collect()
}

async fn is_valid(cluster: &Cluster, index: usize, compare: Vec<kv::Compare>) -> bool {
    let validate = Operation::Validate(kv::Validate { compare });
    let Outcome::Validate(response) = execute(cluster, index, validate).await else {
        panic!("an answer to something else");
    };
    response.holds
}

#[tokio::test]
async fn stamps_validate_at_any_node_until_their_key_or_range_changes() {
    let cluster = Cluster::start(&[3], &[]);
    for n in 0..8 {
        let key = format!("k{n}");
        cluster.put_until_acknowledged(n % 3, &key, "1").await;
    }
    let mut stamps = Vec::new();
    for n in 0..8 {
        stamps.push(read_stamp(&cluster, n % 3, &format!("k{n}")).await);
    }
    stamps.push(read_stamp(&cluster, 1, "absent").await);
    let ranges = read_range_stamps(&cluster, 2, "k").await;
    assert!(ranges.len() > 1, "every shard stamps its part");
    stamps.extend(ranges.clone());
    for node in 0..3 {
        assert!(is_valid(&cluster, node, stamps.clone()).await);
        assert!(is_valid(&cluster, node, stamps[..1].to_vec()).await);
        assert!(is_valid(&cluster, node, Vec::new()).await);
    }
    cluster.put_until_acknowledged(0, "k-new", "2").await;
    for node in 0..3 {
        assert!(is_valid(&cluster, node, stamps[..9].to_vec()).await);
        assert!(!is_valid(&cluster, node, ranges.clone()).await);
    }
    cluster.put_until_acknowledged(0, "absent", "3").await;
    assert!(!is_valid(&cluster, 1, stamps[8..9].to_vec()).await);
    assert!(is_valid(&cluster, 1, stamps[..8].to_vec()).await);
    cluster.expect_no_panic();
}

#[tokio::test]
async fn invalid_transaction_requests_are_rejected_without_effect() {
    let cluster = Cluster::start(&[1], &[]);
    cluster.put_until_acknowledged(0, "k", "1").await;
    let forged = kv::Get {
        key: "k".into(),
        view: "forged".into(),
        ..kv::Get::default()
    };
    let bad_stamp = kv::Compare {
        compare: Some(kv::compare::Compare::Unchanged(kv::Unchanged {
            key: "k".into(),
            stamp: "forged".into(),
        })),
    };
    let outcomes = operate(
        &cluster,
        0,
        vec![
            Operation::Get(forged),
            Operation::Validate(kv::Validate {
                compare: vec![bad_stamp],
            }),
            Operation::Transact(kv::Transact::default()),
        ],
    );
    for (id, outcome) in outcomes.await {
        let Outcome::Error(error) = outcome else {
            panic!("{id}: {outcome:?}")
        };
        let expected = ["BAD_TOKEN", "BAD_TOKEN", "INVALID_ARGUMENT"][usize::try_from(id).unwrap()];
        assert_eq!(
            (error.reason.as_str(), error.effect()),
            (expected, kv::Effect::None)
        );
    }

    let get = kv::Action {
        action: Some(kv::action::Action::Get(kv::Get {
            key: "k".into(),
            ..kv::Get::default()
        })),
    };
    let request = kv::TransactRequest {
        transact: Some(kv::Transact {
            then: vec![get; 65_537],
            ..kv::Transact::default()
        }),
        ..kv::TransactRequest::default()
    };
    let rejected = cluster.kv(0).await.transact(request).await.unwrap_err();
    let details = rejected.get_error_details();
    let reason = &details.error_info().unwrap().reason;
    assert_eq!(reason, "TRANSACTION_TOO_LARGE");
    let close = kv::ViewCloseRequest {
        view: "forged".into(),
    };
    let rejected = cluster.kv(0).await.view_close(close).await.unwrap_err();
    let details = rejected.get_error_details();
    assert_eq!(details.error_info().unwrap().reason, "BAD_TOKEN");
    cluster.expect_no_panic();
}

fn put(key: &str, value: &str) -> kv::Action {
    kv::Action {
        action: Some(kv::action::Action::Put(kv::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..kv::Put::default()
        })),
    }
}

fn absent(key: &str) -> kv::Compare {
    kv::Compare {
        compare: Some(kv::compare::Compare::Absent(key.to_owned().into())),
    }
}

/// Returns a transaction that writes the keys `k0` to `k7` if `k0` is absent. If `k0` exists and
/// `otherwise` is set, the transaction reads it instead.
fn fill_if_absent(value: &str, otherwise: bool) -> kv::Transact {
    let get = kv::Action {
        action: Some(kv::action::Action::Get(kv::Get {
            key: "k0".into(),
            ..kv::Get::default()
        })),
    };
    kv::Transact {
        compare: vec![absent("k0")],
        then: (0..8).map(|n| put(&format!("k{n}"), value)).collect(),
        otherwise: if otherwise { vec![get] } else { Vec::new() },
        op_id: None,
    }
}

#[tokio::test]
async fn multi_shard_transaction_takes_effect_in_all_shards_or_none() {
    let cluster = Cluster::start(&[3], &[]);
    let result = match execute(&cluster, 1, Operation::Transact(fill_if_absent("1", false))).await {
        Outcome::Transact(result) => result,
        Outcome::Get(_)
        | Outcome::Write(_)
        | Outcome::Scan(_)
        | Outcome::Validate(_)
        | Outcome::Error(_) => panic!("not done"),
    };
    assert!(result.succeeded && result.parts > 1 && result.results.len() == 8);
    let keys: Vec<String> = (0..8).map(|n| format!("k{n}")).collect();
    for key in &keys {
        cluster.expect(&[0, 1, 2], key, &["1"]).await;
    }
    let rejected = execute(&cluster, 2, Operation::Transact(fill_if_absent("2", false))).await;
    let Outcome::Error(error) = rejected else {
        panic!("the first key was there")
    };
    assert_eq!(
        (error.reason.as_str(), error.effect()),
        ("CONFLICT", kv::Effect::None)
    );
    let Outcome::Transact(read) =
        execute(&cluster, 0, Operation::Transact(fill_if_absent("2", true))).await
    else {
        panic!("the other list was to be done")
    };
    assert!(!read.succeeded && read.results.len() == 1);
    for key in &keys {
        cluster.expect(&[0], key, &["1"]).await;
    }
    cluster.expect_no_panic();
}

#[tokio::test]
async fn view_returns_the_data_as_of_its_opening_at_every_node() {
    let cluster = Cluster::start(&[3], &[]);
    for n in 0..8 {
        cluster
            .put_until_acknowledged(n % 3, &format!("k{n}"), "1")
            .await;
    }
    let opened = eventually(async || {
        let request = kv::ViewOpenRequest::default();
        let mut client = cluster.kv(0).await;
        client.view_open(request).await
    });
    let view = opened.await.unwrap().into_inner().view;
    for n in 0..8 {
        cluster
            .put_until_acknowledged(n % 3, &format!("k{n}"), "2")
            .await;
    }
    for n in 0..8 {
        let get = kv::Get {
            key: format!("k{n}").into(),
            view: view.clone(),
            ..kv::Get::default()
        };
        let Outcome::Get(found) = execute(&cluster, n % 3, Operation::Get(get)).await else {
            panic!("k{n} was not read")
        };
        assert_eq!(found.siblings.len(), 1);
        assert_eq!(found.siblings[0].value, "1");
    }
    let close = kv::ViewCloseRequest { view };
    cluster.kv(1).await.view_close(close).await.unwrap();
    cluster.expect_no_panic();
}
