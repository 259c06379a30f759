//! Drives a quorum recovery through its steps. The coordinator performs no I/O: its caller sends the
//! requests that it returns, through any core of the local node, and passes it the responses.
//!
//! It has no durable state. After a failure, a new coordinator finds the progress in the surveys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_causal::ZoneId;

use super::error::RecoveryError;
use super::partial_transactions::{find_partial, reach_back_far_enough};
use super::plan::{KeyspaceState, PlanInputs, RecoveryPlan};
use crate::api::quorum_recovery::{CoreSurvey, RecoveryDecision, RecoveryRequest, RecoveryStep};
use crate::api::request::Response;
use crate::catalog::quorum_recovery::RecoveryFence;
use crate::catalog::{Catalog, Mode, NodeRecord};
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::store::keys::CatalogKey;

/// The names of the zones and nodes that the operator declares permanently lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostMembers {
    /// The lost zones.
    pub zones: BTreeSet<String>,
    /// The lost nodes of other zones.
    pub nodes: BTreeSet<String>,
}

/// The next action that the caller of a [`RecoveryCoordinator`] must take.
#[derive(Clone, Debug, PartialEq)]
pub enum RecoveryAction {
    /// Send these requests, and record all their results.
    Send(Vec<RecoveryRequest>),
    /// Wait briefly, because the survivors have not all resumed yet.
    Wait,
    /// Show this plan to the operator. The run is over.
    Report(RecoveryPlan),
}

/// The step whose responses a coordinator is collecting.
#[derive(Clone, Debug)]
enum Stage {
    Survey,
    Fence(RecoveryFence),
    Force(NodeId, Box<RecoveryDecision>),
    AwaitResume(RecoveryFence),
    ListTransactions(RecoveryFence),
}

/// One run of `kv cluster recover`.
#[derive(Debug)]
pub struct RecoveryCoordinator {
    own: NodeId,
    lost: LostMembers,
    accepted_plan: Option<String>,
    /// The newest catalog that any survivor has reported.
    catalog: Arc<Catalog>,
    stage: Stage,
    /// The keyspaces that lose no write according to the plan that this run carries out. The catalog does not
    /// record the losses, so a repeated run knows of none.
    unaffected: BTreeSet<String>,
    /// The keyspaces that the accepted plan fills from no retained copy.
    searchable: BTreeSet<String>,
    /// The responses to the current step, by node and core.
    surveys: BTreeMap<(NodeId, u16), CoreSurvey>,
}

impl RecoveryCoordinator {
    /// Starts a run on the node `own`. Without an accepted plan id, the run changes nothing.
    pub const fn new(
        own: NodeId,
        catalog: Arc<Catalog>,
        lost: LostMembers,
        accepted_plan: Option<String>,
    ) -> Self {
        Self {
            own,
            lost,
            accepted_plan,
            catalog,
            stage: Stage::Survey,
            unaffected: BTreeSet::new(),
            searchable: BTreeSet::new(),
            surveys: BTreeMap::new(),
        }
    }

    /// Returns whether the run may have changed the cluster.
    pub const fn has_started(&self) -> bool {
        !matches!(self.stage, Stage::Survey)
    }

    /// Records the result of a request.
    ///
    /// # Errors
    /// Fails if the request has failed. Its node is needed, so the run cannot continue until the
    /// request has been repeated successfully.
    pub fn record(
        &mut self,
        request: &RecoveryRequest,
        result: Result<Response, Error>,
    ) -> Result<(), RecoveryError> {
        let unavailable = |cause: &dyn std::fmt::Display| RecoveryError::Unavailable {
            node: self.name_of(request.node),
            cause: cause.to_string(),
        };
        let Response::Surveyed(survey) = result.map_err(|error| unavailable(&error))? else {
            return Err(unavailable(&"its response has the wrong type"));
        };
        if let Some(record) = survey.node.as_ref().and_then(|node| node.catalog.as_ref()) {
            let (_, catalog) = CatalogKey::decode_record(&CatalogKey::encode(), record)
                .map_err(|error| unavailable(&error))?;
            if catalog.revision > self.catalog.revision {
                self.catalog = Arc::new(catalog);
            }
        }
        self.surveys.insert((request.node, request.core), *survey);
        Ok(())
    }

    /// Returns the next action, once the results of all earlier requests are recorded.
    ///
    /// # Errors
    /// Fails if the recovery is unnecessary, unsafe or impossible, or if another plan was accepted.
    pub fn advance(&mut self) -> Result<RecoveryAction, RecoveryError> {
        loop {
            let requests = self.missing_requests()?;
            if !requests.is_empty() {
                return Ok(RecoveryAction::Send(requests));
            }
            let next = match self.stage.clone() {
                Stage::Survey => {
                    if let Some(fence) = self.repeated_recovery() {
                        Stage::AwaitResume(fence.clone())
                    } else {
                        let (fence, plan) = self.plan()?;
                        match &self.accepted_plan {
                            None => return Ok(RecoveryAction::Report(plan)),
                            Some(id) if *id == plan.id => {
                                self.searchable = searchable_keyspaces(&plan);
                                self.unaffected = unaffected_keyspaces(plan);
                                Stage::Fence(fence)
                            }
                            Some(id) => return Err(RecoveryError::OutdatedPlan(id.clone())),
                        }
                    }
                }
                Stage::Fence(fence) => self.decide(fence)?,
                Stage::Force(_, decision) => Stage::AwaitResume(decision.fence),
                Stage::AwaitResume(fence) if self.has_resumed(&fence) => {
                    Stage::ListTransactions(fence)
                }
                Stage::AwaitResume(_) => {
                    self.surveys.clear();
                    return Ok(RecoveryAction::Wait);
                }
                Stage::ListTransactions(fence) => {
                    return Ok(RecoveryAction::Report(self.result(&fence)));
                }
            };
            self.stage = next;
            self.surveys.clear();
        }
    }

    /// Returns the requests of the current step that have no response yet. A node's other cores are
    /// known once its core 0 has responded.
    fn missing_requests(&self) -> Result<Vec<RecoveryRequest>, RecoveryError> {
        let members = |fence: &RecoveryFence| {
            fence
                .survivors
                .iter()
                .copied()
                .filter(|node| self.catalog.nodes.contains_key(node))
                .collect()
        };
        let (nodes, step) = match &self.stage {
            Stage::Survey => (self.expected_survivors()?, RecoveryStep::Survey),
            Stage::Fence(fence) => (fence.survivors.clone(), RecoveryStep::Fence(fence.clone())),
            Stage::Force(node, decision) => (
                BTreeSet::from([*node]),
                RecoveryStep::Force(decision.clone()),
            ),
            Stage::AwaitResume(fence) => (members(fence), RecoveryStep::Survey),
            Stage::ListTransactions(fence) => (members(fence), RecoveryStep::ListTransactions),
        };
        let cores = |node: NodeId| {
            let first = self
                .surveys
                .get(&(node, 0))
                .filter(|_| !matches!(step, RecoveryStep::Force(_)));
            (0..first.map_or(1, |survey| survey.core_count)).map(move |core| (node, core))
        };
        let missing = nodes
            .into_iter()
            .flat_map(cores)
            .filter(|target| !self.surveys.contains_key(target));
        let known_revision = self.catalog.revision;
        Ok(missing
            .map(|(node, core)| RecoveryRequest {
                node,
                core,
                known_revision,
                step: step.clone(),
            })
            .collect())
    }

    fn name_of(&self, node: NodeId) -> String {
        let record = self.catalog.nodes.get(&node);
        record.map_or_else(|| node.to_string(), |record| record.name.clone())
    }

    /// Resolves the names of the lost zones. An earlier run may already have removed them.
    fn lost_zones(&self) -> Result<BTreeMap<ZoneId, String>, RecoveryError> {
        let earlier = self
            .catalog
            .recovery
            .last
            .iter()
            .flat_map(|fence| &fence.lost_zones);
        let known = self.catalog.zones.iter().chain(earlier);
        let resolve = |name: &String| {
            let found = known.clone().find(|(_, other)| *other == name);
            found
                .map(|(zone, _)| (*zone, name.clone()))
                .ok_or_else(|| RecoveryError::UnknownName("zone", name.clone()))
        };
        self.lost.zones.iter().map(resolve).collect()
    }

    fn is_declared_lost(&self, record: &NodeRecord) -> bool {
        let zone = self.catalog.zones.get(&record.zone);
        self.lost.nodes.contains(&record.name)
            || zone.is_some_and(|zone| self.lost.zones.contains(zone))
    }

    /// Returns the members that are not declared lost, all of which must respond.
    fn expected_survivors(&self) -> Result<BTreeSet<NodeId>, RecoveryError> {
        let nodes = &self.catalog.nodes;
        if self.lost_zones()?.is_empty() && self.lost.nodes.is_empty() {
            return Err(RecoveryError::NothingLost);
        }
        if let Some(name) = self
            .lost
            .nodes
            .iter()
            .find(|name| nodes.values().all(|record| record.name != **name))
        {
            return Err(RecoveryError::UnknownName("node", name.clone()));
        }
        let expected = nodes
            .iter()
            .filter(|(_, record)| !record.is_pending_join() && !self.is_declared_lost(record));
        let expected: BTreeSet<NodeId> = expected.map(|(node, _)| *node).collect();
        expected
            .contains(&self.own)
            .then_some(expected)
            .ok_or(RecoveryError::NotASurvivor)
    }

    /// Returns the fence with the highest round that a survivor has stored.
    fn latest_fence(&self) -> Option<&RecoveryFence> {
        let fences = self
            .surveys
            .values()
            .filter_map(|survey| survey.fence.as_ref());
        fences
            .chain(&self.catalog.recovery.last)
            .max_by_key(|fence| fence.round)
    }

    /// Returns the fence of the recovery that the catalog records, if this run repeats it.
    fn repeated_recovery(&self) -> Option<&RecoveryFence> {
        let last = self.catalog.recovery.last.as_ref()?;
        let mut survivors = last
            .survivors
            .iter()
            .filter_map(|node| self.catalog.nodes.get(node));
        let is_same = self.latest_fence() == Some(last)
            && self.lost_zones().as_ref() == Ok(&last.lost_zones)
            && !survivors.any(|record| self.is_declared_lost(record))
            && last.survivors.iter().all(|node| {
                self.has_registered_store(*node) || !self.catalog.nodes.contains_key(node)
            });
        is_same.then_some(last)
    }

    /// Returns whether a node has responded with the store that the catalog has on record.
    fn has_registered_store(&self, node: NodeId) -> bool {
        let survey = self
            .surveys
            .get(&(node, 0))
            .and_then(|survey| survey.node.as_ref());
        survey
            .zip(self.catalog.nodes.get(&node))
            .is_some_and(|(survey, record)| {
                record
                    .store
                    .map_or(survey.generation == Some(record.generation), |store| {
                        store == survey.store
                    })
            })
    }

    fn plan_inputs<'a>(&'a self, fence: &'a RecoveryFence) -> PlanInputs<'a> {
        let surveys = self
            .surveys
            .iter()
            .filter(|((node, _), _)| fence.survivors.contains(node));
        PlanInputs {
            catalog: &self.catalog,
            lost_zones: &fence.lost_zones,
            survivors: &fence.survivors,
            replicas: surveys.flat_map(|(_, survey)| &survey.replicas).collect(),
        }
    }

    /// Checks that a recovery is needed and safe, and returns its fence and its plan.
    fn plan(&self) -> Result<(RecoveryFence, RecoveryPlan), RecoveryError> {
        self.check_lost_nodes_are_silent()?;
        let mut survivors = self.expected_survivors()?;
        survivors.retain(|node| self.has_registered_store(*node));
        if !survivors.contains(&self.own) {
            return Err(RecoveryError::NotASurvivor);
        }
        let latest = self.latest_fence();
        let unfinished = latest.filter(|fence| fence.round > self.catalog.recovery.round());
        let round = latest.map_or(0, |fence| fence.round).saturating_add(1);
        let mut fence = RecoveryFence {
            round,
            plan_id: String::new(),
            lost_zones: self.lost_zones()?,
            survivors,
        };
        let inputs = self.plan_inputs(&fence);
        let mut plan = inputs.plan();
        inputs
            .replicas
            .best(GroupId::CONTROL)
            .ok_or(RecoveryError::NoCatalog)?;
        let has_leader = inputs
            .replicas
            .of(GroupId::CONTROL)
            .any(|replica| replica.is_leader);
        let needs_quorum = plan.keyspaces.iter().any(|keyspace| {
            keyspace.mode == Mode::Sync && keyspace.state == KeyspaceState::ReadOnly
        });
        if has_leader && !needs_quorum && unfinished.is_none() {
            return Err(RecoveryError::NotNeeded);
        }
        fence.plan_id = plan.derive_id(self.catalog.cluster_id, round);
        let mut stored = self
            .surveys
            .values()
            .filter_map(|survey| survey.fence.as_ref());
        if let Some(unfinished) = unfinished
            && (&unfinished.lost_zones, &unfinished.survivors)
                == (&fence.lost_zones, &fence.survivors)
            && stored.all(|other| other.round < unfinished.round || other == unfinished)
        {
            fence = unfinished.clone();
        }
        plan.id.clone_from(&fence.plan_id);

        // An earlier recovery may already have moved keyspaces off these zones.
        let mut earlier = self
            .catalog
            .recovery
            .last
            .iter()
            .flat_map(|last| last.lost_zones.keys());
        if earlier.any(|zone| fence.lost_zones.contains_key(zone)) {
            mark_possible_losses(&mut plan, &BTreeSet::new());
        }
        Ok((fence, plan))
    }

    fn check_lost_nodes_are_silent(&self) -> Result<(), RecoveryError> {
        for ((node, _), survey) in &self.surveys {
            let contacts = survey.node.iter().flat_map(|survey| &survey.contacts);
            let mut records = contacts.filter_map(|other| self.catalog.nodes.get(other));
            if let Some(lost) = records.find(|record| self.is_declared_lost(record)) {
                return Err(RecoveryError::StillRunning {
                    lost: lost.name.clone(),
                    survivor: self.name_of(*node),
                });
            }
        }
        Ok(())
    }

    /// Chooses the replicas from which the cluster continues, given their final positions.
    fn decide(&self, fence: RecoveryFence) -> Result<Stage, RecoveryError> {
        let replicas = self.plan_inputs(&fence).replicas;
        let leader = replicas
            .best(GroupId::CONTROL)
            .ok_or(RecoveryError::NoCatalog)?
            .replica
            .node();
        let keyspaces = self.catalog.keyspaces.values();
        let intact = keyspaces
            .filter(|keyspace| keyspace.policy.mode == Mode::Sync && replicas.is_intact(keyspace));
        let records = self
            .catalog
            .nodes
            .iter()
            .filter(|(node, _)| fence.survivors.contains(node));
        let decision = RecoveryDecision {
            survivors: records
                .map(|(node, record)| (*node, record.clone()))
                .collect(),
            intact: intact.map(|keyspace| keyspace.id).collect(),
            replicas: replicas.best_of_sync_groups(),
            last_committed: replicas.last_committed_writes(),
            fence: fence.clone(),
        };
        Ok(Stage::Force(leader, Box::new(decision)))
    }

    fn has_resumed(&self, fence: &RecoveryFence) -> bool {
        let recovery = &self.catalog.recovery;
        recovery.round() >= fence.round
            && recovery.groups.values().all(|group| group.is_settled)
            && self
                .surveys
                .values()
                .all(|survey| survey.recovered_round >= fence.round)
    }

    /// Returns the state of the keyspaces after the recovery.
    fn result(&self, fence: &RecoveryFence) -> RecoveryPlan {
        let mut plan = self.plan_inputs(fence).plan();
        plan.discarded_nodes.retain(|name| {
            self.catalog
                .nodes
                .iter()
                .any(|(node, record)| record.name == *name && self.catalog.is_dead(*node))
        });
        for (outlook, keyspace) in plan.keyspaces.iter_mut().zip(self.catalog.open_keyspaces()) {
            let reports = self
                .surveys
                .values()
                .flat_map(|survey| &survey.transactions);
            // A group that has been copied to a second zone is reported twice.
            let shards: BTreeMap<_, _> = reports
                .filter(|(group, _)| group.keyspace == keyspace.id)
                .collect();
            let shards: Vec<_> = shards.into_values().collect();
            outlook.partial_transactions = find_partial(&shards);

            // Only a keyspace that has replaced another one can have had a retained copy.
            let is_searchable =
                keyspace.id == keyspace.lineage || self.searchable.contains(&outlook.name);
            let is_covered =
                shards.len() >= usize::from(keyspace.shards) && reach_back_far_enough(&shards);
            outlook.has_unexamined_transactions = outlook.state == KeyspaceState::ReadOnly
                && keyspace.shards > 1
                && !(is_searchable && is_covered);
            outlook.complete_at_ms = None;
        }
        mark_possible_losses(&mut plan, &self.unaffected);
        RecoveryPlan {
            id: fence.plan_id.clone(),
            is_finished: true,
            cancelled: Vec::new(),
            ..plan
        }
    }
}

fn searchable_keyspaces(plan: &RecoveryPlan) -> BTreeSet<String> {
    let keyspaces = plan.keyspaces.iter();
    let searchable = keyspaces.filter(|keyspace| !keyspace.has_unexamined_transactions);
    searchable.map(|keyspace| keyspace.name.clone()).collect()
}

fn unaffected_keyspaces(plan: RecoveryPlan) -> BTreeSet<String> {
    let keyspaces = plan.keyspaces.into_iter();
    let unaffected = keyspaces.filter(|keyspace| keyspace.state == KeyspaceState::Unaffected);
    unaffected.map(|keyspace| keyspace.name).collect()
}

/// Corrects a plan that was derived from a recovered catalog. There, a keyspace that has lost writes and has
/// since left the lost zones is indistinguishable from those in `unaffected`.
fn mark_possible_losses(plan: &mut RecoveryPlan, unaffected: &BTreeSet<String>) {
    for keyspace in &mut plan.keyspaces {
        if keyspace.state == KeyspaceState::Unaffected && !unaffected.contains(&keyspace.name) {
            keyspace.state = KeyspaceState::PossibleLoss;
        }
    }
}
