//! Wire conversions for the settings of a keyspace that the catalog stores apart from its policy: read
//! leases, and where lists may be popped.

use meridian_core::api::request::{KeyspaceRequest, Request, WanChange};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::pop_policy::PopPolicy;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_proto::admin::v1 as pb;

use crate::convert::ApiError;
use crate::convert::keyspace_policy::zone_id_by_name;

/// The settings that a request specifies. It has at least one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyspaceOptions {
    leases: Option<ReadLeases>,
    pops: Option<PopPolicy>,
}

impl KeyspaceOptions {
    /// Returns the settings in `policy`, if there are any.
    pub(crate) fn from_wire(
        catalog: &Catalog,
        policy: Option<&pb::Policy>,
    ) -> Result<Option<Self>, ApiError> {
        let (leases, pops) = policy.map_or(("", ""), |policy| (&policy.read_leases, &policy.pops));
        let unknown = |message: String| ApiError::invalid("INVALID_ARGUMENT", message);
        let leases = match ReadLeases::ALL
            .into_iter()
            .find(|known| known.name() == leases)
        {
            None if !leases.is_empty() => {
                return Err(unknown(format!(
                    "unknown read_leases {leases:?}: use off, leader or all"
                )));
            }
            found => found,
        };
        let pops = match (pops, pops.strip_prefix("zone:")) {
            ("", _) => None,
            ("reject", _) => Some(PopPolicy::Reject),
            ("anywhere", _) => Some(PopPolicy::Anywhere),
            (_, Some(zone)) => Some(PopPolicy::Zone(zone_id_by_name(catalog, zone)?)),
            (_, None) => {
                return Err(unknown(format!(
                    "unknown pops {pops:?}: use reject, anywhere or zone:NAME"
                )));
            }
        };
        Ok((leases.is_some() || pops.is_some()).then_some(Self { leases, pops }))
    }

    /// Returns whether `catalog` has these settings for `keyspace`.
    pub(crate) fn is_applied(self, catalog: &Catalog, keyspace: &Keyspace) -> bool {
        let leases = catalog.settings(keyspace).read_leases.unwrap_or_default();
        self.leases.is_none_or(|requested| requested == leases)
            && self
                .pops
                .is_none_or(|requested| requested == catalog.pop_policy(keyspace))
    }

    /// Returns the request that applies these settings together with the other changes.
    pub(crate) fn into_request(
        self,
        name: String,
        conflicts: Option<ConflictPolicy>,
        combined_with: Option<KeyspaceRequest>,
    ) -> Request {
        Request::SetWan(Box::new(WanChange::Keyspace {
            name,
            leases: self.leases,
            pops: self.pops,
            combined_with,
            conflicts,
        }))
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
