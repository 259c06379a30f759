//! Tests the acquisition of a lease when nodes do not respond.

use std::time::Duration;

use meridian_client::LeaseOptions;

use super::connect_with_timeout;
use crate::support::{ScriptedReaction, cluster};

const TIMEOUT: Duration = Duration::from_secs(4);

#[tokio::test]
async fn acquisition_leaves_time_for_another_node_if_the_first_hangs() {
    for wait in [Duration::ZERO, TIMEOUT / 4, TIMEOUT] {
        let [a1, _a2, _b1] = cluster(&[]).await;
        a1.enqueue([ScriptedReaction::Ignore]);
        let client = connect_with_timeout(&a1, TIMEOUT).await;
        let options = LeaseOptions {
            wait,
            ttl: Duration::from_mins(10),
            ..LeaseOptions::default()
        };

        let held = client.lease_acquire("job", &options).await.unwrap();
        assert_eq!(held.lease.token, 1);
        assert!(a1.script.lock().unwrap().reactions.is_empty());
    }
}

#[tokio::test]
async fn waiter_keeps_its_first_request_open_while_it_tries_another_node() {
    let [a1, a2, _b1] = cluster(&[]).await;
    let client = connect_with_timeout(&a1, TIMEOUT).await;
    a1.enqueue([ScriptedReaction::Serve]);
    a1.enqueue(vec![ScriptedReaction::Ignore; 100]);
    a1.script.lock().unwrap().response_delay = Some(TIMEOUT * 3 / 4);
    a2.enqueue(vec![ScriptedReaction::Ignore; 100]);
    let options = LeaseOptions {
        wait: TIMEOUT * 2,
        ttl: Duration::from_mins(10),
        ..LeaseOptions::default()
    };

    client.lease_acquire("job", &options).await.unwrap();
    assert!(a2.script.lock().unwrap().reactions.len() < 100);
}

#[tokio::test]
async fn acquisition_has_an_unknown_outcome_if_every_node_hangs() {
    let nodes = cluster(&[]).await;
    for node in &nodes {
        node.enqueue(vec![ScriptedReaction::Ignore; 100]);
    }
    let client = connect_with_timeout(&nodes[0], TIMEOUT).await;

    let result = client.lease_acquire("job", &LeaseOptions::default()).await;
    assert_eq!(result.unwrap_err().reason(), "OUTCOME_UNKNOWN");
}
