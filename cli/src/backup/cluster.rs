//! The cluster's zones and keyspaces, as reported by one node, and the choice of the zone through
//! which a keyspace is accessed.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Client};

use crate::app::App;
use crate::commands::control::topology::fetch_topology;
use crate::exit::Failure;
use crate::settings::ConnectionSettings;

pub(super) struct ClusterOverview {
    pub(super) name: String,
    /// The cluster's id, or `None` if it has not bootstrapped yet.
    pub(super) id: Option<String>,
    pub(super) zones: Vec<String>,
    pub(super) has_witness: bool,
    pub(super) keyspaces: Vec<wire::Keyspace>,
}

impl ClusterOverview {
    pub(super) async fn fetch(admin: &Admin) -> Result<Self, Failure> {
        let topology = fetch_topology(admin).await?;
        let has_witness = topology.zones.iter().any(|zone| zone.witness);
        let zones = topology.zones.into_iter().map(|zone| zone.name);
        Ok(Self {
            name: topology.cluster,
            id: Some(topology.cluster_id).filter(|id| !id.is_empty()),
            zones: zones.collect(),
            has_witness,
            keyspaces: topology.keyspaces,
        })
    }

    pub(super) fn keyspace(&self, name: &str) -> Option<&wire::Keyspace> {
        self.keyspaces.iter().find(|keyspace| keyspace.name == name)
    }

    /// Returns the keyspaces called `names`, or all keyspaces if `names` is empty. Fails if one of
    /// them does not exist.
    pub(super) fn select_keyspaces(
        &self,
        names: &[String],
    ) -> Result<Vec<wire::Keyspace>, Failure> {
        if names.is_empty() {
            return Ok(self.keyspaces.clone());
        }
        let mut selected: Vec<wire::Keyspace> = Vec::new();
        for name in names {
            let found = self.keyspace(name).cloned();
            let found = found.ok_or_else(|| {
                let known = self.keyspaces.iter().map(|keyspace| keyspace.name.as_str());
                let known: Vec<_> = known.collect();
                Failure::other(format!(
                    "keyspace {name} does not exist; existing keyspaces: {}",
                    known.join(", ")
                ))
            })?;
            if !selected.iter().any(|known| known.name == found.name) {
                selected.push(found);
            }
        }
        Ok(selected)
    }
}

/// Returns the zone in which to read and write a keyspace.
///
/// This is the home zone of a `snapshot` keyspace. For other modes it is `nearest` if the keyspace
/// is in that zone, or else the keyspace's first zone.
pub(super) fn preferred_zone(policy: &wire::Policy, nearest: &str) -> String {
    if policy.mode == "snapshot" {
        return policy.home.clone();
    }
    let near = policy.zones.iter().find(|zone| *zone == nearest);
    let zone = near.or(policy.zones.first());
    zone.map_or_else(|| nearest.to_owned(), Clone::clone)
}

/// Returns the zones that can serve a keyspace with a quorum, except those in `unreachable`. The one
/// that `preferred_zone` selects is first.
pub(super) fn reachable_zones(
    policy: &wire::Policy,
    nearest: &str,
    unreachable: &[String],
) -> Vec<String> {
    let preferred = preferred_zone(policy, nearest);
    let others = policy.zones.iter();
    let others = others.filter(|zone| policy.mode != "snapshot" && **zone != preferred);
    let zones = std::iter::once(&preferred).chain(others);
    let reachable = zones.filter(|zone| !unreachable.contains(zone));
    reachable.cloned().collect()
}

/// Returns a client for `keyspace` that sends requests only to `zone`.
pub(super) async fn zone_client(
    app: &mut App<'_>,
    zone: &str,
    keyspace: &str,
) -> Result<Client, Failure> {
    let settings = ConnectionSettings {
        zone: Some(zone.to_owned()),
        keyspace: Some(keyspace.to_owned()),
        ..app.settings.clone()
    };
    app.clients.client(&settings).await
}

/// Returns a client for the keyspace `name` in its preferred zone, and the keyspace's policy.
pub(crate) async fn keyspace_client(
    app: &mut App<'_>,
    name: &str,
) -> Result<(Client, wire::Policy), Failure> {
    let nearest = app.client().await?;
    let cluster = ClusterOverview::fetch(&nearest.admin()).await?;
    let keyspace = cluster.select_keyspaces(&[name.to_owned()])?.pop();
    let policy = keyspace
        .and_then(|keyspace| keyspace.policy)
        .unwrap_or_default();

    let zone = preferred_zone(&policy, &nearest.zone());
    Ok((zone_client(app, &zone, name).await?, policy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(mode: &str, zones: &[&str]) -> wire::Policy {
        wire::Policy {
            mode: mode.to_owned(),
            zones: zones.iter().map(|zone| (*zone).to_owned()).collect(),
            home: "b".to_owned(),
            ..wire::Policy::default()
        }
    }

    #[test]
    fn nearest_zone_is_preferred_except_in_snapshot_mode() {
        assert_eq!(preferred_zone(&policy("async", &["a", "b", "c"]), "c"), "c");
        assert_eq!(preferred_zone(&policy("async", &["a", "b"]), "c"), "a");
        assert_eq!(
            preferred_zone(&policy("snapshot", &["a", "b", "c"]), "c"),
            "b"
        );
    }

    #[test]
    fn unreachable_zone_is_replaced_unless_it_is_the_home_zone() {
        let zones = ["a", "b", "c"];
        let unreachable = ["b".to_owned()];
        let read_in = |mode, nearest| reachable_zones(&policy(mode, &zones), nearest, &unreachable);
        assert_eq!(read_in("async", "b"), ["a", "c"]);
        assert_eq!(read_in("sync", "c"), ["c", "a"]);
        assert!(read_in("snapshot", "a").is_empty());
    }

    #[test]
    fn unknown_keyspace_error_lists_the_existing_keyspaces() {
        let keyspace = |name: &str| wire::Keyspace {
            name: name.to_owned(),
            ..wire::Keyspace::default()
        };
        let cluster = ClusterOverview {
            has_witness: false,
            name: String::new(),
            id: None,
            zones: Vec::new(),
            keyspaces: vec![keyspace("carts"), keyspace("orders")],
        };
        let select = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            cluster.select_keyspaces(&names).map(|found| found.len())
        };
        assert_eq!(select(&[]).unwrap(), 2);
        assert_eq!(select(&["orders", "orders"]).unwrap(), 1);
        let failure = select(&["orders", "order"]).unwrap_err();
        assert!(format!("{failure:?}").contains("carts, orders"));
    }
}
