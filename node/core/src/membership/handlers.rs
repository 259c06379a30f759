//! The core's handlers for membership messages and requests: store validity (`store_validity`),
//! reports on lost groups and zones (`group_loss`, `retire_progress`), and finishing an upgrade
//! (`upgrade`).

use meridian_causal::ZoneId;
use rand::Rng;

use crate::api::clearance::{Clearance, Denial};
use crate::api::message::Admission as Said;
use crate::api::request::Response;
use crate::catalog::AlterReport;
use crate::catalog::level::Level;
use crate::control::ControlOp;
use crate::core::Core;
use crate::desk::Routed;
use crate::error::{EffectOf, Error};
use crate::ids::{GroupId, NodeId};
use crate::membership::clearance::Testimony;

impl Core {
    /// Returns whether this node may serve from its store.
    pub const fn clearance(&self) -> Clearance {
        self.members.clearance
    }

    /// Handles a hello or a response to one, and acts on any report about this node's store.
    pub(crate) fn admission_message(&mut self, from: NodeId, said: Said) {
        let heard = self.members.hear(&self.node, &mut self.desk, from, said);
        let Some((testimony, earlier)) = heard else {
            return;
        };
        if testimony == Testimony::Replaced {
            self.learn_clearance(Clearance::Denied(Denial::Replaced));
        }
        if testimony == Testimony::OnRecord {
            self.members
                .compare_progress(&self.node, &mut self.desk, &mut self.groups, earlier);
        }
        self.members.tick_clearance(&self.node, &mut self.desk);
    }

    /// Updates the store's validity. If the store is now rejected, fails all waiting client
    /// requests. Writes that were already proposed may still commit, so their outcome is reported
    /// as unknown.
    pub(crate) fn learn_clearance(&mut self, clearance: Clearance) {
        let is_denied = matches!(clearance, Clearance::Denied(_));
        if !self
            .members
            .learn_clearance(&self.node, &mut self.desk, clearance)
            || !is_denied
        {
            return;
        }
        for waiter in self.desk.waiting.of_clients(self.node.config.node) {
            let unseen = waiter.what.unseen();
            let is_undone = unseen.effect() == EffectOf::None;
            let error = if is_undone {
                Error::NotAdmitted
            } else {
                unseen
            };
            self.desk.answer(waiter.origin, Err(error));
        }
        for origin in self.without_ticket() {
            self.desk.answer(origin, Err(Error::NotAdmitted));
        }
    }

    /// Handles a report from another group on the control group's leader.
    pub(crate) fn hear_report(&mut self, routed: &Routed, group: GroupId, report: AlterReport) {
        if let AlterReport::Retired { zone, since } = report {
            return self.hear_retired(routed, group, zone, since);
        }
        let AlterReport::Empty { replica, revision } = report else {
            return self.control(routed, ControlOp::AlterReport { group, report });
        };
        let catalog = &self.node.catalog;
        let counts = revision == catalog.revision && catalog.level >= Level::LOST_GROUPS;
        let early = self.node.config.planted.found_anew_early.is_on();
        if counts && (self.members.empty.hear(catalog, group, replica) || early) {
            let nonce = self.rng.random();
            let op = ControlOp::FoundAnew {
                group,
                revision,
                nonce,
            };
            self.control(routed, op);
        } else {
            let heard = Response::NodeChanged(replica.node());
            self.desk.answer(routed.origin, Ok(heard));
        }
    }

    /// Handles a group's report that it has completed a stage of retiring a lost zone. Proposes the
    /// stage as done for the group's zone once all groups there have reported.
    fn hear_retired(&mut self, routed: &Routed, group: GroupId, lost: ZoneId, since: u64) {
        let catalog = &self.node.catalog;
        if self.members.hear_through(catalog, group, lost, since) {
            let by = group.zone;
            return self.control(
                routed,
                ControlOp::Retired {
                    lost: (lost, since),
                    by,
                },
            );
        }
        let heard = Response::ZoneAdded(lost);
        self.desk.answer(routed.origin, Ok(heard));
    }

    /// Handles an operator's request to finish the upgrade by raising the feature level.
    pub(crate) fn finish_upgrade(&mut self, routed: &Routed) {
        let level = self.node.config.announcement.level;
        match self.members.refuse_rise(&self.node, level) {
            Some(error) => self.desk.answer(routed.origin, Err(error)),
            None => self.control(routed, ControlOp::Rise { level }),
        }
    }
}
