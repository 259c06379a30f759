//! The cluster's zones and keyspaces, as reported by one node, and the choice of the zone through
//! which a keyspace is accessed.

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Client};

use crate::app::App;
use crate::commands::topology::topology;
use crate::exit::Failure;
use crate::settings::Settings;

pub(super) struct Cluster {
    pub(super) name: String,
    pub(super) zones: Vec<String>,
    pub(super) keyspaces: Vec<wire::Keyspace>,
}

impl Cluster {
    pub(super) async fn learn(admin: &Admin) -> Result<Self, Failure> {
        let topology = topology(admin).await?;
        let zones = topology.zones.into_iter().map(|zone| zone.name);
        Ok(Self {
            name: topology.cluster,
            zones: zones.collect(),
            keyspaces: topology.keyspaces,
        })
    }

    pub(super) fn keyspace(&self, name: &str) -> Option<&wire::Keyspace> {
        self.keyspaces.iter().find(|keyspace| keyspace.name == name)
    }

    /// Returns the keyspaces called `names`, or all keyspaces if `names` is empty. Fails if one of
    /// them does not exist.
    pub(super) fn wanted(&self, names: &[String]) -> Result<Vec<wire::Keyspace>, Failure> {
        if names.is_empty() {
            return Ok(self.keyspaces.clone());
        }
        let mut wanted: Vec<wire::Keyspace> = Vec::new();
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
            if !wanted.iter().any(|known| known.name == found.name) {
                wanted.push(found);
            }
        }
        Ok(wanted)
    }
}

/// Returns the zone in which to read and write a keyspace.
///
/// This is the home zone of a `snapshot` keyspace. For other modes it is `nearest` if the keyspace
/// is in that zone, or else the keyspace's first zone.
pub(super) fn zone_of(policy: &wire::Policy, nearest: &str) -> String {
    if policy.mode == "snapshot" {
        return policy.home.clone();
    }
    let near = policy.zones.iter().find(|zone| *zone == nearest);
    let zone = near.or(policy.zones.first());
    zone.map_or_else(|| nearest.to_owned(), Clone::clone)
}

/// Returns the keyspace's preferred zone or, if that zone is in `unreachable`, another of its
/// zones.
///
/// If no other zone can be used, returns the name of the preferred zone as the error.
pub(super) fn zone_that_answers(
    policy: &wire::Policy,
    nearest: &str,
    silent: &[String],
) -> Result<String, String> {
    let best = zone_of(policy, nearest);
    if !silent.contains(&best) {
        return Ok(best);
    }
    let mut others = policy.zones.iter().filter(|zone| !silent.contains(zone));
    let other = others.next().filter(|_| policy.mode != "snapshot");
    other.cloned().ok_or(best)
}

/// Returns a client for `keyspace` that sends requests only to `zone`.
pub(super) async fn client_in(
    app: &mut App<'_>,
    zone: &str,
    keyspace: &str,
) -> Result<Client, Failure> {
    let settings = Settings {
        zone: Some(zone.to_owned()),
        keyspace: Some(keyspace.to_owned()),
        ..app.settings.clone()
    };
    app.clients.client(&settings).await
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
    fn a_keyspace_is_read_near_by_unless_only_its_home_has_all() {
        assert_eq!(zone_of(&policy("async", &["a", "b", "c"]), "c"), "c");
        assert_eq!(zone_of(&policy("async", &["a", "b"]), "c"), "a");
        assert_eq!(zone_of(&policy("snapshot", &["a", "b", "c"]), "c"), "b");
    }

    #[test]
    fn a_keyspace_is_read_in_another_zone_while_the_nearest_is_down_unless_that_is_its_home() {
        let zones = ["a", "b"];
        let silent = ["b".to_owned()];
        let read_in = |mode| zone_that_answers(&policy(mode, &zones), "b", &silent);
        assert_eq!(read_in("async"), Ok("a".to_owned()));
        assert_eq!(read_in("snapshot"), Err("b".to_owned()));
    }

    #[test]
    fn a_keyspace_that_is_not_there_is_named_with_those_that_are() {
        let keyspace = |name: &str| wire::Keyspace {
            name: name.to_owned(),
            ..wire::Keyspace::default()
        };
        let cluster = Cluster {
            name: String::new(),
            zones: Vec::new(),
            keyspaces: vec![keyspace("carts"), keyspace("orders")],
        };
        let wanted = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
            cluster.wanted(&names).map(|found| found.len())
        };
        assert_eq!(wanted(&[]).unwrap(), 2);
        assert_eq!(wanted(&["orders", "orders"]).unwrap(), 1);
        let failure = wanted(&["orders", "order"]).unwrap_err();
        assert!(format!("{failure:?}").contains("carts, orders"));
    }
}
