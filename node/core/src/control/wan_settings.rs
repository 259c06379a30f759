//! Validates and applies changes to regions and bandwidth caps.

use meridian_causal::ZoneId;

use super::validation::{check_name, invalid_argument};
use crate::api::request::WanChange;
use crate::catalog::Catalog;
use crate::catalog::pop_policy::PopPolicy;
use crate::error::Error;
use crate::limits::BANDWIDTH_BITS_PER_S_MIN;

pub(super) fn apply(catalog: &mut Catalog, change: &WanChange) -> Result<(), Error> {
    match change {
        WanChange::Region { zones, region } => set_region(catalog, zones, region.as_deref())?,
        WanChange::BandwidthCap { zones, bits_per_s } => {
            set_bandwidth_cap(catalog, zones, *bits_per_s)?;
        }
    }
    drop_removed_zones(catalog);
    Ok(())
}

/// Assigns zones to a region, or removes them from their regions.
fn set_region(catalog: &mut Catalog, zones: &[String], region: Option<&str>) -> Result<(), Error> {
    if zones.is_empty() {
        return Err(invalid_argument("name at least one zone"));
    }
    if let Some(region) = region {
        check_name("region", region)?;
    }

    let ids: Result<Vec<ZoneId>, Error> =
        zones.iter().map(|name| zone_named(catalog, name)).collect();
    for zone in ids? {
        match region {
            Some(region) => catalog.wan.regions.insert(zone, region.to_owned()),
            None => catalog.wan.regions.remove(&zone),
        };
    }
    Ok(())
}

/// Sets or removes the cap on bulk traffic between two zones.
fn set_bandwidth_cap(
    catalog: &mut Catalog,
    [one, other]: &[String; 2],
    bits_per_s: Option<u64>,
) -> Result<(), Error> {
    if one == other {
        return Err(invalid_argument(format!(
            "a bandwidth cap needs two different zones, but both are {one:?}"
        )));
    }
    let (one, other) = (zone_named(catalog, one)?, zone_named(catalog, other)?);
    let pair = (one.min(other), one.max(other));
    match bits_per_s {
        Some(cap) if cap < BANDWIDTH_BITS_PER_S_MIN => {
            return Err(invalid_argument(format!(
                "a bandwidth cap of {cap} bit/s is too low: the minimum is {BANDWIDTH_BITS_PER_S_MIN} bit/s"
            )));
        }
        Some(cap) => catalog.wan.bandwidth_caps.insert(pair, cap),
        None => catalog.wan.bandwidth_caps.remove(&pair),
    };
    Ok(())
}

/// Removes the settings of zones that no longer exist.
pub(super) fn drop_removed_zones(catalog: &mut Catalog) {
    let exists = |zone: &ZoneId| catalog.zones.contains_key(zone);
    catalog.wan.regions.retain(|zone, _| exists(zone));
    let caps = &mut catalog.wan.bandwidth_caps;
    caps.retain(|(one, other), _| exists(one) && exists(other));

    for (lineage, pops) in catalog.lineages.column(|record| record.settings.pops) {
        if matches!(pops, PopPolicy::Zone(zone) if !exists(&zone)) {
            catalog
                .lineages
                .update(lineage, |record| record.settings.pops = None);
        }
    }
}

fn zone_named(catalog: &Catalog, name: &str) -> Result<ZoneId, Error> {
    let found = catalog.zones.iter().find(|(_, other)| *other == name);
    found.map(|(zone, _)| *zone).ok_or_else(|| {
        let known: Vec<&str> = catalog.zones.values().map(String::as_str).collect();
        invalid_argument(format!(
            "no zone is named {name:?}; use one of {}",
            known.join(", ")
        ))
    })
}
