//! The last step of a run with backups: restores the latest backup into a new keyspace, and checks
//! that every zone returns the backup's contents.
//!
//! This runs after all other checks, because they assume that the run has only its own keyspace.
//!
//! Some runs destroy a disk during the load. The restore must then be complete, or be abandoned.

use std::collections::{BTreeMap, BTreeSet};

use meridian_causal::ZoneId;
use meridian_core::api::request::Response;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::{Catalog, Keyspace};
use meridian_core::error::Error;
use meridian_core::ids::{NodeId, StoreGeneration};

use crate::backup::CompletedBackup;
use crate::backup::restore::{RestoreClient, RestoreStep};
use crate::checkers::check_restored;
use crate::cluster::Cluster;
use crate::cluster::client_events::CallId;
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::node::{node_index, zone_id};
use crate::rng::{MS, RandomDraws, SEC};
use crate::simulation::OrdinarySimulation;
use crate::violation::{CheckerResult, Violation};

/// The interval between two checks of the restore's progress.
const POLL_NS: u64 = 100 * MS;

/// The timeout of one restore request. It must allow for a Raft commit of a change to the cluster's
/// metadata, which takes four one-way trips between zones.
const TIMEOUT_NS: u64 = 500 * MS;

/// The state of a restore in progress.
#[derive(Debug)]
struct RestoreState {
    backup: CompletedBackup,
    /// The conflict policy of the keyspace that was backed up.
    conflicts: ConflictPolicy,
    client: RestoreClient,
    started_at: u64,
    /// The requests in flight by id, each with the time at which it was sent.
    pending: BTreeMap<CallId, (RestoreStep, u64)>,
    /// The node that has lost its disk during the load, and the store generation of that disk.
    lost_disk: Option<(NodeId, StoreGeneration)>,
}

/// Restores the latest backup, if the run has made one.
pub(super) fn restore_latest_backup(sim: &mut OrdinarySimulation) -> CheckerResult {
    let Some(backup) = sim.cluster.latest_backup.take() else {
        return Ok(());
    };
    let policy = sim
        .cluster
        .observer
        .lineage()
        .policy(backup.keyspace)
        .cloned();
    let now = sim.now();
    let floor_ms = sim
        .cluster
        .nodes
        .first()
        .map_or(0, |node| node.clock.now(now).wall_ms);
    let conflicts = conflict_policy_in(&sim.cluster, 0, |catalog| {
        catalog.keyspace_named(KEYSPACE_NAME)
    });
    // Some runs restore like an earlier `kv`, which has no sorted streams.
    let sorts = !backup.view.is_multiple_of(4);
    let client = RestoreClient::new(
        &backup,
        policy.unwrap_or_default(),
        conflicts,
        (backup.view, sorts),
        floor_ms,
    )
    .with_indexes(crate::workloads::indexes::indexes_in(
        &sim.cluster.nodes.newest_catalog(),
    ));

    let mut state = RestoreState {
        backup,
        conflicts,
        client,
        started_at: now,
        pending: BTreeMap::new(),
        lost_disk: None,
    };
    sim.run_for(0)?;
    while !state.poll(sim)? {
        sim.run_for(POLL_NS)?;
    }
    Ok(())
}

/// Returns the conflict policy of the keyspace that `find` selects, according to the first node
/// of `zone`.
fn conflict_policy_in(
    cluster: &Cluster,
    zone: usize,
    find: impl Fn(&Catalog) -> Option<&Keyspace>,
) -> ConflictPolicy {
    let catalog = cluster.nodes.catalog_of(cluster.nodes.first_in(zone));
    let conflicts = catalog.and_then(|catalog| Some(catalog.conflict_policy(find(&catalog)?)));
    conflicts.unwrap_or_default()
}

/// Returns the index of `zone`, or 0 if the zone no longer exists. The keyspace may have been
/// in different zones when the backup was made.
fn zone_index(cluster: &Cluster, zone: ZoneId) -> usize {
    let mut indexes = 0..usize::from(cluster.scenario.topology.zones);
    indexes.find(|index| zone_id(*index) == zone).unwrap_or(0)
}

impl RestoreState {
    /// Handles the responses received so far and sends the next requests. Checks the restored
    /// keyspace once it has been read back, and then returns `true`.
    fn poll(&mut self, sim: &mut OrdinarySimulation) -> Result<bool, Box<Violation>> {
        let now = sim.now();
        let failures = self.collect_responses(now, &mut sim.responses);
        if let Some(zones) = self.client.result() {
            sim.cluster.stats.backups.restored += 1;
            let mut zones = zones.iter();
            zones.try_for_each(|(zone, keys)| {
                let id = self.client.keyspace();
                let conflicts =
                    conflict_policy_in(&sim.cluster, zone_index(&sim.cluster, *zone), |catalog| {
                        catalog.keyspaces.get(&id?)
                    });
                check_restored(now, &self.backup, self.conflicts, *zone, keys, conflicts)
            })?;
            return Ok(true);
        }
        let waited_ns = now - self.started_at;
        if waited_ns > sim.cluster.scenario.settle_ns {
            let message = format!(
                "the restore of the latest backup has not finished after {} s",
                waited_ns / SEC
            );
            return Err(Violation::new("liveness", now, message).with_details(failures));
        }
        self.lose_disk_during_load(sim);
        if !self.awaits_new_disk(sim) {
            self.send_restore_requests(sim)?;
        }
        Ok(false)
    }

    /// Destroys a disk once part of the backup is loaded, if the scenario has that fault and the control group
    /// survives it.
    fn lose_disk_during_load(&mut self, sim: &mut OrdinarySimulation) {
        let is_due = sim.cluster.scenario.loses_disk_in_restore
            && self.lost_disk.is_none()
            && self.client.is_partly_loaded();
        let is_ending = self
            .pending
            .values()
            .any(|(step, _)| *step == RestoreStep::End);
        let catalog = sim.cluster.nodes.newest_catalog();
        if !is_due
            || is_ending
            || catalog.level < FeatureLevel::DISK_FAULTS
            || catalog.control_voters.len() < 3
            || !sim.cluster.nodes.is_fully_replicated()
        {
            return;
        }

        let keyspace = self
            .client
            .keyspace()
            .and_then(|id| catalog.keyspaces.get(&id));
        let group = keyspace.and_then(|keyspace| sim.cluster.rng.pick(&keyspace.groups));
        let voter = group.and_then(|group| sim.cluster.rng.pick(&group.voters));
        if let Some(node) = voter.map(|voter| voter.node()) {
            self.lost_disk = catalog
                .nodes
                .get(&node)
                .map(|record| (node, record.generation));
            sim.cluster.stats.restore_disks_lost += 1;
            sim.cluster.wipe(node_index(node), 100 * MS);
        }
    }

    /// Returns whether the load waits for the readmission of a node, as a long one would outlast it. Starts it
    /// again if the cluster has abandoned it.
    fn awaits_new_disk(&mut self, sim: &mut OrdinarySimulation) -> bool {
        let Some((node, generation)) = self.lost_disk else {
            return false;
        };
        let catalog = sim.cluster.nodes.newest_catalog();
        let is_deleted = |id| catalog.next_keyspace > id && !catalog.keyspaces.contains_key(&id);
        if self.client.keyspace().is_some_and(is_deleted) {
            self.client.restart();
            self.pending.clear();
        }
        catalog
            .nodes
            .get(&node)
            .is_some_and(|record| record.generation == generation)
    }

    fn send_restore_requests(&mut self, sim: &mut OrdinarySimulation) -> CheckerResult {
        let in_flight = self.pending.values().map(|(step, _)| *step);
        let in_flight: BTreeSet<RestoreStep> = in_flight.collect();
        let steps = self.client.ready_steps().into_iter();
        for step in steps.filter(|step| !in_flight.contains(step)) {
            if let Some((zone, request)) = self.client.request(step) {
                let node = sim.cluster.nodes.first_in(zone_index(&sim.cluster, zone));
                let id = sim.submit_within(node, request, super::liveness::POLL_NS)?;
                self.pending.insert(id, (step, sim.now()));
            }
        }
        Ok(())
    }

    /// Passes the responses in `responses` to the restore client. Returns a description of each
    /// request that failed or timed out.
    fn collect_responses(
        &mut self,
        now: u64,
        responses: &mut BTreeMap<CallId, Result<Response, Error>>,
    ) -> Vec<String> {
        let mut failures = Vec::new();
        for (id, (step, sent_at)) in std::mem::take(&mut self.pending) {
            match responses.remove(&id) {
                Some(Ok(response)) => self.client.on_response(step, response),
                Some(Err(error)) => failures.push(format!("{step:?}: {error}")),
                None if now < sent_at + TIMEOUT_NS => {
                    self.pending.insert(id, (step, sent_at));
                }
                None => failures.push(format!("{step:?}: no response")),
            }
        }
        failures
    }
}
