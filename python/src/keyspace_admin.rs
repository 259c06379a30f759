//! Creates, lists and deletes keyspaces.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::reason;
use pyo3::prelude::*;

use crate::keyspace::Keyspace;
use crate::pending_call::Pending;

/// The settings of a new keyspace. An empty or zero field selects the cluster's default.
#[derive(FromPyObject)]
pub(crate) struct KeyspaceSettings {
    mode: String,
    shards: u32,
    zones: Vec<String>,
    home: String,
    conflicts: String,
    pops: String,
    hash_tags: bool,
}

/// Creates a keyspace.
#[pyfunction]
pub(crate) fn create_keyspace(
    client: &Keyspace,
    name: String,
    settings: KeyspaceSettings,
) -> PyResult<Pending> {
    let admin = client.client()?.admin();
    let KeyspaceSettings {
        mode,
        shards,
        zones,
        home,
        conflicts,
        pops,
        hash_tags,
    } = settings;
    let policy = wire::Policy {
        mode,
        zones,
        home,
        conflicts,
        pops,
        ..wire::Policy::default()
    };
    Ok(Pending::without_result(async move {
        if hash_tags {
            admin
                .create_keyspace_with_hash_tags(&name, policy, shards)
                .await?;
        } else {
            admin.create_keyspace(&name, policy, shards).await?;
        }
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
