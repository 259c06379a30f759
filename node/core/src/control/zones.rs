//! Catalog changes for adding zones and removing empty ones.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;

use super::validation::{check_name, invalid_argument};
use crate::api::request::Response;
use crate::catalog::Catalog;
use crate::catalog::feature_level::FeatureLevel;
use crate::error::Error;
use crate::limits::ZONES_MAX;

/// Adds a zone. A witness zone votes in the control group but stores no keyspace data.
pub(super) fn add(
    catalog: &mut Catalog,
    name: String,
    is_witness: bool,
) -> Result<Response, Error> {
    if let Ok(zone) = zone_by_name(catalog, &name) {
        // An identical request is a retry after a lost response, and succeeds.
        if catalog.zone_states.witnesses.contains(&zone) == is_witness {
            return Ok(Response::ZoneAdded(zone));
        }
        return Err(invalid_argument(format!(
            "zone {name} already exists with a different type (regular zone or vote-only witness). The type cannot be changed; choose \
             another name"
        )));
    }
    check_name("zone", &name)?;
    if catalog.zones.len() >= ZONES_MAX {
        return Err(invalid_argument(format!(
            "the cluster has reached its limit of {ZONES_MAX} zones"
        )));
    }
    let greatest = catalog.zones.keys().next_back().copied();
    let last = greatest
        .unwrap_or_default()
        .max(catalog.zone_states.last_id);
    let zone = ZoneId(last.0.saturating_add(1));
    catalog.zones.insert(zone, name);
    if is_witness {
        catalog.zone_states.witnesses.insert(zone);
    }
    Ok(Response::ZoneAdded(zone))
}

pub(super) fn zone_by_name(catalog: &Catalog, name: &str) -> Result<ZoneId, Error> {
    let mut zones = catalog.zones.iter();
    let found = zones.find(|(_, zone_name)| *zone_name == name);
    let found = found.map(|(zone, _)| *zone);
    found.ok_or_else(|| {
        invalid_argument(format!(
            "no zone is named {name:?}; to list the zones: kv status"
        ))
    })
}

/// Deletes a zone's record from the catalog. Below the feature level that records the highest zone
/// id, the id can be reused, as in earlier releases.
pub(super) fn delete_record(catalog: &mut Catalog, zone: ZoneId) {
    if catalog.level >= FeatureLevel::AGREED_TIME {
        let greatest = catalog.zones.keys().next_back().copied();
        let states = &mut catalog.zone_states;
        states.last_id = greatest.unwrap_or_default().max(states.last_id);
        states.witnesses.remove(&zone);
    }
    catalog.recovery.lost_zones.remove(&zone);
    catalog.zones.remove(&zone);
}

/// Removes a zone that has no nodes and no keyspaces.
pub(super) fn remove(catalog: &mut Catalog, name: &str) -> Result<Response, Error> {
    let zone = zone_by_name(catalog, name)?;
    if catalog.is_retiring(zone) {
        return Err(invalid_argument(format!(
            "zone {name} is being retired and will be removed automatically; to follow the progress: kv zone retire {name}"
        )));
    }
    let nodes = catalog.nodes.values().filter(|node| node.zone == zone);
    let nodes: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    if !nodes.is_empty() {
        return Err(invalid_argument(format!(
            "zone {name} still has nodes: {}. Drain and remove them first, or, if the zone is permanently lost: kv zone retire {name}",
            nodes.join(", ")
        )));
    }
    let keyspaces = catalog.keyspaces.values();
    let in_zone =
        keyspaces.filter(|keyspace| keyspace.policy.voting_zones().any(|other| other == zone));
    let names: BTreeSet<&str> = in_zone.map(|keyspace| keyspace.name.as_str()).collect();
    if !names.is_empty() {
        // An alter leaves the keyspace's previous groups in the catalog without a name.
        let names: Vec<&str> = names.into_iter().filter(|name| !name.is_empty()).collect();
        if names.is_empty() {
            return Err(invalid_argument(format!(
                "the cluster metadata still lists zone {name} as the former location of a keyspace that was moved. To remove the \
                 zone, retire it: kv zone retire {name}"
            )));
        }
        return Err(invalid_argument(format!(
            "zone {name} is still used by these keyspaces: {}. Remove it from each of them first: kv keyspace alter KEYSPACE --zones \
             ZONES",
            names.join(", ")
        )));
    }
    delete_record(catalog, zone);
    Ok(Response::ZoneAdded(zone))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Keyspace, NodeRecord, Policy};
    use crate::ids::{KeyspaceId, NodeId};

    fn catalog() -> Catalog {
        let mut catalog = Catalog::default();
        add(&mut catalog, "a".to_owned(), false).unwrap();
        add(&mut catalog, "b".to_owned(), false).unwrap();
        catalog
    }

    fn rejection_message(catalog: &mut Catalog, name: &str) -> String {
        remove(catalog, name).unwrap_err().to_string()
    }

    #[test]
    fn empty_zone_can_be_removed() {
        let mut catalog = catalog();
        remove(&mut catalog, "b").unwrap();
        assert_eq!(catalog.zones.values().collect::<Vec<_>>(), ["a"]);
        assert!(rejection_message(&mut catalog, "b").contains("no zone is named"));
    }

    #[test]
    fn witness_is_excluded_from_keyspaces_and_rejected_if_named() {
        let mut catalog = catalog();
        add(&mut catalog, "w".to_owned(), true).unwrap();
        let all = Policy::default().resolve(&catalog, ZoneId(1)).unwrap();
        assert_eq!(all.zones, [ZoneId(1), ZoneId(2)]);
        let named = Policy {
            zones: vec![ZoneId(1), ZoneId(3)],
            ..Policy::default()
        };
        let message = named.resolve(&catalog, ZoneId(1)).unwrap_err().to_string();
        assert!(message.contains("w is a witness"), "{message}");
        assert!(add(&mut catalog, "w".to_owned(), false).is_err());
    }

    #[test]
    fn zone_with_a_node_or_a_keyspace_cannot_be_removed() {
        let mut catalog = catalog();
        let record = NodeRecord {
            name: "n1".to_owned(),
            zone: ZoneId(1),
            addr: String::new(),
            peer_addr: String::new(),
            store: None,
            generation: 1,
        };
        catalog.nodes.insert(NodeId(1), record);
        let policy = Policy {
            zones: vec![ZoneId(2)],
            ..Policy::default()
        };
        let keyspace = Keyspace::new(KeyspaceId(1), "orders", 1, policy);
        catalog.keyspaces.insert(keyspace.id, keyspace);
        assert!(rejection_message(&mut catalog, "a").contains("has nodes: n1"));
        assert!(rejection_message(&mut catalog, "b").contains("keyspaces: orders"));
        assert_eq!(catalog.zones.len(), 2);
    }

    #[test]
    fn removing_the_previous_zone_of_an_altered_keyspace_suggests_retirement() {
        let mut catalog = catalog();
        let policy = Policy {
            zones: vec![ZoneId(2)],
            ..Policy::default()
        };
        let previous = Keyspace::new(KeyspaceId(1), "", 1, policy);
        catalog.keyspaces.insert(previous.id, previous);
        assert!(rejection_message(&mut catalog, "b").ends_with("kv zone retire b"));
    }
}
