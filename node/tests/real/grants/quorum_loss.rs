//! Tests of changes to roles while the control group loses its quorum.

use std::time::Duration;

use meridian_client::{Effect, Error};
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::users_client::UsersClient;
use tonic::Request;

use crate::cluster::{Cluster, eventually};

fn create(role: &str) -> Request<pb::RoleCreateRequest> {
    let role = role.to_owned();
    let mut request = Request::new(pb::RoleCreateRequest { role });
    // This is long enough for the leader to step down, so the last attempt finds no quorum.
    request.set_timeout(Duration::from_secs(6));
    request
}

#[tokio::test]
async fn role_that_commits_after_a_quorum_loss_was_not_reported_as_having_no_effect() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    let status = cluster.admin(0).await.status(pb::StatusRequest {}).await;
    let name = status.unwrap().into_inner().control_leader;
    let leader = cluster.nodes.iter().position(|node| node.name == name);
    let leader = leader.unwrap_or(0);
    let mut users = UsersClient::connect(cluster.url(leader)).await.unwrap();

    cluster.kill((leader + 1) % 3);
    cluster.kill((leader + 2) % 3);
    let error = Error::from_status(&users.role_create(create("shop")).await.unwrap_err());

    // Only the former leader has the longest log, so it is elected and commits its entry.
    cluster.spawn((leader + 1) % 3);
    let committed = eventually(async || users.clone().role_create(create("later")).await);
    committed.await.unwrap();
    let listed = users.list(pb::UserListRequest {}).await.unwrap();
    let roles = listed.into_inner().roles;
    let exists = roles.iter().any(|role| role.name == "shop");
    assert!(!exists || error.effect() != Effect::None, "{error}");
}
