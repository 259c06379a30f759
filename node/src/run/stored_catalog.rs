//! Reads this node's zone and bootstrap state from its stored catalog at startup. The catalog
//! overrides the cluster configuration file, because a node can never change its zone.

use meridian_causal::ZoneId;
use meridian_core::store::keys::CatalogKey;
use meridian_node_server::config::NodeConfig;
use meridian_storage::Engine;

/// Returns `config` with the node's zone replaced by the zone in the stored cluster metadata, if
/// the store has any.
pub(super) fn apply_stored_zone(mut config: NodeConfig, engine: &dyn Engine) -> NodeConfig {
    let Some((zone, name)) = stored_zone(&config, engine) else {
        return config;
    };
    if name != config.zone_name {
        let (record, file) = (&name, &config.zone_name);
        tracing::warn!(
            record,
            file,
            "the stored cluster metadata and the cluster file place this node in different zones; using the zone from the metadata"
        );
    }
    let own_id = config.node.id;
    for node in config
        .cluster
        .nodes
        .iter_mut()
        .filter(|node| node.id == own_id)
    {
        node.zone = zone;
    }
    config.node.zone = zone;
    config.zone_name = name;
    config
}

/// Returns whether the store has no catalog yet. An unreadable one is reported later, when the cores open the store.
pub(super) fn is_absent(engine: &dyn Engine) -> bool {
    engine
        .get(&CatalogKey::encode())
        .is_ok_and(|stored| stored.is_none())
}

/// Returns the id and name of this node's zone according to the stored cluster metadata. Unreadable
/// metadata is reported later in the startup, when the replicas are loaded.
fn stored_zone(config: &NodeConfig, engine: &dyn Engine) -> Option<(ZoneId, String)> {
    let key = CatalogKey::encode();
    let stored = engine.get(&key).ok()??;
    let (_, catalog) = CatalogKey::decode_record(&key, &stored).ok()?;
    let zone = catalog.nodes.get(&config.node.id)?.zone;
    Some((zone, catalog.zones.get(&zone)?.clone()))
}
