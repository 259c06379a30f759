//! The recovery from the loss of two of three zones, and backups without a quorum.

use meridian_proto::admin::v1 as admin;
use meridian_proto::admin::v1::backups_client::BackupsClient;
use meridian_proto::admin::v1::nodes_client::NodesClient;
use meridian_proto::kv::v1 as kv;
use tonic::{Code, Status};

use crate::cluster::{Cluster, eventually};

async fn zone_names(cluster: &Cluster) -> Vec<String> {
    let topology = cluster
        .admin(0)
        .await
        .topology(admin::TopologyRequest {})
        .await;
    topology
        .unwrap()
        .into_inner()
        .zones
        .into_iter()
        .map(|zone| zone.name)
        .collect()
}

async fn recover(
    cluster: &Cluster,
    lost_zones: &[String],
    accepted_plan: &str,
) -> Result<admin::RecoverResponse, Status> {
    let request = admin::RecoverRequest {
        lost_zones: lost_zones.to_vec(),
        lost_nodes: Vec::new(),
        accepted_plan: accepted_plan.to_owned(),
    };
    let mut nodes = NodesClient::connect(cluster.url(0)).await.unwrap();
    nodes
        .recover(request)
        .await
        .map(tonic::Response::into_inner)
}

async fn alter_default(cluster: &Cluster, mode: &str) {
    let policy = admin::Policy {
        mode: mode.to_owned(),
        ack: if mode == "sync" { "all" } else { "" }.to_owned(),
        ..Default::default()
    };
    let request = admin::KeyspaceAlterRequest {
        name: "default".to_owned(),
        policy: Some(policy),
        ..Default::default()
    };
    eventually(async || cluster.admin(0).await.keyspace_alter(request.clone()).await)
        .await
        .unwrap();
    let has_finished = async || {
        let listed = cluster
            .admin(0)
            .await
            .keyspace_list(admin::KeyspaceListRequest {})
            .await;
        let keyspace = listed.unwrap().into_inner().keyspaces.remove(0);
        if keyspace.mode == mode && keyspace.altering.is_none() {
            Ok(())
        } else {
            Err(keyspace)
        }
    };
    eventually(has_finished).await.unwrap();
}

async fn stale_keys(cluster: &Cluster, shard: u32) -> Result<usize, Status> {
    let request = admin::ChangedRequest {
        keyspace: "default".to_owned(),
        shard,
        stale: true,
        ..Default::default()
    };
    let mut backups = BackupsClient::connect(cluster.url(0)).await.unwrap();
    Ok(backups.changed(request).await?.into_inner().entries.len())
}

/// Waits until the first node serves every shard itself. An alter finishes once a quorum has the data.
async fn await_complete_replicas(cluster: &Cluster) {
    for number in 0..40 {
        let get = kv::Get {
            key: format!("key{number}").into(),
            level: Some(kv::ReadLevel {
                kind: kv::read_level::Kind::Eventual.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let is_local = async || {
            let request = kv::GetRequest {
                keyspace: String::new(),
                get: Some(get.clone()),
            };
            let response = cluster.kv(0).await.get(request).await;
            match response.map(|response| response.into_inner().served_by) {
                Ok(Some(server)) if server.node == "n1" => Ok(()),
                other => Err(other),
            }
        };
        eventually(is_local).await.unwrap();
    }
}

#[tokio::test]
async fn survivor_continues_only_after_the_current_plan_is_accepted() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    alter_default(&cluster, "sync").await;
    await_complete_replicas(&cluster).await;
    cluster.put_until_acknowledged(0, "before", "1").await;
    cluster.expect_local(0, "before", &["1"]).await;
    let lost = zone_names(&cluster).await.split_off(1);
    let running = recover(&cluster, &lost, "").await.unwrap_err();
    assert!(
        running
            .message()
            .contains("has reached it in the last few seconds"),
        "{running}"
    );
    for invalid in [&[][..], &["nowhere".to_owned()]] {
        assert_eq!(
            recover(&cluster, invalid, "").await.unwrap_err().code(),
            Code::InvalidArgument
        );
    }

    cluster.kill(1);
    cluster.kill(2);
    let plan = eventually(async || recover(&cluster, &lost, "").await)
        .await
        .unwrap();
    assert_eq!(
        (plan.finished, plan.keyspaces[0].state.as_str()),
        (false, "read_only")
    );
    let mut keys = 0;
    let mut shard = 0;
    while let Ok(count) = stale_keys(&cluster, shard).await {
        (keys, shard) = (keys + count, shard + 1);
    }
    assert_eq!(keys, 1);
    let outdated = recover(&cluster, &lost, "00000000").await.unwrap_err();
    assert!(
        outdated
            .message()
            .contains("not the id of the current plan"),
        "{outdated}"
    );
    for _ in 0..2 {
        assert!(
            recover(&cluster, &lost, &plan.plan_id)
                .await
                .unwrap()
                .finished
        );
    }

    // The lost nodes return with their data, and the survivor restarts.
    cluster.kill(0);
    for node in 0..3 {
        cluster.spawn(node);
    }
    cluster.wait_ready(0);
    alter_default(&cluster, "async").await;
    cluster.put_until_acknowledged(0, "after", "2").await;
    cluster.expect(&[0], "before", &["1"]).await;
    let is_retired = async || {
        Some(zone_names(&cluster).await)
            .filter(|zones| zones.len() == 1)
            .ok_or(())
    };
    eventually(is_retired).await.unwrap();
    cluster.expect_no_panic();
}
