//! Creates the keyspace for an experiment and marks it as owned by the experiment's process.

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Client, ReadLevel, ReadOptions, WriteOptions};
use meridian_core::catalog::{AckRequirement, Mode, OnZoneLoss};

use super::load::zones_by_store;
use super::{POLL_INTERVAL, READY_TIMEOUT, error_text};
use crate::experiments::experiment::ExperimentKeyspace;
use crate::experiments::workloads::stage::{KEYSPACE, OWNER_KEY};

/// The default number of shards.
pub(super) const SHARDS: u32 = 4;
/// The number of keys that are read to test whether a zone serves the keyspace. It is enough to
/// cover every shard.
const PROBE_KEYS: u32 = 32;

/// Creates the keyspace in `zones` and waits until every zone serves it.
pub(super) async fn create(
    keyspace: &ExperimentKeyspace,
    zones: Vec<String>,
    clients: &[Client],
) -> Result<(), String> {
    let policy = &keyspace.policy;
    let home = policy.home.map(|home| usize::from(home.0) - 1);
    let home = home.and_then(|home| zones.get(home)).cloned();
    let is_sync = policy.mode == Mode::Sync;
    let if_sync = |if_sync: &str| {
        if is_sync {
            if_sync.to_owned()
        } else {
            String::new()
        }
    };
    let request = admin::KeyspaceCreateRequest {
        name: KEYSPACE.to_owned(),
        shards: keyspace.shards.unwrap_or(SHARDS),
        policy: Some(admin::Policy {
            mode: policy.mode.name().to_owned(),
            ack: if_sync(if policy.ack == AckRequirement::All {
                "all"
            } else {
                "majority"
            }),
            on_zone_loss: match policy.on_zone_loss {
                OnZoneLoss::Degrade => if_sync("degrade"),
                OnZoneLoss::Refuse => String::new(),
            },
            home: home.unwrap_or_default(),
            interval_ms: policy.interval_ms,
            read_leases: if_sync(keyspace.read_leases.name()),
            zones,
            ..admin::Policy::default()
        }),
        ..admin::KeyspaceCreateRequest::default()
    };
    let client = clients.first().ok_or("the cluster has no zones")?;
    let admin = client.admin();
    let created = admin.any_node(|node| {
        let request = request.clone();
        async move { node.keyspace_create(request).await }
    });
    Box::pin(created).await.map_err(error_text)?;
    mark_owner(keyspace, clients).await?;
    for client in clients {
        wait_until_serving(client, ReadLevel::Eventual).await?;
    }
    Ok(())
}

/// Stores this process's id under `OWNER_KEY`, as soon as the keyspace accepts writes.
async fn mark_owner(keyspace: &ExperimentKeyspace, clients: &[Client]) -> Result<(), String> {
    let writers = zones_by_store(keyspace, clients.len()).concat();
    let client = writers.first().and_then(|zone| clients.get(*zone));
    let client = client.ok_or("the cluster has no zones")?;
    wait_until_serving(client, ReadLevel::Eventual).await?;
    let owner = std::process::id().to_string();
    let marked = client.put(OWNER_KEY, owner, &WriteOptions::default()).await;
    marked.map(drop).map_err(error_text)
}

/// Waits until the client's zone serves reads at `level` for every shard.
pub(super) async fn wait_until_serving(client: &Client, level: ReadLevel) -> Result<(), String> {
    let deadline = tokio::time::Instant::now() + READY_TIMEOUT;
    loop {
        let keys = (0..PROBE_KEYS).map(|n| format!("probe-{n}").into());
        let results = client
            .batch_get(keys.collect(), &ReadOptions::level(level))
            .await;
        let Some(error) = results.into_iter().find_map(Result::err) else {
            return Ok(());
        };
        if tokio::time::Instant::now() >= deadline {
            return Err(format!(
                "timed out waiting for a zone to serve the experiment's keyspace: {error}"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
