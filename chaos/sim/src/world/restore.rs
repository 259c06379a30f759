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

use super::World;
use super::event::Event;
use super::keyspace::KEYSPACE_NAME;
use crate::backup::CompletedBackup;
use crate::backup::restore::{RestoreClient, RestoreStep};
use crate::checkers::check_restored;
use crate::node::{node_index, zone_id};
use crate::rng::{MS, RandomDraws, SEC};
use crate::violation::{CheckerResult, Violation};

/// The interval between two checks of the restore's progress.
const POLL_NS: u64 = 100 * MS;

/// The timeout of one restore request. It must allow for a Raft commit of a change to the cluster's
/// metadata, which takes four one-way trips between zones.
const TIMEOUT_NS: u64 = 500 * MS;

/// The state of a restore in progress.
#[derive(Debug)]
pub(super) struct RestoreState {
    backup: CompletedBackup,
    /// The conflict policy of the keyspace that was backed up.
    conflicts: ConflictPolicy,
    client: RestoreClient,
    started_at: u64,
    /// The requests in flight by id, each with the time at which it was sent.
    pending: BTreeMap<u64, (RestoreStep, u64)>,
    /// The node that has lost its disk during the load, and the store generation of that disk.
    lost_disk: Option<(NodeId, StoreGeneration)>,
}

impl World {
    /// Starts to restore the latest backup. If the run has no backup, ends the run instead.
    pub(super) fn begin_restore(&mut self) {
        let latest = self.backups.as_mut().and_then(|state| state.latest.take());
        let Some(backup) = latest else {
            self.liveness.is_done = true;
            return;
        };
        let policy = self.observer.lineage().policy(backup.keyspace).cloned();
        let now = self.queue.now();
        let floor_ms = self
            .nodes
            .first()
            .map_or(0, |node| node.clock.now(now).wall_ms);
        let conflicts = self.conflict_policy_in(0, |catalog| catalog.keyspace_named(KEYSPACE_NAME));
        // Some runs restore like an earlier `kv`, which has no sorted streams.
        let sorts = !backup.view.is_multiple_of(4);
        let client = RestoreClient::new(
            &backup,
            policy.unwrap_or_default(),
            conflicts,
            (backup.view, sorts),
            floor_ms,
        );
        self.restore = Some(RestoreState {
            backup,
            conflicts,
            client,
            started_at: now,
            pending: BTreeMap::new(),
            lost_disk: None,
        });
        self.queue.after(0, Event::PollRestore);
    }

    /// Handles the responses received so far and sends the next requests. Checks the restored
    /// keyspace once it has been read back.
    pub(super) fn poll_restore(&mut self) -> CheckerResult {
        let Some(mut state) = self.restore.take() else {
            return Ok(());
        };
        let now = self.queue.now();
        let failures = state.collect_responses(now, &mut self.liveness.responses);
        if let Some(zones) = state.client.result() {
            self.liveness.is_done = true;
            if let Some(backups) = &mut self.backups {
                backups.client.counts.restored += 1;
            }
            let mut zones = zones.iter();
            return zones.try_for_each(|(zone, keys)| {
                let id = state.client.keyspace();
                let conflicts = self.conflict_policy_in(self.zone_index(*zone), |catalog| {
                    catalog.keyspaces.get(&id?)
                });
                check_restored(now, &state.backup, state.conflicts, *zone, keys, conflicts)
            });
        }
        let waited_ns = now - state.started_at;
        if waited_ns > self.scenario.settle_ns {
            let message = format!(
                "the restore of the latest backup has not finished after {} s",
                waited_ns / SEC
            );
            return Err(Violation::new("liveness", now, message).with_details(failures));
        }
        self.lose_disk_during_load(&mut state);
        if !self.awaits_new_disk(&mut state) {
            self.send_restore_requests(&mut state)?;
        }
        self.restore = Some(state);
        self.queue.after(POLL_NS, Event::PollRestore);
        Ok(())
    }

    /// Destroys a disk once part of the backup is loaded, if the scenario has that fault and the control group
    /// survives it.
    fn lose_disk_during_load(&mut self, state: &mut RestoreState) {
        let is_due = self.scenario.loses_disk_in_restore
            && state.lost_disk.is_none()
            && state.client.is_partly_loaded();
        let is_ending = state
            .pending
            .values()
            .any(|(step, _)| *step == RestoreStep::End);
        let catalog = self.nodes.newest_catalog();
        if !is_due
            || is_ending
            || catalog.level < FeatureLevel::DISK_FAULTS
            || catalog.control_voters.len() < 3
            || !self.nodes.is_fully_replicated()
        {
            return;
        }

        let keyspace = state
            .client
            .keyspace()
            .and_then(|id| catalog.keyspaces.get(&id));
        let group = keyspace.and_then(|keyspace| self.rng.pick(&keyspace.groups));
        let voter = group.and_then(|group| self.rng.pick(&group.voters));
        if let Some(node) = voter.map(|voter| voter.node()) {
            state.lost_disk = catalog
                .nodes
                .get(&node)
                .map(|record| (node, record.generation));
            self.stats.restore_disks_lost += 1;
            self.wipe(node_index(node), 100 * MS);
        }
    }

    /// Returns whether the load waits for the readmission of a node, as a long one would outlast it. Starts it
    /// again if the cluster has abandoned it.
    fn awaits_new_disk(&self, state: &mut RestoreState) -> bool {
        let Some((node, generation)) = state.lost_disk else {
            return false;
        };
        let catalog = self.nodes.newest_catalog();
        let is_deleted = |id| catalog.next_keyspace > id && !catalog.keyspaces.contains_key(&id);
        if state.client.keyspace().is_some_and(is_deleted) {
            state.client.restart();
            state.pending.clear();
        }
        catalog
            .nodes
            .get(&node)
            .is_some_and(|record| record.generation == generation)
    }

    /// Returns the conflict policy of the keyspace that `find` selects, according to the first node
    /// of `zone`.
    fn conflict_policy_in(
        &self,
        zone: usize,
        find: impl Fn(&Catalog) -> Option<&Keyspace>,
    ) -> ConflictPolicy {
        let catalog = self.nodes.catalog_of(self.nodes.first_in(zone));
        let conflicts = catalog.and_then(|catalog| Some(catalog.conflict_policy(find(&catalog)?)));
        conflicts.unwrap_or_default()
    }

    /// Returns the index of `zone`, or 0 if the zone no longer exists. The keyspace may have been
    /// in different zones when the backup was made.
    fn zone_index(&self, zone: ZoneId) -> usize {
        let mut indexes = 0..usize::from(self.scenario.topology.zones);
        indexes.find(|index| zone_id(*index) == zone).unwrap_or(0)
    }

    fn send_restore_requests(&mut self, state: &mut RestoreState) -> CheckerResult {
        let in_flight = state.pending.values().map(|(step, _)| *step);
        let in_flight: BTreeSet<RestoreStep> = in_flight.collect();
        let steps = state.client.ready_steps().into_iter();
        for step in steps.filter(|step| !in_flight.contains(step)) {
            if let Some((zone, request)) = state.client.request(step) {
                let id = self.liveness.next_id();
                state.pending.insert(id, (step, self.queue.now()));
                let node = self.nodes.first_in(self.zone_index(zone));
                let core = self.core_for_request(node, &request);
                self.inject_request(id, node, core, request.into())?;
            }
        }
        Ok(())
    }
}

impl RestoreState {
    /// Passes the responses in `responses` to the restore client. Returns a description of each
    /// request that failed or timed out.
    fn collect_responses(
        &mut self,
        now: u64,
        responses: &mut BTreeMap<u64, Result<Response, Error>>,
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
