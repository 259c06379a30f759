//! Decides when the cluster starts or stops requiring grants.
//!
//! Invariant: the policy changes only if every member is connected to the control group's leader and
//! has announced the setting for the change. No single node can therefore lock clients out or let
//! them in.

use std::collections::BTreeMap;

use crate::catalog::Catalog;
use crate::catalog::feature_level::VersionAnnouncement;
use crate::catalog::grant_policy::GrantPolicy;
use crate::ids::NodeId;

/// Returns the new value of [`Catalog::grants_required`], if all members call for a change.
pub(super) fn due_change(
    catalog: &Catalog,
    announcements: &BTreeMap<NodeId, VersionAnnouncement>,
) -> Option<bool> {
    // A node that has not joined yet inherits the policy, whatever its setting.
    let is_unanimous = |setting| {
        let mut members = catalog
            .nodes
            .iter()
            .filter(|(_, record)| !record.is_pending_join());
        members.all(|(node, _)| {
            announcements
                .get(node)
                .is_some_and(|announced| announced.grants == setting)
        })
    };

    // Before the bootstrap, there are no members.
    if catalog.revision == 0 {
        return None;
    }
    if !catalog.grants_required && is_unanimous(GrantPolicy::Required) {
        return Some(true);
    }
    let is_restricted = catalog.grants_required || catalog.denies_unknown_names;
    (is_restricted && is_unanimous(GrantPolicy::Optional)).then_some(false)
}

#[cfg(test)]
mod tests {
    use GrantPolicy::{ByCertificate, Optional, Required};

    use super::*;
    use crate::catalog::NodeRecord;

    fn catalog(grants_required: bool) -> Catalog {
        let record = NodeRecord {
            name: String::new(),
            zone: meridian_causal::ZoneId(1),
            addr: String::new(),
            peer_addr: String::new(),
            store: None,
            generation: 0,
        };
        Catalog {
            nodes: [1, 2].map(|id| (NodeId(id), record.clone())).into(),
            grants_required,
            revision: 1,
            ..Catalog::default()
        }
    }

    /// Returns the change that is due if nodes 1, 2 and so on are connected and have `settings`.
    fn change(catalog: &Catalog, settings: &[GrantPolicy]) -> Option<bool> {
        let announcements = settings.iter().map(|grants| VersionAnnouncement {
            grants: *grants,
            ..VersionAnnouncement::default()
        });
        due_change(catalog, &(1..).map(NodeId).zip(announcements).collect())
    }

    #[test]
    fn policy_changes_only_when_all_members_call_for_it() {
        for first in [ByCertificate, Required, Optional] {
            for second in [ByCertificate, Required, Optional] {
                let settings = [first, second];
                let on = (settings == [Required; 2]).then_some(true);
                let off = (settings == [Optional; 2]).then_some(false);
                assert_eq!(change(&catalog(false), &settings), on, "{settings:?}");
                assert_eq!(change(&catalog(true), &settings), off, "{settings:?}");
            }
        }
    }

    #[test]
    fn disconnected_member_prevents_a_change_but_a_node_that_has_not_joined_does_not() {
        assert_eq!(change(&catalog(false), &[Required]), None);
        assert_eq!(change(&catalog(true), &[Optional]), None);

        let mut awaiting = catalog(false);
        awaiting.nodes.get_mut(&NodeId(2)).unwrap().generation = 1;
        assert_eq!(change(&awaiting, &[Required, ByCertificate]), Some(true));
    }

    #[test]
    fn unknown_names_are_admitted_again_only_when_all_members_call_for_it() {
        let denying = Catalog {
            denies_unknown_names: true,
            ..catalog(false)
        };
        assert_eq!(change(&denying, &[Optional, ByCertificate]), None);
        assert_eq!(change(&denying, &[Optional, Optional]), Some(false));
    }

    #[test]
    fn nothing_changes_before_the_bootstrap() {
        assert_eq!(change(&Catalog::default(), &[Required]), None);
    }
}
