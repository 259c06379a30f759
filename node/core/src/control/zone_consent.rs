//! Keeps a keyspace with strict zones from reaching a zone that the operator has not chosen for it.
//!
//! A new zone needs a change that sets `strict-zones` again. A witness stores recent writes, so it must be named.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;

use super::validation::invalid_argument;
use crate::api::request::{AlterAction, KeyspaceAction, KeyspaceChange};
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, Policy};
use crate::error::Error;

/// The zones to which a change of a strict keyspace may lead.
pub(super) struct ZoneConsent {
    /// The zones that may store the keyspace, or `None` for any.
    zones: Option<BTreeSet<ZoneId>>,
    witnesses: BTreeSet<ZoneId>,
}

impl ZoneConsent {
    /// Returns the consent that `change` gives, or `None` if it needs none.
    pub(super) fn of(catalog: &Catalog, change: &KeyspaceChange) -> Option<Self> {
        let (named, old) = match change.action.as_ref()? {
            KeyspaceAction::Alter(alter) => {
                let AlterAction::Change(policy) = &alter.request else {
                    return None;
                };
                (
                    policy.zones.as_deref().unwrap_or_default(),
                    catalog.keyspace_named(&change.name),
                )
            }
            KeyspaceAction::Create(create)
            | KeyspaceAction::CreateWithHashTags(create)
            | KeyspaceAction::Restore(create)
            | KeyspaceAction::RestoreWithHashTags(create) => (&create.policy.zones[..], None),
        };
        let was_strict = old.is_some_and(|old| catalog.has_strict_zones(old));
        let restated = change.settings.strict_zones;
        if !restated.unwrap_or(was_strict) || catalog.level < FeatureLevel::KEYSPACE_SETTINGS {
            return None;
        }

        // An alter in progress has had its consent.
        let successor = old.and_then(|old| catalog.keyspaces.get(&old.alter.as_ref()?.successor));
        let policies = || {
            old.into_iter()
                .chain(successor)
                .map(|keyspace| &keyspace.policy)
        };
        let zones = policies().flat_map(|policy| policy.zones.iter().copied());
        let witnesses = policies().filter_map(|policy| policy.witness);
        Some(Self {
            zones: restated.is_none().then(|| zones.collect()),
            witnesses: witnesses.chain(named.iter().copied()).collect(),
        })
    }

    /// Fails if `policy`, which the change has led to, exceeds the consent.
    pub(super) fn check(self, policy: &Policy, catalog: &Catalog) -> Result<(), Error> {
        let name = |zone: &ZoneId| catalog.zones.get(zone).map_or("", String::as_str);
        if let Some(witness) = policy.witness.filter(|zone| !self.witnesses.contains(zone)) {
            let witness = name(&witness);
            return Err(invalid_argument(format!(
                "the keyspace has strict zones, and its witness {witness} would store recent writes; to allow that, add --witness {witness}"
            )));
        }

        let is_new = |zone: &&ZoneId| {
            self.zones
                .as_ref()
                .is_some_and(|zones| !zones.contains(zone))
        };
        let added: Vec<&str> = policy.zones.iter().filter(is_new).map(name).collect();
        if added.is_empty() {
            return Ok(());
        }
        Err(invalid_argument(format!(
            "the keyspace has strict zones, and its data would be copied to {}; to allow that, add --strict-zones on",
            added.join(", ")
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::request::{KeyspaceAlter, KeyspaceCreate};
    use crate::catalog::keyspace_settings::Setting;
    use crate::catalog::{Mode, PolicyChange};
    use crate::control::keyspace_change;
    use crate::control::replica_placement::tests::new_catalog;

    const WITNESS: ZoneId = ZoneId(3);

    /// Changes a strict keyspace of two zones to `sync`, in a cluster with a witness.
    fn alter_to_sync(zones: Option<Vec<ZoneId>>) -> Result<(), Error> {
        let (name, local_zone) = ("eu".to_owned(), ZoneId(1));
        let mut catalog = new_catalog(3, 1);
        catalog.zone_states.witnesses.insert(WITNESS);
        let create = KeyspaceCreate {
            name: name.clone(),
            shards: Some(1),
            policy: Policy::default(),
            local_zone,
        };
        let strict = [Setting::StrictZones(true)].into_iter().collect();
        keyspace_change::apply(
            &mut catalog,
            KeyspaceChange::create(create).with_settings(strict),
            1,
        )
        .unwrap();

        let request = AlterAction::Change(PolicyChange {
            mode: Some(Mode::Sync),
            zones,
            ..PolicyChange::default()
        });
        keyspace_change::apply(
            &mut catalog,
            KeyspaceChange::alter(KeyspaceAlter {
                name,
                request,
                local_zone,
            }),
            2,
        )
        .map(drop)
    }

    #[test]
    fn strict_keyspace_gets_only_a_witness_that_is_named() {
        let unasked = alter_to_sync(None).unwrap_err().to_string();
        assert!(unasked.contains("--witness"), "{unasked}");
        alter_to_sync(Some(vec![ZoneId(1), ZoneId(2), WITNESS])).unwrap();
    }
}
