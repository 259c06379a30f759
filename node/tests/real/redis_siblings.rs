//! Tests of `KV.GET`, `KV.PUT` and `KV.DEL`.

use meridian_proto::admin::v1 as admin;

use crate::cluster::{Cluster, eventually};
use crate::grants::create_alice;
use crate::redis::RedisTestClient;
use crate::redis_scripts::start_with_long_timeout;

/// Returns the context and the siblings of `key`.
fn read(client: &mut RedisTestClient, key: &str) -> (String, String) {
    let reply = client.call(&["kv.get", key]);
    let (context, siblings) = reply
        .strip_prefix('[')
        .expect(&reply)
        .split_once(' ')
        .unwrap();
    (context.to_owned(), siblings.to_owned())
}

fn expect_reply(client: &mut RedisTestClient, line: &str, part: &str) {
    let reply = client.request(line);
    assert!(reply.contains(part), "{line}: {reply}");
}

#[tokio::test]
async fn values_and_a_delete_from_a_partition_are_read_and_merged() {
    let cluster = Cluster::start(&[1, 1], &["--allow-fault-injection"]);
    let [mut a, mut b] = [0, 1].map(|node| RedisTestClient::connect(&cluster, node));
    a.expect("set cart lamp", "+OK").await;
    b.expect("get cart", "lamp").await;
    let (before, _) = read(&mut b, "cart");

    for node in [0, 1] {
        let block = admin::FaultBlockRequest {
            from: "a".into(),
            to: "b".into(),
            one_way: false,
        };
        cluster.admin(node).await.fault_block(block).await.unwrap();
    }
    expect_reply(
        &mut a,
        &format!("kv.put cart tea context {before} level all"),
        "-UNKNOWN ",
    );
    assert_eq!(a.request("wait 1 100"), ":0");
    expect_reply(&mut a, "kv.get cart level zones:2", "ZONES_SHORT");
    // In this order, because a put to a key without a value replaces its tombstones.
    b.request(&format!("kv.put cart rug context {before}"));
    b.request(&format!("kv.del cart context {before}"));
    for node in [0, 1] {
        let heal = admin::FaultHealRequest::default();
        cluster.admin(node).await.fault_heal(heal).await.unwrap();
    }

    let expected = [
        "value tea deleted :0 zone a",
        "value rug deleted :0 zone b",
        "value nothing deleted :1 zone b",
    ];
    let context = eventually(async || {
        let (context, siblings) = read(&mut a, "cart");
        expected
            .iter()
            .all(|it| siblings.contains(it))
            .then_some(context)
            .ok_or(siblings)
    });
    let context = context.await.unwrap();
    expect_reply(&mut a, "get cart", "KV.GET");

    assert_eq!(
        a.request(&format!("kv.put cart x ifcontext {before}")),
        "nothing"
    );
    let merged = a.request(&format!(
        "kv.put cart rug,tea ifcontext {context} pxat 4000000000123"
    ));
    assert_eq!(a.request("wait 1 20000"), ":1");
    b.expect("get cart", "rug,tea").await;
    expect_reply(
        &mut b,
        "kv.get cart",
        "expires_at_ms :4000000000123 type string",
    );

    a.request(&format!("kv.del cart ifcontext {merged}"));
    assert_eq!(a.request("wait 1 20000"), ":1");
    b.expect("exists cart", ":0").await;
}

#[tokio::test]
async fn conditional_puts_of_several_clients_lose_no_update() {
    let cluster = start_with_long_timeout(&[3]);
    RedisTestClient::connect(&cluster, 0)
        .expect("exists n", ":0")
        .await;

    std::thread::scope(|scope| {
        for node in 0..3 {
            let mut client = RedisTestClient::connect(&cluster, node);
            scope.spawn(move || {
                let mut added = 0;
                while added < 10 {
                    let (context, siblings) = read(&mut client, "n");
                    let old: u32 = siblings
                        .split(' ')
                        .nth(1)
                        .map_or(0, |it| it.parse().unwrap());
                    let reply = client.call(&[
                        "kv.put",
                        "n",
                        &(old + 1).to_string(),
                        "ifcontext",
                        &context,
                    ]);
                    added += u32::from(reply != "nothing");
                }
            });
        }
    });
    assert_eq!(RedisTestClient::connect(&cluster, 0).request("get n"), "30");
}

#[tokio::test]
async fn malformed_commands_are_rejected_and_write_nothing() {
    let cluster = start_with_long_timeout(&[1]);
    let mut client = RedisTestClient::connect(&cluster, 0);
    client.expect("set other 1", "+OK").await;
    let (of_other_key, _) = read(&mut client, "other");

    for (line, error) in [
        ("kv.put k v", "expected KV.PUT key"),
        ("kv.put k v context", "expected KV.PUT key"),
        ("kv.put k v context '' ifcontext ''", "expected KV.PUT key"),
        ("kv.del k context '' ex 5", "expected KV.DEL key"),
        ("kv.get k context ''", "expected KV.GET key"),
        ("kv.put k v context !", "invalid context"),
        (&format!("kv.put k v context {of_other_key}"), "-ERR "),
        ("kv.put k v context '' level zones:0", "invalid write level"),
        ("kv.put k v context '' ex 0", "invalid expire time"),
        ("kv.get k level session", "invalid read level"),
        ("multi", "+OK"),
        ("kv.put k v context ''", "not allowed inside a transaction"),
        ("exec", "-EXECABORT"),
    ] {
        expect_reply(&mut client, line, error);
    }
    assert_eq!(client.request("exists k"), ":0");
}

#[tokio::test]
async fn reads_and_conditions_need_the_read_permission() {
    let cluster = start_with_long_timeout(&[1]);
    let mut root = create_alice(&cluster, &[], "secret").await;
    let role = || "inbox".to_owned();
    let on = admin::Scope {
        all: false,
        keyspace: "default".into(),
        prefix: "in/".into(),
    };
    let grant = Some(admin::Grant {
        rights: vec!["write".into()],
        on: Some(on),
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

    let mut alice = RedisTestClient::connect(&cluster, 0);
    alice.expect("auth alice secret", "+OK").await;
    alice.expect("set in/0 v", "+OK").await;
    for line in [
        "kv.get in/1",
        "kv.put in/1 v ifcontext ''",
        "kv.del in/1 ifcontext ''",
        "kv.put out v context ''",
    ] {
        expect_reply(&mut alice, line, "-NOPERM ");
    }

    alice.request("kv.put in/1 v context ''");
    assert_eq!(
        RedisTestClient::connect(&cluster, 0).request("mget in/1 out"),
        "[v nothing]"
    );
}
