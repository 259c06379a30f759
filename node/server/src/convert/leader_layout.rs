//! Describes how the load has affected the layout of a keyspace's leaders.

use meridian_core::catalog::{Catalog, Keyspace, Mode};

/// Returns the names of the zones in which the load has spread the keyspace's leaders.
pub(crate) fn busy_zones(catalog: &Catalog, keyspace: &Keyspace) -> Vec<String> {
    let is_pinned = catalog.pinned_leaders(keyspace).is_some();
    if is_pinned || keyspace.policy.mode == Mode::Sync {
        return Vec::new();
    }

    let zones = catalog.zones.iter().filter(|(zone, _)| {
        catalog.has_busy_node(**zone) && keyspace.groups.iter().any(|group| group.id.zone == **zone)
    });
    zones.map(|(_, name)| name.clone()).collect()
}
