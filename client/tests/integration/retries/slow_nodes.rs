//! Tests the choice among nodes that respond slowly.

use std::time::Duration;

use tonic_health::ServingStatus;

use super::{connect, put};
use crate::support::{MockNode, cluster};

async fn slow_down(node: &MockNode, status: Option<ServingStatus>) {
    node.script.lock().unwrap().response_delay = Some(Duration::from_millis(60));
    if let Some(status) = status {
        node.health.set_service_status("reads", status).await;
    }
}

async fn put_ten_times(node: &MockNode) {
    let client = connect(node).await;
    for _ in 0..10 {
        put(&client).await.unwrap();
    }
}

#[tokio::test]
async fn requests_leave_a_slow_node_that_is_unready() {
    let [a1, a2, _b1] = cluster(&[]).await;
    slow_down(&a1, Some(ServingStatus::NotServing)).await;
    put_ten_times(&a1).await;
    assert!(!a2.received().is_empty());
}

#[tokio::test]
async fn requests_stay_on_a_slow_leader_that_is_ready_or_reports_nothing() {
    for status in [Some(ServingStatus::Serving), None] {
        let [a1, _a2, _b1] = cluster(&[]).await;
        slow_down(&a1, status).await;
        put_ten_times(&a1).await;
        assert_eq!(a1.received().len(), 10);
    }
}

#[tokio::test]
async fn requests_stay_in_a_zone_whose_nodes_are_all_unready() {
    let [a1, a2, b1] = cluster(&[]).await;
    for node in [&a1, &a2] {
        slow_down(node, Some(ServingStatus::NotServing)).await;
    }
    put_ten_times(&a1).await;
    assert!(b1.received().is_empty());
}
