//! What the cluster has on record of this node counts, whatever its own cluster file says: a node stands in one zone for life.

use meridian_causal::ZoneId;
use meridian_core::catalog::level::Level;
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
            "the stored cluster metadata and the cluster file place this node in different zones; using the zone from the metadata"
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

/// Whether the store has no catalog, or that of a bootstrap by this release which ended before the feature level was raised.
///
/// A catalog that cannot be read is reported when the cores open.
pub(super) fn is_bootstrapping(engine: &dyn Engine, level: Level) -> bool {
    let key = CatalogKey::encode();
    engine.get(&key).is_ok_and(|stored| {
        stored.is_none_or(|stored| {
            let decoded = CatalogKey::decode_record(&key, &stored);
            decoded.is_ok_and(|(_, catalog)| catalog.is_bootstrapping(level))
        })
    })
}

/// What does not read is told when the cores open.
fn recorded(config: &NodeConfig, engine: &dyn Engine) -> Option<(ZoneId, String)> {
    let key = CatalogKey::encode();
    let stored = engine.get(&key).ok()??;
    let (_, catalog) = CatalogKey::decode_record(&key, &stored).ok()?;
    let zone = catalog.nodes.get(&config.node.id)?.zone;
    Some((zone, catalog.zones.get(&zone)?.clone()))
}
