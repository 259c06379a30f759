//! Reports the bandwidth caps of zones, and checks whether a change to a zone's settings is applied.

use meridian_causal::ZoneId;
use meridian_core::api::request::WanChange;
use meridian_core::catalog::Catalog;
use meridian_proto::admin::v1 as pb;

/// Returns the caps between `zone` and the other zones.
pub(super) fn caps_to_wire(catalog: &Catalog, zone: ZoneId) -> Vec<pb::BandwidthCap> {
    let caps = catalog.zones.iter().filter_map(|(other, name)| {
        let bits_per_s = catalog.wan.bandwidth_cap(zone, *other)?;
        Some(pb::BandwidthCap {
            zone: name.clone(),
            bits_per_s,
        })
    });
    caps.collect()
}

/// Returns whether the regions and bandwidth caps in `catalog` reflect `change`.
pub(super) fn is_applied(catalog: &Catalog, change: &WanChange) -> bool {
    let id = |name: &String| {
        catalog
            .zones
            .iter()
            .find(|(_, other)| *other == name)
            .map(|(id, _)| *id)
    };
    match change {
        WanChange::Region { zones, region } => zones
            .iter()
            .filter_map(id)
            .all(|zone| catalog.wan.regions.get(&zone) == region.as_ref()),
        WanChange::BandwidthCap {
            zones: [one, other],
            bits_per_s,
        } => id(one)
            .zip(id(other))
            .is_none_or(|(one, other)| catalog.wan.bandwidth_cap(one, other) == *bits_per_s),
    }
}
