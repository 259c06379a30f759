//! Tests of the cluster-wide `grants` policy, and of monitor certificates.

use std::time::Duration;

use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::kv_client::KvClient;
use meridian_tls::Role;
use tonic::Status;
use tonic::transport::Channel;

use super::reason;
use super::rpc_permissions::{RequiredPermission, calls, is_denied, put};
use crate::certs::{TestCa, connect};
use crate::cluster::{Cluster, eventually};
use crate::join::join_command;

fn set_grants(cluster: &Cluster, grants: &str) {
    cluster.set_config(&format!("tls = \"required\"\ngrants = \"{grants}\""));
}

fn start_one_node(grants: &str) -> (Cluster, TestCa) {
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(2);
    set_grants(&cluster, grants);
    (cluster.start_all(), certs)
}

fn channel(cluster: &Cluster, node: usize, certs: &TestCa, role: Role) -> Channel {
    let files = certs.issue(role, &format!("{role:?}"), Duration::ZERO);
    connect(&format!("{}:7400", cluster.nodes[node].ip), files)
}

async fn expect_policy(operator: &Channel, expected: &str) {
    let reported = eventually(async || {
        let mut admin = AdminClient::new(operator.clone());
        match admin.status(pb::StatusRequest {}).await {
            Ok(status) if status.get_ref().grants == expected => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    reported.await.unwrap();
}

async fn write(user: &Channel) -> Result<(), Status> {
    let request = kv::PutRequest {
        keyspace: String::new(),
        ..put(kv::Intent::Blind)
    };
    KvClient::new(user.clone()).put(request).await.map(drop)
}

/// Writes through a node that is starting, until it denies the write. No attempt may succeed.
async fn expect_denied_from_the_start(user: &Channel) {
    let denied = eventually(async || match write(user).await {
        Ok(()) => panic!("a certificate without a role wrote a key"),
        Err(status) if reason(&status) == "PERMISSION_DENIED" => Ok(()),
        Err(status) => Err(status),
    });
    denied.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn added_or_wiped_node_inherits_required_grants_until_all_nodes_lift_them() {
    let (mut cluster, certs) = start_one_node("required");
    let added = cluster.reserve_node();
    let operators = [0, added].map(|node| channel(&cluster, node, &certs, Role::Operator));
    let user = channel(&cluster, added, &certs, Role::User);
    expect_policy(&operators[0], "required-by-cluster").await;

    cluster.set_tls("required");
    cluster.spawn_with(added, join_command(&cluster, added, "a"));
    expect_denied_from_the_start(&user).await;

    cluster.kill(added);
    cluster.wipe(added);
    set_grants(&cluster, "optional");
    cluster.spawn_with(added, join_command(&cluster, added, "a"));
    expect_denied_from_the_start(&user).await;
    expect_policy(&operators[1], "required-by-cluster").await;

    cluster.kill(0);
    cluster.spawn(0);
    for operator in &operators {
        expect_policy(operator, "by-certificate").await;
    }
    let mut admin = AdminClient::new(user);
    admin.topology(pb::TopologyRequest {}).await.unwrap();
    cluster.expect_no_panic();
}

#[tokio::test]
async fn monitor_certificate_can_call_no_rpc_that_accesses_keys_or_changes_the_cluster() {
    let (cluster, certs) = start_one_node("by-certificate");
    let mut root = super::OperatorClients::new(channel(&cluster, 0, &certs, Role::Operator));
    root.create_keyspace("orders").await;

    let monitor = channel(&cluster, 0, &certs, Role::Monitor);
    for (path, message, needs) in calls() {
        let is_allowed = matches!(
            needs,
            RequiredPermission::Nothing
                | RequiredPermission::Identity
                | RequiredPermission::AnyGrant
        );
        let denied = is_denied(&monitor, &path, message).await;
        assert_eq!(denied, !is_allowed, "{path}");
    }
}

#[tokio::test]
async fn first_user_closes_the_cluster_to_unknown_names_but_not_to_its_operator() {
    let (cluster, certs) = start_one_node("by-certificate");
    let operator = channel(&cluster, 0, &certs, Role::Operator);
    let unknown = channel(&cluster, 0, &certs, Role::User);
    eventually(async || write(&unknown).await).await.unwrap();

    let mut root = super::OperatorClients::new(operator.clone());
    root.create_user("bob", &["operator"]).await;

    assert_eq!(
        reason(&write(&unknown).await.unwrap_err()),
        "PERMISSION_DENIED"
    );
    expect_policy(&operator, "known-names").await;
    root.create_user("User", &["writer"]).await;
    write(&unknown).await.unwrap();
}

#[tokio::test]
async fn password_is_rejected_while_anonymous_callers_have_all_permissions() {
    let cluster = Cluster::start(&[1], &[]);
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let mut root =
        super::OperatorClients::new(Channel::from_shared(address).unwrap().connect_lazy());
    root.create_keyspace("orders").await;
    root.create_user("alice", &["reader"]).await;

    let request = pb::UserPasswordRequest {
        user: "alice".to_owned(),
        password: "a-long-password".to_owned(),
        allow_anonymous: false,
    };
    let rejected = root.users.user_password(request).await.unwrap_err();
    assert!(
        rejected.message().contains("--allow-anonymous"),
        "{rejected}"
    );
}
