//! Runs the rounds of an erasure as the servers do, but on one node after another, so that faults strike in between.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_core::Error;
use meridian_core::api::mirror::MirrorRequest;
use meridian_core::api::request::ShardRequest;
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::erasure::{
    ErasureStage, NodeSurvey, has_other_copies, has_records, is_stored_in, survey_logs,
    survey_shard,
};
use meridian_core::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use meridian_core::store::keys::ShardPrefix;

use super::ERASER;
use crate::cluster::client_events::CallId;
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::node::{node_index, zone_id};
use crate::rng::SEC;
use crate::workloads::port::{Call, Port};

#[derive(Default)]
pub(super) struct Round {
    surveys: BTreeMap<NodeId, NodeSurvey>,
    /// How often each surveyed node had started.
    boots: BTreeMap<usize, u64>,
    /// The unanswered requests. A barrier has its node and its group.
    pending: Vec<(CallId, Option<(NodeId, GroupId)>)>,
    /// The last reason why a node could not be surveyed.
    pub(super) last_wait: String,
}

impl Round {
    /// Surveys the next node. At the end of the round, returns all surveys.
    pub(super) fn step(
        &mut self,
        port: &mut Port<'_>,
        prefix: &Bytes,
        stage: ErasureStage,
    ) -> Option<BTreeMap<NodeId, NodeSurvey>> {
        let nodes = &port.cluster.nodes;
        // The disk of a node that has restarted may be another one.
        if self
            .boots
            .iter()
            .any(|(node, boot)| nodes.boot_of(*node) != Some(*boot))
        {
            *self = Self::default();
        }

        // Without a running node, there is no coordinator.
        let newest = Some(nodes.newest_catalog()).filter(|catalog| catalog.revision > 0)?;
        let mut members = newest
            .nodes
            .iter()
            .filter(|(_, node)| !node.is_pending_join());
        let Some((id, _)) = members.find(|(id, _)| !self.surveys.contains_key(id)) else {
            return self
                .pending
                .is_empty()
                .then(|| std::mem::take(self).surveys);
        };
        if let Err(cause) = self.visit(port, (*id, newest.revision), prefix, stage) {
            self.last_wait = format!("node {id}: {cause}");
        }
        None
    }

    /// Records the outcome of a request, with the index of its log entry if it has succeeded.
    pub(super) fn on_outcome(&mut self, id: CallId, index: Option<u64>) {
        for (_, barrier) in self.pending.extract_if(.., |(call, _)| *call == id) {
            let log =
                barrier.and_then(|(node, group)| self.surveys.get_mut(&node)?.logs.get_mut(&group));
            if let Some(log) = log {
                log.barrier = index;
            }
        }
    }

    fn visit(
        &mut self,
        port: &mut Port<'_>,
        (id, revision): (NodeId, u64),
        prefix: &Bytes,
        stage: ErasureStage,
    ) -> Result<(), String> {
        let (nodes, node) = (&port.cluster.nodes, node_index(id));
        let boot = nodes.boot_of(node).ok_or("it is down")?;
        let catalog = nodes
            .catalog_of(node)
            .filter(|catalog| catalog.revision >= revision);
        let catalog = catalog.ok_or("its catalog is stale")?;
        let keyspace = catalog
            .keyspace_named(KEYSPACE_NAME)
            .ok_or("it has no keyspace")?;

        let survey = if stage == ErasureStage::Files {
            check_removals(port, node, &catalog)?;
            NodeSurvey::default()
        } else {
            self.survey(port, (id, &catalog, keyspace), prefix, stage)
                .map_err(|error| error.to_string())?
        };
        self.surveys.insert(id, survey);
        self.boots.insert(node, boot);
        Ok(())
    }

    fn survey(
        &mut self,
        port: &mut Port<'_>,
        (id, catalog, keyspace): (NodeId, &Catalog, &Keyspace),
        prefix: &Bytes,
        stage: ErasureStage,
    ) -> Result<NodeSurvey, Error> {
        let (node, mut requests) = (node_index(id), Vec::new());
        let zone = zone_id(port.cluster.scenario.topology.zone_of(node));
        let machine = port.cluster.nodes.get(node).expect("the node is running");
        let disk = &**machine.disk.engine();
        let mut survey = NodeSurvey {
            has_other_copies: has_other_copies(catalog, keyspace),
            logs: survey_logs(disk, keyspace, zone)?,
            ..NodeSurvey::default()
        };

        let has_mirrors = keyspace.policy.mode == Mode::Snapshot;
        for shard in (0..keyspace.shards).map(ShardId) {
            let keyspace = keyspace.id;
            let mut found = survey_shard(disk, ShardPrefix { keyspace, shard }, prefix, stage)?;
            let is_leader = machine.leader_of(keyspace, shard) == Some(id);
            let group = catalog
                .serving_group(keyspace, shard, zone)
                .filter(|_| found.is_clean());
            let removals = found
                .take_requests(ShardPrefix { keyspace, shard }, prefix, stage, is_leader)
                .into_iter();
            let barrier = group.map(|group| (id, group.id));
            requests
                .extend(removals.map(|request| (ShardRequest::Erase(Box::new(request)), barrier)));

            let cuts = is_leader && has_mirrors && shard.0 == 0 && stage == ErasureStage::Keys;
            let request = MirrorRequest::CutNow;
            requests.extend(cuts.then_some((ShardRequest::Mirrors { keyspace, request }, None)));
            survey.shards.insert(shard, found);
        }

        for (request, barrier) in requests {
            self.pending.push((
                port.send(Call::new(ERASER, node, request, SEC).direct()),
                barrier,
            ));
        }
        Ok(survey)
    }
}

/// Fails until the node has deleted the keyspaces that it no longer stores. A simulated disk has no files to purge.
fn check_removals(port: &Port<'_>, node: usize, catalog: &Catalog) -> Result<(), String> {
    let zone = zone_id(port.cluster.scenario.topology.zone_of(node));
    let machine = port.cluster.nodes.get(node).expect("the node is running");

    for id in (KeyspaceId::DEFAULT.0..catalog.next_keyspace.0).map(KeyspaceId) {
        let is_removed = !is_stored_in(catalog, id, zone);
        if is_removed
            && has_records(&**machine.disk.engine(), id).map_err(|error| error.to_string())?
        {
            return Err(format!("it has records of the removed keyspace {id}"));
        }
    }
    Ok(())
}
