//! Tests of the sorted stream, through which a restore sends the keys that have a single value.

use meridian_client::proto::kv::v1 as kv;
use tonic::Code;

use super::{Fixture, stderr_text};
use crate::support::{BackupState, error_status};

const CONTENTS: [&str; 4] = ["a=1", "b=2", "k=old", "k=new"];

/// Returns a fixture with a backup of `CONTENTS`, whose node then has the faults that `inject` sets.
async fn backed_up(inject: impl FnOnce(&mut BackupState)) -> Fixture {
    let fixture = Fixture::new().await;
    fixture.kv(0, "put a 1").await;
    fixture.kv(0, "put b 2").await;
    let siblings = ["old", "new"].map(|value| kv::Sibling {
        value: value.into(),
        ..kv::Sibling::default()
    });
    fixture
        .node
        .state
        .lock()
        .unwrap()
        .keys
        .insert(b"k".to_vec(), siblings.to_vec());

    fixture.kv(0, "backup create b").await;
    inject(&mut fixture.node.state.lock().unwrap().backups);
    fixture
}

/// Restores the backup, checks its contents, and returns how many versions the sorted stream carried.
async fn restore(fixture: Fixture) -> usize {
    fixture.kv(0, "restore b --as new").await;
    assert_eq!(fixture.restored("new"), CONTENTS);
    fixture.node.state.lock().unwrap().backups.versions_loaded
}

#[tokio::test]
async fn single_values_are_loaded_and_siblings_are_merged() {
    assert_eq!(restore(backed_up(|_| {}).await).await, 2);
}

#[tokio::test]
async fn rejection_of_the_sorted_stream_fails_the_restore() {
    let fixture =
        backed_up(|node| node.load_error = Some(|| error_status(Code::Internal, "INTERNAL"))).await;

    fixture.kv(1, "restore b --as new").await;
    assert_eq!(fixture.node.state.lock().unwrap().backups.aborted, 1);
}

#[tokio::test]
async fn lost_message_is_sent_again() {
    assert_eq!(
        restore(backed_up(|node| node.writes_to_drop = 1).await).await,
        2
    );
}

#[tokio::test]
async fn shard_that_a_zone_has_lost_is_read_again() {
    assert_eq!(
        restore(backed_up(|node| node.flushes_to_lose = 1).await).await,
        2
    );
}

#[tokio::test]
async fn zone_that_keeps_losing_a_shard_fails_the_restore() {
    let fixture = backed_up(|node| node.flushes_to_lose = usize::MAX).await;

    let stderr = stderr_text(&fixture.kv(1, "restore b --as new").await);
    assert!(stderr.contains("zone a lost the data of shard"), "{stderr}");
    let state = fixture.node.state.lock().unwrap();
    assert_eq!(
        (state.backups.aborted, state.backups.restored.len()),
        (1, 0)
    );
}
