//! Creates, alters, lists and deletes keyspaces.

use std::collections::BTreeMap;

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{KeyspaceOptions, reason};
use pyo3::prelude::*;

use crate::keyspace::Keyspace;
use crate::pending_call::Pending;

/// The options of a keyspace. An empty or zero field selects the cluster's default, or in an alter keeps its value.
#[derive(FromPyObject)]
pub(crate) struct KeyspaceSettings {
    mode: String,
    shards: u32,
    zones: Vec<String>,
    witness: String,
    home: String,
    ack: String,
    on_zone_loss: String,
    interval_ms: u64,
    /// 0 removes the limit.
    max_lag_ms: Option<u64>,
    on_breach: String,
    read_level: String,
    read_max_age_ms: u64,
    read_zones: u32,
    conflicts: String,
    keep_losers_ms: Option<u64>,
    read_leases: String,
    pops: String,
    hash_tags: bool,
    named: BTreeMap<String, String>,
}

impl From<KeyspaceSettings> for KeyspaceOptions {
    fn from(given: KeyspaceSettings) -> Self {
        let policy = wire::Policy {
            mode: given.mode,
            zones: given.zones,
            witness: given.witness,
            home: given.home,
            ack: given.ack,
            on_zone_loss: given.on_zone_loss,
            interval_ms: given.interval_ms,
            max_lag_ms: given.max_lag_ms.unwrap_or(0),
            on_breach: given.on_breach,
            read_level: given.read_level,
            read_max_age_ms: given.read_max_age_ms,
            read_zones: given.read_zones,
            conflicts: given.conflicts,
            keep_losers_ms: given.keep_losers_ms,
            read_leases: given.read_leases,
            pops: given.pops,
            ..wire::Policy::default()
        };
        Self {
            policy,
            shards: given.shards,
            hash_tags: given.hash_tags,
            no_max_lag: given.max_lag_ms == Some(0),
            settings: given.named,
        }
    }
}

/// Creates a keyspace.
#[pyfunction]
pub(crate) fn create_keyspace(
    client: &Keyspace,
    name: String,
    settings: KeyspaceSettings,
) -> PyResult<Pending> {
    let admin = client.client()?.admin();
    Ok(Pending::without_result(async move {
        admin.create_keyspace_with(&name, settings.into()).await?;
        Ok(())
    }))
}

/// Changes the options of a keyspace.
#[pyfunction]
pub(crate) fn alter_keyspace(
    client: &Keyspace,
    name: String,
    settings: KeyspaceSettings,
) -> PyResult<Pending> {
    let admin = client.client()?.admin();
    Ok(Pending::without_result(async move {
        admin.alter_keyspace(&name, settings.into()).await?;
        Ok(())
    }))
}

/// Lists the keyspaces. The call resolves to the name, mode and number of shards of each.
#[pyfunction]
pub(crate) fn list_keyspaces(client: &Keyspace) -> PyResult<Pending> {
    let admin = client.client()?.admin();
    Ok(Pending::new(async move {
        let keyspaces = admin.list_keyspaces().await?.into_iter();
        Ok(keyspaces
            .map(|keyspace| (keyspace.name, keyspace.mode, keyspace.shards))
            .collect::<Vec<_>>())
    }))
}

/// Deletes a keyspace.
#[pyfunction]
pub(crate) fn delete_keyspace(
    client: &Keyspace,
    name: String,
    missing_ok: bool,
) -> PyResult<Pending> {
    let admin = client.client()?.admin();
    Ok(Pending::without_result(async move {
        match admin.delete_keyspace(&name).await {
            Err(error) if missing_ok && error.reason() == reason::KEYSPACE_NOT_FOUND => Ok(()),
            result => Ok(result?),
        }
    }))
}
