//! A fault in which a zone is lost permanently and an operator retires it.
//!
//! The zone either loses power, stays reachable from only some nodes, or comes back during the
//! retirement. Its machines keep running for a while after they are removed from the catalog, and
//! nodes that know of the removal drop their messages.
//!
//! Acknowledged writes that only the lost zone had may be lost with it. Every write that reached
//! any other zone must eventually reach all of them.

use std::borrow::Cow;

use meridian_core::api::node::NodeAsk;
use meridian_core::api::request::Request;
use meridian_core::catalog::level::Level;

use super::World;
use super::faults::Undo;
use super::queued::Event;
use crate::sim::history::{History, Operation, Outcome};
use crate::sim::network::Network;
use crate::sim::node::zone_id;
use crate::sim::operator::Errand;
use crate::sim::rng::{Draw, MS, SEC};
use crate::sim::scenario::Loss;

/// A step in the loss and retirement of a zone.
#[derive(Clone, Copy, Debug)]
pub(super) enum Retiring {
    /// The zone loses power or is partitioned.
    Lose,
    /// The operator requests the retirement. This repeats until the zone has been removed.
    Ask,
    /// This machine of the zone learns that it was removed, and shuts down.
    SwitchOff(usize),
}

/// Maximum time until the operator decides that the zone is permanently lost.
const NOTICED_NS: u64 = 6 * SEC;

/// Maximum time until a machine learns that it was removed.
const HEARD_NS: u64 = 10 * SEC;

impl World {
    pub(super) fn plan_retiring(&mut self) {
        if let Some(retires) = self.scenario.retires {
            self.queue.at(retires.at_ns, Event::Retire(Retiring::Lose));
        }
    }

    pub(super) fn retire(&mut self, step: Retiring) {
        match step {
            Retiring::Lose => self.lose_zone(),
            Retiring::Ask => self.ask_to_retire(),
            Retiring::SwitchOff(node) => self.go(node),
        }
    }

    fn lose_zone(&mut self) {
        let Some(retires) = self.scenario.retires else {
            return;
        };
        if self.newest.level < Level::AGREED_TIME {
            self.queue.after(SEC, Event::Retire(Retiring::Lose));
            return;
        }
        self.observer.zone_emptied(retires.zone);
        let own: Vec<usize> = self.scenario.topology.nodes_of(retires.zone).collect();
        let is_own = |node: &usize| own.contains(node);
        let hears = match retires.loss {
            Loss::Power => {
                for node in &own {
                    self.without_power.insert(*node);
                    self.crash(*node, 0);
                }
                None
            }
            Loss::HeardBy(zone) => Some(zone),
            Loss::ComesBack(_) => None,
        };
        let others = (0..self.nodes.len()).filter(|node| !is_own(node));
        let cut = others.filter(|node| Some(self.scenario.topology.zone_of(*node)) != hears);
        let links =
            cut.flat_map(|node| own.iter().flat_map(move |own| [(node, *own), (*own, node)]));
        let links: Vec<(usize, usize)> = links.collect();
        self.on_links(&links, Network::cut);
        if let Loss::ComesBack(after_ns) = retires.loss {
            self.queue.after(after_ns, Event::Undo(Undo::Mend(links)));
        }
        let noticed = self.rng.between(500 * MS, NOTICED_NS);
        self.queue.after(noticed, Event::Retire(Retiring::Ask));
    }

    fn ask_to_retire(&mut self) {
        let Some(retires) = self.scenario.retires else {
            return;
        };
        if self.is_retired(retires.zone) {
            return;
        }
        let zones = usize::from(self.scenario.topology.zones);
        let other = (retires.zone + 1 + self.rng.index(zones - 1)) % zones;
        let drawn = self.rng.index(16);
        let node = self.some_in(other, drawn);
        let name = self.newest.zones.get(&zone_id(retires.zone)).cloned();
        let ask = NodeAsk::ZoneRetire {
            name: name.unwrap_or_default(),
            force: true,
        };
        self.send_of_operator(node, Errand::Retire, Request::Nodes(Box::new(ask)));
        let pause = self.rng.between(SEC, 3 * SEC);
        self.queue.after(pause, Event::Retire(Retiring::Ask));
    }

    fn is_retired(&self, zone: usize) -> bool {
        self.newest.revision > 0 && !self.newest.zones.contains_key(&zone_id(zone))
    }

    /// Returns whether `node` is in the zone that the scenario loses.
    pub(super) fn is_of_lost_zone(&self, node: usize) -> bool {
        let zone = self.scenario.topology.zone_of(node);
        self.scenario.retires.is_some_and(|one| one.zone == zone)
    }

    /// Returns whether a machine that was removed from the catalog learns of its removal only
    /// later, as the machines of the lost zone do. If so, schedules its shutdown once.
    pub(super) fn hears_later(&mut self, node: usize) -> bool {
        let is_lost = self.is_of_lost_zone(node);
        if is_lost && self.told_later.insert(node) {
            let after = self.rng.between(0, HEARD_NS);
            let told = Event::Retire(Retiring::SwitchOff(node));
            self.queue.after(after, told);
        }
        is_lost
    }

    /// Returns whether node `to` rejects connections from node `from`, because its catalog lists
    /// that node as removed.
    pub(super) fn refuses(&self, from: usize, to: usize) -> bool {
        self.scenario.retires.is_some() && !self.scenario.planted.heed_retired.is_on() && {
            let catalog = self.catalog_of(to);
            catalog.is_some_and(|catalog| catalog.has_removed(self.id_of(from)))
        }
    }

    /// Describes why the retirement of the lost zone is not complete yet, or returns `None` if it
    /// is.
    pub(super) fn still_retiring(&self) -> Option<String> {
        let retires = self.scenario.retires?;
        let states = &self.newest.zone_states.retiring;
        if !self.is_retired(retires.zone) {
            return Some(format!(
                "the permanent removal (retirement) of zone {} has not finished: {states:?}",
                retires.zone + 1
            ));
        }
        let left = self.nodes_in(retires.zone);
        let left = left.first().copied();
        left.map(|node| {
            format!(
                "n{} has not detected that it was removed from the cluster",
                node + 1
            )
        })
    }

    /// Returns the history to check, in which the guarantees of the lost zone are withdrawn.
    ///
    /// Two kinds of operation by that zone's clients get an unknown outcome: acknowledged writes,
    /// and operations that had not returned before the loss. The latter are served by other zones,
    /// which may be missing the lost zone's data.
    pub(super) fn promises(&self) -> Cow<'_, History> {
        let Some(retires) = self.scenario.retires else {
            return Cow::Borrowed(&self.history);
        };
        let mut history = self.history.clone();
        let operations = history.operations.iter_mut();
        let is_lost = |one: &&mut Operation| {
            let is_since = one.return_ns.is_none_or(|at| at >= retires.at_ns);
            one.zone == retires.zone && (is_since || one.receipt().is_some())
        };
        let lost = operations.filter(is_lost);
        for operation in lost {
            operation.outcome = Outcome::Info;
        }
        Cow::Owned(history)
    }
}
