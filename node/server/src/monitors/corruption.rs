//! Polls the store for damaged (corrupt) values. Logs each affected record once, and notifies this
//! node's replicas and the other nodes that this node should not be a Raft leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_causal::parent_key;
use meridian_core::catalog::Catalog;
use meridian_core::store::keys::{MirrorVersionKey, RecordKind, VersionKey};
use meridian_storage::{DamagedRecord, Engine};
use tokio::time::{MissedTickBehavior, interval};

use crate::core_client::CoreClient;
use crate::support::task::AbortOnDrop;

/// The interval between checks for damaged records. The engine keeps its list of them in memory, so
/// a check is cheap.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the task that polls the store for damaged values. It runs until the returned handle is
/// dropped.
pub fn spawn(calls: &Arc<CoreClient>, engine: &Arc<dyn Engine>) -> AbortOnDrop {
    AbortOnDrop(tokio::spawn(poll(Arc::clone(calls), Arc::clone(engine))))
}

async fn poll(calls: Arc<CoreClient>, engine: Arc<dyn Engine>) {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut logged: BTreeSet<Bytes> = BTreeSet::new();
    loop {
        ticks.tick().await;
        let records = match engine.damaged_records() {
            Ok(records) => records,
            // A background thread may have hit the failure while no core is writing.
            Err(error) => {
                return calls
                    .status
                    .store
                    .record_failure(format!("a write to the store failed: {error}"));
            }
        };
        for record in records
            .iter()
            .filter(|record| !logged.contains(&record.key))
        {
            log_damage(&calls.cluster.catalog(), record);
        }
        calls.status.store.set_damaged_records(records.len());
        if records.is_empty() != logged.is_empty() {
            calls.publish_condition();
            if records.is_empty() {
                tracing::info!("all damaged values have been repaired, overwritten or deleted");
            }
        }
        logged = records.into_iter().map(|record| record.key).collect();
    }
}

fn log_damage(catalog: &Catalog, record: &DamagedRecord) {
    let prefix = VersionKey::shard_prefix(&record.key).ok();
    let keyspace = prefix.and_then(|prefix| catalog.keyspaces.get(&prefix.keyspace));
    let kind = record
        .key
        .first()
        .copied()
        .and_then(RecordKind::from_number);
    tracing::error!(
        file = format!("{:06}.values", record.file),
        keyspace = keyspace.map(|keyspace| keyspace.name.as_str()),
        shard = prefix.map(|prefix| prefix.shard.0),
        record = kind.map(tracing::field::debug),
        key = client_key(&record.key),
        error = %record.error,
        "a stored value is damaged. This node will transfer Raft leadership to other replicas if it can. To repair the damage, \
         overwrite or delete the key, or restore the damaged value file. Otherwise the node is rebuilt from its peers if possible"
    );
}

/// Returns the key that clients use for the record with the storage key `stored`. Returns `None`
/// for records that are not stored under a client's key, such as Raft log entries and writes that
/// await replication.
fn client_key(stored: &[u8]) -> Option<String> {
    let name = match stored.first().copied().and_then(RecordKind::from_number) {
        Some(RecordKind::Version) => VersionKey::user_key(stored).ok()?.to_vec(),
        Some(RecordKind::MirrorVersion) => MirrorVersionKey::decode(stored).ok()?.0,
        Some(_) | None => return None,
    };
    Some(parent_key(&name).escape_ascii().to_string())
}
