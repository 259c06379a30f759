//! Wire conversions for the layout of a keyspace's leaders.

use meridian_core::catalog::leader_layout::LeaderLayout;
use meridian_core::catalog::{Catalog, Keyspace, Mode};

use crate::api_error::ApiError;

pub(crate) fn from_wire(name: &str) -> Result<Option<LeaderLayout>, ApiError> {
    let layouts = [
        None,
        Some(LeaderLayout::Gathered),
        Some(LeaderLayout::Spread),
    ];
    layouts
        .into_iter()
        .find(|layout| to_wire(*layout) == name)
        .ok_or_else(|| {
            let message =
                format!("unknown layout of leaders {name:?}: use auto, gathered or spread");
            ApiError::invalid("INVALID_ARGUMENT", message)
        })
}

pub(crate) const fn to_wire(pinned: Option<LeaderLayout>) -> &'static str {
    match pinned {
        None => "auto",
        Some(LeaderLayout::Gathered) => "gathered",
        Some(LeaderLayout::Spread) => "spread",
    }
}

/// Returns the names of the zones in which the load has spread the keyspace's leaders.
pub(crate) fn busy_zones(catalog: &Catalog, keyspace: &Keyspace) -> Vec<String> {
    let is_pinned = catalog
        .lineages
        .get(keyspace.lineage)
        .pinned_leaders
        .is_some();
    if is_pinned || keyspace.policy.mode == Mode::Sync {
        return Vec::new();
    }

    let zones = catalog.zones.iter().filter(|(zone, _)| {
        catalog.has_busy_node(**zone) && keyspace.groups.iter().any(|group| group.id.zone == **zone)
    });
    zones.map(|(_, name)| name.clone()).collect()
}
