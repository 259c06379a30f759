//! Wire conversions for the read lease setting of a keyspace.

use meridian_core::api::request::{KeyspaceRequest, Request, WanChange};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_proto::admin::v1 as pb;

use super::ApiError;

/// Returns the setting that a request specifies, if any.
pub(crate) fn from_wire(policy: Option<&pb::Policy>) -> Result<Option<ReadLeases>, ApiError> {
    let Some(name) = policy
        .map(|policy| &policy.read_leases)
        .filter(|name| !name.is_empty())
    else {
        return Ok(None);
    };
    let found = ReadLeases::ALL
        .into_iter()
        .find(|leases| leases.name() == name);
    found.map(Some).ok_or_else(|| {
        ApiError::invalid(
            "INVALID_ARGUMENT",
            format!("unknown read_leases {name:?}: use off, leader or all"),
        )
    })
}

/// Returns the setting that is in effect for a keyspace, or an empty string if it has no leases.
pub(crate) fn to_wire(catalog: &Catalog, keyspace: &Keyspace) -> String {
    match catalog.wan.read_leases(keyspace.lineage, &keyspace.policy) {
        ReadLeases::Off => String::new(),
        leases @ (ReadLeases::Leader | ReadLeases::All) => leases.name().to_owned(),
    }
}

/// Returns the request that sets a keyspace's read leases together with the other changes.
pub(crate) fn request(
    name: String,
    leases: ReadLeases,
    conflicts: Option<ConflictPolicy>,
    combined_with: Option<KeyspaceRequest>,
) -> Request {
    Request::SetWan(Box::new(WanChange::ReadLeases {
        name,
        leases,
        combined_with,
        conflicts,
    }))
}
