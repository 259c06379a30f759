//! What the cluster has on record of this node counts, whatever its own cluster file says: a node stands in one zone for life.

use meridian_causal::ZoneId;
use meridian_core::store::keys::CatalogKey;
use meridian_storage::Engine;

use crate::config::NodeConfig;

/// The configuration with the zone that the catalog in the store has, if there is one.
pub(super) fn followed(mut config: NodeConfig, engine: &dyn Engine) -> NodeConfig {
    let Some((zone, name)) = recorded(&config, engine) else {
        return config;
    };
    if name != config.zone_name {
        let (record, file) = (&name, &config.zone_name);
        tracing::warn!(
            record,
            file,
            "the cluster has this node in another zone than its cluster file, and goes by that"
        );
    }
    let own = config.node.id;
    for node in config
        .cluster
        .nodes
        .iter_mut()
        .filter(|node| node.id == own)
    {
        node.zone = zone;
    }
    config.node.zone = zone;
    config.zone_name = name;
    config
}

/// Whether the store has been of a cluster before.
pub(super) fn has_catalog(engine: &dyn Engine) -> bool {
    !matches!(engine.get(&CatalogKey::encode()), Ok(None))
}

/// What does not read is told when the cores open.
fn recorded(config: &NodeConfig, engine: &dyn Engine) -> Option<(ZoneId, String)> {
    let key = CatalogKey::encode();
    let stored = engine.get(&key).ok()??;
    let (_, catalog) = CatalogKey::decode_record(&key, &stored).ok()?;
    let zone = catalog.nodes.get(&config.node.id)?.zone;
    Some((zone, catalog.zones.get(&zone)?.clone()))
}
