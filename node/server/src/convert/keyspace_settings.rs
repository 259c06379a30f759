//! Wire conversions for the settings of a keyspace, which the catalog stores apart from its policy.

use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::pop_policy::PopPolicy;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_proto::admin::v1 as pb;

use crate::api_error::ApiError;
use crate::convert::keyspace_policy::{conflicts_from_wire, zone_id_by_name};

/// Returns the settings that `policy` specifies. `current` supplies the omitted parts of a conflict
/// policy.
pub(crate) fn settings_from_wire(
    catalog: &Catalog,
    current: ConflictPolicy,
    policy: Option<&pb::Policy>,
) -> Result<KeyspaceSettings, ApiError> {
    let Some(policy) = policy else {
        return Ok(KeyspaceSettings::default());
    };
    Ok(KeyspaceSettings {
        conflicts: conflicts_from_wire(current, Some(policy))?,
        read_leases: leases_from_wire(&policy.read_leases)?,
        pops: pops_from_wire(catalog, &policy.pops)?,
        history_ms: None,
        strict_zones: None,
    })
}

fn leases_from_wire(name: &str) -> Result<Option<ReadLeases>, ApiError> {
    let known = ReadLeases::ALL
        .into_iter()
        .find(|known| known.name() == name);
    if known.is_none() && !name.is_empty() {
        let message = format!("unknown read_leases {name:?}: use off, leader or all");
        return Err(ApiError::invalid("INVALID_ARGUMENT", message));
    }
    Ok(known)
}

fn pops_from_wire(catalog: &Catalog, name: &str) -> Result<Option<PopPolicy>, ApiError> {
    if let Some(zone) = name.strip_prefix("zone:") {
        return Ok(Some(PopPolicy::Zone(zone_id_by_name(catalog, zone)?)));
    }

    match name {
        "" => Ok(None),
        "reject" => Ok(Some(PopPolicy::Reject)),
        "anywhere" => Ok(Some(PopPolicy::Anywhere)),
        _ => {
            let message = format!("unknown pops {name:?}: use reject, anywhere or zone:NAME");
            Err(ApiError::invalid("INVALID_ARGUMENT", message))
        }
    }
}

/// Returns the read leases that are in effect for a keyspace, or an empty string if it has none.
pub(crate) fn leases_to_wire(catalog: &Catalog, keyspace: &Keyspace) -> String {
    match catalog.read_leases(keyspace) {
        ReadLeases::Off => String::new(),
        leases @ (ReadLeases::Leader | ReadLeases::All) => leases.name().to_owned(),
    }
}

/// Returns where a keyspace allows pops in `async` mode, or an empty string if it rejects them.
pub(crate) fn pops_to_wire(catalog: &Catalog, keyspace: &Keyspace) -> String {
    match catalog.pop_policy(keyspace) {
        PopPolicy::Reject => String::new(),
        PopPolicy::Anywhere => "anywhere".to_owned(),
        PopPolicy::Zone(zone) => format!(
            "zone:{}",
            catalog.zones.get(&zone).map_or("", String::as_str)
        ),
    }
}
