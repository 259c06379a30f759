//! A zone is lost for good, and an operator retires it: it has no power, or some still hear it, or it comes back amid that. Its machines run
//! on for a while after the catalog has forgotten them, and what they send is not heard by whoever knows that.
//!
//! What the zone alone had acknowledged may be lost with it. Whatever any other zone has, all have in the end.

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

/// What happens of it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Retiring {
    /// The zone is lost.
    Lose,
    /// The operator retires it, until it is gone.
    Ask,
    /// One of its machines hears that it was removed.
    SwitchOff(usize),
}

/// Until the operator knows that it is lost for good, at most.
const NOTICED_NS: u64 = 6 * SEC;

/// Until a machine has heard that it was removed, at most.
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

    /// Whether a machine stands in the zone that is lost.
    pub(super) fn is_of_lost_zone(&self, node: usize) -> bool {
        let zone = self.scenario.topology.zone_of(node);
        self.scenario.retires.is_some_and(|one| one.zone == zone)
    }

    /// Whether a machine that the catalog has forgotten has yet to hear so.
    pub(super) fn hears_later(&mut self, node: usize) -> bool {
        let is_lost = self.is_of_lost_zone(node);
        if is_lost && self.told_later.insert(node) {
            let after = self.rng.between(0, HEARD_NS);
            let told = Event::Retire(Retiring::SwitchOff(node));
            self.queue.after(after, told);
        }
        is_lost
    }

    /// Whether a node refuses the links of another one: its catalog has removed it.
    pub(super) fn refuses(&self, from: usize, to: usize) -> bool {
        self.scenario.retires.is_some() && !self.scenario.planted.heed_retired.is_on() && {
            let catalog = self.catalog_of(to);
            catalog.is_some_and(|catalog| catalog.has_removed(self.id_of(from)))
        }
    }

    /// Why the lost zone is not retired yet.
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

    /// What clients were told, without what the lost zone has promised, and without what its clients were told since: others serve them, and
    /// may lack what it had.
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
