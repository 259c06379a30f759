//! Tests that a retry receives the result of its first attempt, or an error that reports the write
//! as applied.

use meridian_client::{Effect, Error, reason};
use meridian_proto::kv::v1 as kv;

use crate::cluster::{Cluster, eventually};

async fn op_id(cluster: &Cluster, number: u8) -> kv::OpId {
    kv::OpId {
        stamp_ms: cluster.stamp(0).await,
        id: vec![number; 16].into(),
    }
}

async fn increment(cluster: &Cluster, node: usize, op_id: &kv::OpId) -> Result<i64, Error> {
    let request = kv::AddRequest {
        keyspace: String::new(),
        add: Some(kv::Add {
            key: "counter".into(),
            by: 1,
            op_id: Some(op_id.clone()),
            ..kv::Add::default()
        }),
    };
    let response = cluster.kv(node).await.add(request).await;
    let added = response.map_err(|status| Error::from_status(&status))?;
    Ok(added.into_inner().number.unwrap())
}

async fn add_member(cluster: &Cluster, node: usize, op_id: &kv::OpId) -> Result<u64, Error> {
    let add = kv::MemberOp::new(kv::CollectionType::Set, kv::member_op::Action::Add);
    let request = kv::ChangeMembersRequest {
        keyspace: String::new(),
        change_members: Some(kv::ChangeMembers {
            key: "set".into(),
            ops: vec![add.with_values([bytes::Bytes::from("member")])],
            op_id: Some(op_id.clone()),
            ..kv::ChangeMembers::default()
        }),
    };
    let response = cluster.kv(node).await.change_members(request).await;
    let written = response.map_err(|status| Error::from_status(&status))?;
    Ok(written.into_inner().results[0].count)
}

#[tokio::test]
async fn retry_returns_the_first_result_or_reports_that_it_was_applied() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let (first, second) = (op_id(&cluster, 1).await, op_id(&cluster, 2).await);
    for (op_id, expected) in [(&first, 1), (&second, 2)] {
        let value = eventually(async || increment(&cluster, 0, op_id).await);
        assert_eq!(value.await.unwrap(), expected);
    }
    cluster.expect_local(1, "counter", &["2"]).await;
    for node in [0, 1] {
        assert_eq!(increment(&cluster, node, &first).await.unwrap(), 1);
    }

    let member = op_id(&cluster, 0).await;
    for _ in 0..2 {
        let added = eventually(async || add_member(&cluster, 0, &member).await);
        assert_eq!(added.await.unwrap(), 1);
    }

    cluster.expect_local(1, "set", &[r#"["member"]"#]).await;
    let error = add_member(&cluster, 1, &member).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.effect(), error.is_retryable()),
        (reason::RESULT_LOST, Effect::Applied, false)
    );
}

#[tokio::test]
async fn retry_of_field_puts_in_another_zone_succeeds_without_a_number() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let request = kv::ChangeFieldsRequest {
        keyspace: String::new(),
        change_fields: Some(kv::ChangeFields {
            key: "user".into(),
            fields: vec![kv::FieldChange {
                name: "city".into(),
                change: Some(kv::field_change::Change::Put("Rome".into())),
            }],
            op_id: Some(op_id(&cluster, 1).await),
            ..kv::ChangeFields::default()
        }),
    };
    let send = async |node| {
        let response = cluster.kv(node).await.change_fields(request.clone()).await;
        response
            .map(|written| written.into_inner().number)
            .map_err(|status| Error::from_status(&status))
    };

    assert_eq!(eventually(async || send(0).await).await.unwrap(), Some(1));
    cluster
        .expect_local(1, "user", &[r#"{"city":"Rome"}"#])
        .await;
    assert_eq!(send(1).await.unwrap(), None);
}
