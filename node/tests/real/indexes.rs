//! Tests of secondary indexes through the Rust client, plain gRPC and the Redis port. `python/tests/test_indexes.py` covers
//! `kv`, partitions, mode changes and backups.

use meridian_client::{Client, IndexQuery, KeyspaceOptions, ReadLevel, ReadOptions, Scan, reason};
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use crate::grants::{auth, create_alice};
use crate::redis::RedisTestClient;
use crate::redis_scripts::start_with_long_timeout;
use crate::transaction_levels::connect;

const TICKETS: u32 = 120;

async fn keys(scan: Scan) -> Result<Vec<String>, meridian_client::Error> {
    let (mut entries, mut keys) = (scan.into_entries(), Vec::new());
    while let Some(entry) = entries.next().await {
        keys.push(String::from_utf8(entry?.key.to_vec()).unwrap());
    }
    Ok(keys)
}

async fn put_tickets(client: &Client, numbers: std::ops::Range<u32>) {
    let tickets = client.open_here();
    let puts = numbers.map(|number| {
        let status = ["open", "closed", "closed"][number as usize % 3];
        tickets.put(
            format!("ticket/{number}"),
            format!(r#"{{"status":"{status}","updated":{number}}}"#),
        )
    });
    futures::future::try_join_all(puts).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn index_on_nine_nodes_survives_the_loss_of_a_disk() {
    let mut cluster = Cluster::start(&[3, 3, 3], &[]);
    let client = connect(&cluster, "default", TIMEOUT).await;
    put_tickets(&client, 0..TICKETS / 2).await;
    let (admin, fields) = (client.admin(), ["status:text", "updated:number"]);
    eventually(async || {
        admin
            .create_index("default", "by-status", "ticket/", &fields)
            .await
    })
    .await
    .unwrap();

    cluster.kill(1);
    cluster.wipe(1);
    put_tickets(&client, TICKETS / 2..TICKETS).await;
    cluster.spawn(1);
    cluster.wait_ready(1);

    let expected: Vec<_> = (9..TICKETS)
        .step_by(3)
        .map(|number| format!("ticket/{number}"))
        .collect();
    for node in 0..cluster.nodes.len() {
        let query = kv::Query {
            index: "by-status".into(),
            equal: vec!["open".into()],
            from: Some("9".into()),
            level: Some(kv::ReadLevel {
                kind: kv::read_level::Kind::Eventual.into(),
                ..kv::ReadLevel::default()
            }),
            ..kv::Query::default()
        };
        let request = kv::QueryRequest {
            keyspace: String::new(),
            query: Some(query),
        };
        let served = eventually(async || {
            let page = cluster
                .kv(node)
                .await
                .query(request.clone())
                .await
                .map_err(|status| status.to_string())?;
            let found: Vec<_> = page
                .into_inner()
                .entries
                .into_iter()
                .map(|entry| entry.key)
                .collect();
            (found == expected)
                .then_some(())
                .ok_or(format!("node {node}: {found:?}"))
        });
        served.await.unwrap();
    }
    cluster.expect_no_panic();
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_a_view_ignore_later_writes_and_belong_to_one_query() {
    let cluster = Cluster::start(&[1], &[]);
    let options = KeyspaceOptions::default().index("by-time", "ticket/", &["updated:number"]);
    let admin = connect(&cluster, "default", TIMEOUT).await.admin();
    eventually(async || admin.create_keyspace_with("desk", options.clone()).await)
        .await
        .unwrap();
    let client = connect(&cluster, "desk", TIMEOUT).await;
    put_tickets(&client, 0..TICKETS).await;
    admin.await_index("desk", "by-time", |_| {}).await.unwrap();

    let view = client.view().await.unwrap();
    client
        .open_here()
        .put("ticket/11", r#"{"updated":500}"#)
        .await
        .unwrap();
    let query = IndexQuery {
        page_size: 2,
        ..IndexQuery::new("by-time").from(9).to(13.5)
    };
    let numbers = |numbers: &[u32]| {
        numbers
            .iter()
            .map(|number| format!("ticket/{number}"))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        keys(view.query(query.clone()).with_descending(true))
            .await
            .unwrap(),
        numbers(&[13, 12, 11, 10, 9])
    );
    assert_eq!(
        keys(client.query(query.clone())).await.unwrap(),
        numbers(&[9, 10, 12, 13])
    );

    let read = ReadOptions::level(ReadLevel::Zones(1));
    for (bad, reason) in [
        (IndexQuery::new("by-nothing"), reason::INDEX_NOT_FOUND),
        (query.clone().equal(1), reason::INVALID_ARGUMENT),
        (query.clone().from("nine"), reason::INVALID_ARGUMENT),
        (query.clone().tag("acme"), reason::INVALID_ARGUMENT),
        (
            IndexQuery {
                invalid: true,
                ..query.clone()
            },
            reason::INVALID_ARGUMENT,
        ),
        (IndexQuery { read, ..query }, reason::LEVEL_UNSUPPORTED),
    ] {
        assert_eq!(keys(client.query(bad)).await.unwrap_err().reason(), reason);
    }
}

/// Creates the index `by-owner` for all tenants of `default`, and a user `alice` who may read one of them.
async fn start_with_tenants() -> Cluster {
    let cluster = start_with_long_timeout(&[1]);
    let mut root = create_alice(&cluster, &[], "secret").await;
    let role = || "acme".to_owned();
    let on = Some(admin::Scope {
        all: false,
        keyspace: "default".into(),
        prefix: "{acme}/".into(),
    });
    let grant = Some(admin::Grant {
        rights: vec!["read".into()],
        on,
    });
    let roles = admin::UserRolesRequest {
        user: "alice".into(),
        add: vec![role()],
        remove: Vec::new(),
    };
    root.users
        .role_create(admin::RoleCreateRequest { role: role() })
        .await
        .unwrap();
    root.users
        .role_grant(admin::RoleGrantRequest {
            role: role(),
            grant,
        })
        .await
        .unwrap();
    root.users.user_roles(roles).await.unwrap();

    let admin = connect(&cluster, "default", TIMEOUT).await.admin();
    admin
        .create_index("default", "by-owner", "{*}/t/", &["owner:text"])
        .await
        .unwrap();
    let mut redis = RedisTestClient::connect(&cluster, 0);
    for key in ["{acme}/t/1", "{acme}/t/2", "{acme2}/t/1", "{acme}/other"] {
        assert_eq!(redis.call(&["hset", key, "owner", "ada"]), ":1");
    }
    cluster
}

#[tokio::test]
async fn tenant_may_query_only_its_own_tag() {
    let cluster = start_with_tenants().await;
    let mut alice = RedisTestClient::connect(&cluster, 0);
    alice.expect("auth alice secret", "+OK").await;

    alice
        .expect(
            "kv.query by-owner tag acme eq ada novalues",
            "[0 [{acme}/t/1 {acme}/t/2]]",
        )
        .await;
    for line in [
        "kv.query by-owner eq ada",
        "kv.query by-owner tag acme2",
        "kv.query by-owner tag acm",
    ] {
        assert!(alice.request(line).starts_with("-NOPERM "), "{line}");
    }
    assert!(
        alice
            .request("kv.query by-owner tag acme}/")
            .contains("invalid tag")
    );

    let settings = KeyspaceOptions::default()
        .without_index("by-owner")
        .settings;
    let drop = admin::KeyspaceAlterRequest {
        name: "default".into(),
        settings,
        ..admin::KeyspaceAlterRequest::default()
    };
    let denied = cluster
        .admin(0)
        .await
        .keyspace_alter(auth("secret", drop))
        .await
        .unwrap_err();
    assert_eq!(denied.code(), tonic::Code::PermissionDenied);
}

#[tokio::test]
async fn redis_query_continues_only_at_its_own_cursor() {
    let cluster = start_with_tenants().await;
    let mut redis = RedisTestClient::connect(&cluster, 0);

    let first = redis.request("kv.query by-owner eq ada rev count 2 novalues");
    let (cursor, keys) = first.trim_start_matches('[').split_once(' ').unwrap();
    assert_eq!(keys, "[{acme2}/t/1 {acme}/t/2]]");
    assert_eq!(
        redis.request(&format!(
            "kv.query by-owner eq ada rev novalues cursor {cursor}"
        )),
        "[0 [{acme}/t/1]]"
    );
    let with_values = redis.request("kv.query by-owner tag acme2 level eventual");
    assert!(
        with_values.contains(r#"value {"owner":"ada"} deleted :0"#),
        "{with_values}"
    );

    let other_query = format!("kv.query by-owner eq bob rev novalues cursor {cursor}");
    for line in [
        &other_query,
        "kv.query by-owner eq",
        "kv.query by-owner count 0",
        "kv.query by-owner rev rev",
        "kv.query by-owner cursor !",
        "kv.query none",
    ] {
        assert!(redis.request(line).starts_with("-ERR "), "{line}");
    }
    redis.request("multi");
    assert!(redis.request("kv.query by-owner").starts_with("-ERR "));
}
