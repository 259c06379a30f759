//! The core's handlers for membership messages and requests: whether this node's store has been
//! replaced (`store_validity`), reports on lost groups and zones (`group_loss`, `zone_retirement`),
//! and finishing an upgrade (`upgrade`).

use meridian_causal::ZoneId;
use rand::Rng;

use crate::api::peer_message::AdmissionMessage;
use crate::api::request::Response;
use crate::api::store_validity::{StoreRejection, StoreValidity};
use crate::catalog::GroupReport;
use crate::control::ControlOp;
use crate::core::Core;
use crate::error::{EffectStatus, Error};
use crate::ids::{GroupId, NodeId};
use crate::membership::store_validity::StoreRegistration;
use crate::tracker::RoutedRequest;

impl Core {
    /// Returns whether this node may serve from its store.
    pub const fn store_validity(&self) -> StoreValidity {
        self.members.store_validity
    }

    /// Handles a hello (the periodic heartbeat between nodes) or a response to one. A response may
    /// reveal that this node's store has been replaced or rolled back.
    pub(crate) fn handle_bootstrap_message(&mut self, from: NodeId, message: AdmissionMessage) {
        let result =
            self.members
                .handle_hello_message(&self.node, &mut self.tracker, from, message);
        if self.node.is_down(from) {
            self.members
                .update_peer_routes(&mut self.node, &mut self.tracker);
        }
        let Some((report, earlier)) = result else {
            return;
        };
        if report == StoreRegistration::Replaced {
            self.update_store_validity(StoreValidity::Rejected(StoreRejection::Replaced));
        }
        if report == StoreRegistration::Registered {
            self.members.check_for_rollback(
                &self.node,
                &mut self.tracker,
                &mut self.groups,
                earlier,
            );
        }
        self.members
            .tick_store_validity(&self.node, &mut self.tracker);
    }

    /// Updates the store's validity. If the store is now rejected, fails all waiting client
    /// requests. Writes that were already proposed may still commit, so their outcome is reported
    /// as unknown.
    pub(crate) fn update_store_validity(&mut self, validity: StoreValidity) {
        let is_rejected = matches!(validity, StoreValidity::Rejected(_));
        if !self
            .members
            .set_store_validity(&self.node, &mut self.tracker, validity)
            || !is_rejected
        {
            return;
        }
        for waiter in self
            .tracker
            .waiters
            .take_client_requests(self.node.config.node)
        {
            let timeout_error = waiter.reason.timeout_error();
            let had_no_effect = timeout_error.effect() == EffectStatus::None;
            let error = if had_no_effect {
                Error::NotAdmitted
            } else {
                timeout_error
            };
            self.tracker.respond(waiter.origin, Err(error));
        }
        for origin in self.take_unticketed_requests() {
            self.tracker.respond(origin, Err(Error::NotAdmitted));
        }
    }

    /// On the control group's leader, handles a data group's report that it is empty, or has
    /// progressed in a keyspace change, a replica move or a zone retirement.
    pub(crate) fn handle_group_report(
        &mut self,
        routed: &RoutedRequest,
        group: GroupId,
        report: GroupReport,
    ) {
        if let GroupReport::RetirementStageDone { zone, since } = report {
            return self.handle_retire_report(routed, group, zone, since);
        }
        let GroupReport::EmptyReplica { replica, revision } = report else {
            return self.propose_control_op(routed, ControlOp::AlterReport { group, report });
        };
        let catalog = &self.node.catalog;
        let is_current = revision == catalog.revision;
        let recreate_early = self.node.config.injected_bugs.recreate_group_early.is_on();
        if is_current
            && (self
                .members
                .empty_replicas
                .record_report(catalog, group, replica)
                || recreate_early)
        {
            let nonce = self.rng.random();
            let op = ControlOp::RecreateGroup {
                group,
                revision,
                nonce,
            };
            self.propose_control_op(routed, op);
        } else {
            let response = Response::NodeChanged(replica.node());
            self.tracker.respond(routed.origin, Ok(response));
        }
    }

    /// Handles a group's report that it has completed a stage of retiring a lost zone. Proposes the
    /// stage as done for the group's zone once all groups there have reported.
    fn handle_retire_report(
        &mut self,
        routed: &RoutedRequest,
        group: GroupId,
        lost: ZoneId,
        since: u64,
    ) {
        let catalog = &self.node.catalog;
        if self
            .members
            .record_retire_report(catalog, group, lost, since)
        {
            let reporter = group.zone;
            return self.propose_control_op(
                routed,
                ControlOp::RetireStageDone {
                    lost: (lost, since),
                    reporter,
                },
            );
        }
        let response = Response::ZoneAdded(lost);
        self.tracker.respond(routed.origin, Ok(response));
    }

    /// Handles an operator's request to finish a rolling upgrade by raising the feature level.
    pub(crate) fn finish_upgrade(&mut self, routed: &RoutedRequest) {
        let level = self.node.next_level();
        match self.members.level_raise_error(&self.node, level) {
            Some(error) => self.tracker.respond(routed.origin, Err(error)),
            None => self.propose_control_op(routed, ControlOp::RaiseFeatureLevel { level }),
        }
    }
}
