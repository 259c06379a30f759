//! The `Status` RPC, which reports the state of this node, its shards, and its view of its peers.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_core::api::copies::{self, Copies};
use meridian_core::api::fitness::Fitness;
use meridian_core::api::request::GroupStatus;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::ids::KeyspaceId;
use meridian_proto::admin::v1 as pb;

use super::{AdminService, status_others};
use crate::config::OnlyHere;
use crate::convert::policy::keyspace_to_wire;
use crate::health::Health;
use crate::shared::Shared;

impl AdminService {
    pub(super) async fn status_now(&self, timeout: Duration) -> pb::StatusResponse {
        let shared = &self.calls.shared;
        let (is_member, catalog) = (shared.is_member(), shared.catalog());
        let (trouble, health) = (shared.trouble(), shared.health());
        let groups = self.calls.groups(timeout).await;
        let cores_silent = groups.is_none();
        let groups = groups.unwrap_or_default();
        let copies = self.calls.copies(timeout).await;
        let control = groups
            .iter()
            .find(|group| group.group.keyspace == KeyspaceId::CONTROL);
        let control_leader = control
            .and_then(|group| group.leader)
            .and_then(|node| catalog.nodes.get(&node));
        let waiting = status_others::waiting(&self.calls, &catalog, &groups).await;
        pb::StatusResponse {
            cluster: shared.cluster.clone(),
            zone: shared.zone_name.clone(),
            node: shared.node_name.clone(),
            node_id: shared.node.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: shared.uptime_ms(),
            serving: trouble.is_none() && is_member && !health.refuses(),
            reason: trouble.unwrap_or_else(|| {
                if is_member {
                    health.reason(&catalog)
                } else {
                    self.calls.links.awaited()
                }
            }),
            control_leader: control_leader
                .map(|node| node.name.clone())
                .unwrap_or_default(),
            keyspaces: catalog
                .open_keyspaces()
                .map(|keyspace| keyspace_status(&catalog, keyspace, &groups))
                .collect(),
            peers: status_others::peers(&self.calls, &catalog),
            waiting,
            store_bytes: self.engine.0.size_bytes().unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot measure the size of the store");
                0
            }),
            differences: shared.differences(),
            level: catalog.level.0,
            level_known: shared.announcement.level.0,
            rise_by_hand: shared.announcement.by_hand,
            refused: refused(&catalog, &health),
            disk: disk(shared.disk()).to_owned(),
            clocks_apart: clocks_apart(shared),
            tls: shared.tls.mode.word().to_owned(),
            certificate_ends_ms: shared.tls.ends_ms().unwrap_or_default(),
            certificate_trouble: shared.tls.trouble(),
            copies: copies.map(|copies| copies_to_wire(&catalog, &copies)),
            only_here: shared.only_here.iter().map(only_here).collect(),
            cores_silent,
            damaged_records: u32::try_from(shared.damaged_records()).unwrap_or(u32::MAX),
        }
    }
}

fn only_here(only: &OnlyHere) -> pb::OnlyHere {
    pb::OnlyHere {
        setting: only.setting.to_owned(),
        address: only.address.clone(),
        found: only.found.to_string(),
    }
}

fn copies_to_wire(catalog: &Catalog, copies: &Copies) -> pb::Copies {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let missing = copies.missing.iter().map(|((keyspace, node), missing)| {
        let (keyspace, node) = (catalog.keyspaces.get(keyspace), catalog.nodes.get(node));
        let zone = node.and_then(|node| catalog.zones.get(&node.zone));
        pb::MissingCopies {
            keyspace: keyspace.map(|found| found.name.clone()).unwrap_or_default(),
            zone: zone.cloned().unwrap_or_default(),
            node: node.map(|node| node.name.clone()).unwrap_or_default(),
            copies: count(*missing),
        }
    });
    pb::Copies {
        // The names and the target count come from the server's catalog, which may be newer than a
        // core's, so report the older revision.
        revision: copies.revision.min(catalog.revision),
        wanted: count(copies::wanted(catalog)),
        led: count(copies.led),
        missing: missing.collect(),
        fragile: count(copies.fragile),
    }
}

/// Returns the nodes whose clocks are skewed. The list is empty until there is a catalog, which has
/// the nodes' names.
fn clocks_apart(shared: &Shared) -> Vec<pb::ClockStatus> {
    let named = |(node, ahead_ms)| {
        let known = shared.served_by_node(node)?;
        Some(pb::ClockStatus {
            zone: known.zone,
            node: known.node,
            ahead_ms,
        })
    };
    let apart = shared.clock.apart().into_iter();
    apart.filter_map(named).collect()
}

const fn disk(fitness: Fitness) -> &'static str {
    match fitness {
        Fitness::Fit | Fitness::Stopping | Fitness::Damaged => "ok",
        Fitness::Low => "low",
        Fitness::Full => "full",
    }
}

fn refused(catalog: &Catalog, health: &Health) -> Vec<pb::Refusal> {
    let named = health.refusals.iter().filter_map(|refusal| {
        let shards = refusal.shards.iter().map(|shard| u32::from(shard.0));
        Some(pb::Refusal {
            keyspace: catalog.keyspaces.get(&refusal.keyspace)?.name.clone(),
            shards: shards.collect(),
            reads: refusal.reads,
            reason: refusal.reason.to_owned(),
        })
    });
    named.collect()
}

fn keyspace_status(
    catalog: &Catalog,
    keyspace: &Keyspace,
    groups: &[GroupStatus],
) -> pb::KeyspaceStatus {
    let own = groups
        .iter()
        .filter(|group| group.group.keyspace == keyspace.id);
    let count = |matches: fn(&GroupStatus) -> bool| {
        u32::try_from(own.clone().filter(|group| matches(group)).count()).unwrap_or(u32::MAX)
    };
    pb::KeyspaceStatus {
        keyspace: Some(keyspace_to_wire(catalog, keyspace)),
        groups: count(|_| true),
        with_leader: count(|group| group.leader.is_some()),
        led: count(|group| group.leads),
        degraded_zones: degraded(catalog, own.clone()),
        breach_lag_ms: own
            .clone()
            .filter_map(|group| group.breach_ms)
            .max()
            .unwrap_or(0),
        disk_lost_zones: disk_lost(catalog, keyspace),
        locks_from_ms: own
            .clone()
            .filter_map(|group| group.leases_from_ms)
            .max()
            .unwrap_or(0),
        backup_ms: own
            .filter(|group| group.leads)
            .map(|group| group.backup_ms)
            .max()
            .unwrap_or(0),
    }
}

/// Returns the names of the zones in which a group of the keyspace has lost its data.
fn disk_lost(catalog: &Catalog, keyspace: &Keyspace) -> Vec<String> {
    let lost = keyspace.groups.iter().filter(|group| group.disk_lost);
    let zones: BTreeSet<_> = lost.map(|group| group.id.zone).collect();
    let names = zones.iter().filter_map(|zone| catalog.zones.get(zone));
    names.cloned().collect()
}

/// Returns the names of the zones that groups led by this node currently do not wait for. Only
/// leaders are considered, because followers learn of a change slightly later.
fn degraded<'a>(catalog: &Catalog, groups: impl Iterator<Item = &'a GroupStatus>) -> Vec<String> {
    let led = groups.filter(|group| group.leads);
    let zones: BTreeSet<_> = led.flat_map(|group| &group.degraded).collect();
    let names = zones.into_iter().filter_map(|zone| catalog.zones.get(zone));
    names.cloned().collect()
}
