//! Performs the steps of a quorum recovery on one core, as part of its turns. `quorum_recovery` has
//! the protocol.

use az::SaturatingAs;
use rand::Rng;

use crate::api::quorum_recovery::{CoreSurvey, NodeSurvey, RecoveryRequest, RecoveryStep};
use crate::api::request::{LocalRequest, Request, Response};
use crate::api::request_origin::Requester;
use crate::catalog::quorum_recovery::{RecoveryFence, first_term};
use crate::consensus::TurnContext;
use crate::core::Core;
use crate::error::Error;
use crate::ids::GroupId;
use crate::mirror::survey_retained;
use crate::quorum_recovery::partial_transactions::recent_transactions;
use crate::replica::Replica;
use crate::store::keys::CatalogKey;
use crate::store::record::RecordHeader;
use crate::store::write_workspace::WriteWorkspace;
use crate::tracker::RoutedRequest;

impl Core {
    /// Serves or forwards the recovery requests that have arrived since the last turn.
    pub(crate) fn serve_recovery_requests(&mut self) {
        // A survey would miss the retained replicas that are still being installed.
        if self.members.retained.is_installing() {
            return;
        }

        for (from, request) in std::mem::take(&mut self.recovery.requests) {
            if request.node != self.node.config.node {
                self.forward_recovery_request(from, request);
                continue;
            }
            let known_revision = request.known_revision;
            let accepted = match request.step {
                RecoveryStep::Survey | RecoveryStep::ListTransactions => {
                    let survey = self.survey(
                        known_revision,
                        request.step == RecoveryStep::ListTransactions,
                    );
                    self.tracker.respond(from.origin, survey);
                    continue;
                }
                RecoveryStep::Fence(fence) => self.fence(fence),
                RecoveryStep::Force(decision) => self.recovery.accept_decision(decision),
            };
            if let Err(error) =
                accepted.and_then(|()| self.recovery.defer_response(from.origin, known_revision))
            {
                self.tracker.respond(from.origin, Err(error));
            }
        }
    }

    fn forward_recovery_request(&mut self, from: Requester, request: RecoveryRequest) {
        let routed = RoutedRequest {
            origin: from.origin,
            deadline_ns: from.deadline_ns,
            deadline_capped: false,
            group: GroupId::CONTROL,
        };
        self.tracker.forward_to(
            &self.node,
            &routed,
            Some(request.node),
            Request::Local(LocalRequest::Recovery(Box::new(request))),
        );
    }

    fn fence(&mut self, fence: RecoveryFence) -> Result<(), Error> {
        if !self.recovery.accept_fence(fence)? {
            return Ok(());
        }
        let frozen = self
            .groups
            .groups()
            .filter(|group| self.recovery.is_frozen(&self.node, group));
        for id in frozen.map(|group| group.id).collect::<Vec<_>>() {
            if let Some(group) = self.groups.group_mut(id) {
                group.freeze();
            }
            self.after_raft(id);
        }
        Ok(())
    }

    /// Adds the fence, and the groups that continue from this core's replicas, to the turn's batch.
    /// Returns whether the batch must be synced.
    pub(crate) fn write_recovery_steps(
        &mut self,
        work: &mut WriteWorkspace<'_>,
    ) -> Result<bool, Error> {
        if self.recovery.is_unused() {
            return Ok(false);
        }
        let needs_sync = self.recovery.write_fence(work);
        let mut context = TurnContext {
            now: self.node.now,
            is_clock_agreed: false,
            level: self.node.catalog.level,
            bounds: &self.node.config.bounds,
            observe: self.node.config.observe,
            work,
            out: &mut self.tracker.out,
            merge_bytes: 0,
            respond_only: false,
        };
        let mut forced = Vec::new();
        if let Some(decision) = self.recovery.decision.take()
            && let Some(group) = self.groups.group_mut(GroupId::CONTROL)
            && self.recovery.is_frozen(&self.node, group)
        {
            group.force_control_group(&self.node, &mut context, &decision, self.rng.random())?;
            forced.push(GroupId::CONTROL);
        }
        for (id, recovered) in &self.node.catalog.recovery.groups {
            if let Some(group) = self.groups.group_mut(*id)
                && group.replica == recovered.replica
                && group.term() < first_term(recovered.round)
                && !self.recovery.is_frozen(&self.node, group)
                && group.force_data_group(&self.node, &mut context, recovered.round)?
            {
                forced.push(*id);
            }
        }
        for id in &forced {
            if let Some(replica) = self.groups.remove(*id) {
                self.cancel_group_waiters(replica);
            }
        }
        self.recovery.forced_groups = forced;
        Ok(needs_sync || !self.recovery.forced_groups.is_empty())
    }

    /// Opens the groups that the written batch has changed, and sends the responses that waited for
    /// that batch.
    pub(crate) fn finish_recovery_steps(&mut self) {
        for id in std::mem::take(&mut self.recovery.forced_groups) {
            if let Err(error) = self.reopen_group(id) {
                self.tracker.out.report_read_error(&error);
                return self.poison();
            }
        }
        for (origin, known_revision) in self.recovery.take_due_responses(&self.node, &self.groups) {
            let survey = self.survey(known_revision, false);
            self.tracker.respond(origin, survey);
        }
    }

    fn survey(&self, known_revision: u64, lists_transactions: bool) -> Result<Response, Error> {
        let (node, catalog) = (&self.node, &self.node.catalog);
        let node_survey = self.members.bootstrap.as_ref().map(|bootstrap| NodeSurvey {
            store: bootstrap.identity().store,
            generation: bootstrap.identity().admitted_generation,
            catalog: (catalog.revision > known_revision)
                .then(|| CatalogKey::encode_record(RecordHeader::default(), catalog)),
            contacts: catalog
                .nodes
                .keys()
                .copied()
                .filter(|other| self.members.has_recent_contact(node.now, *other))
                .collect(),
        });
        let recovered = self
            .groups
            .groups()
            .filter(|group| lists_transactions && group.is_recovered);
        let transactions = recovered
            .filter_map(|group| group.complete_shard())
            .map(|shard| Ok((shard.group(), recent_transactions(&*node.engine, shard)?)));
        let replicas = self
            .groups
            .values()
            .map(|replica| replica.group.survey(self.complete_at_ms(replica)));
        Ok(Response::Surveyed(Box::new(CoreSurvey {
            core_count: node.config.core_count.saturating_as::<u16>(),
            fence: self.recovery.fence().cloned(),
            recovered_round: catalog.recovery.round(),
            node: node_survey,
            replicas: replicas.chain(survey_retained(node)?).collect(),
            transactions: transactions.collect::<Result<_, Error>>()?,
        })))
    }

    /// Returns a time by which a replica had every write that any zone had acknowledged, or 0.
    fn complete_at_ms(&self, replica: &Replica) -> u64 {
        let measured = replica
            .age_ms(&self.node)
            .map(|age_ms| self.node.now.wall_ms.saturating_sub(age_ms));
        // A `sync` replica has every write that precedes its last applied entry.
        let shard = replica
            .group
            .complete_shard()
            .filter(|_| replica.group.id.spans_zones());
        measured
            .max(shard.map(|shard| shard.meta().hlc.wall_ms()))
            .unwrap_or(0)
    }
}
