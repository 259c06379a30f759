//! A fault in which one disk returns zeros for the synced end of its journal.
//!
//! It is aimed at the worst case. Some voters of a group are cut off, so that the leader needs the victim for its
//! quorum. Then both crash, and the victim returns first, without the entries that it has acknowledged. It could now
//! elect one of the voters that never had them.
//!
//! The victim is a minority in each of its groups, and the run loses no other disk, so no write may be lost.

use meridian_core::catalog::GroupRecord;

use super::Cluster;
use super::event::Event;
use super::faults::FaultStep;
use crate::disk::DoomedTail;
use crate::nemesis::{FaultAction, FaultKind};
use crate::node::node_index;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};

/// How long the leader depends on the victim before both crash.
const LAG_NS: u64 = 700 * MS;

/// How long the leader stays down. The others have time for several elections.
const LEADER_DOWN_NS: u64 = 6 * SEC;

/// The time until the next attempt, if the fault cannot strike.
const RETRY_NS: u64 = SEC;

/// The crash that ends the fault.
#[derive(Clone, Debug)]
pub(crate) struct TailLoss {
    leader: usize,
    victim: usize,
    /// How many times the victim had started when the tail began.
    boot: u64,
    tail: DoomedTail,
}

impl Cluster {
    /// Schedules the loss of a journal's tail, if the scenario includes that fault and crashes.
    pub(crate) fn schedule_lost_tail(&mut self) {
        let has_crashes = self.scenario.faults.weight(FaultKind::Crash) > 0;
        if let Some(at) = self.scenario.lost_tail_ns.filter(|_| has_crashes) {
            self.queue.at(at, Event::Fault(FaultStep::BeginTail));
        }
    }

    /// Cuts off the voters that are to lag, and schedules the crash.
    pub(crate) fn begin_tail(&mut self) {
        if !self.has_new_faults() {
            return;
        }
        let Some((loss, lagging)) = self.plan_tail_loss() else {
            return self
                .queue
                .after(RETRY_NS, Event::Fault(FaultStep::BeginTail));
        };

        let links = lagging.into_iter().flat_map(|node| {
            (0..self.nodes.len()).flat_map(move |other| [(node, other), (other, node)])
        });
        let links = links.filter(|(from, to)| from != to).collect();
        self.apply_fault(FaultAction::Partition {
            links,
            for_ns: LAG_NS,
        });
        self.queue.after(
            LAG_NS - 1,
            Event::Fault(FaultStep::LoseTail(Box::new(loss))),
        );
    }

    /// Chooses a group and its victim. Also returns the most voters that the group can commit without.
    fn plan_tail_loss(&self) -> Option<(TailLoss, Vec<usize>)> {
        let mut rng = RngStreams::new(self.scenario.seed).stream("lost-tail", self.queue.now());
        let catalog = self.nodes.newest_catalog();
        let keyspace = catalog.keyspaces.get(&self.observer.lineage().serving())?;
        let group = rng.pick(&keyspace.groups)?;
        let mut voters: Vec<usize> = group
            .voters
            .iter()
            .map(|voter| node_index(voter.node()))
            .collect();
        let lagging_count = (voters.len() - 1) / 2;

        let first = self.nodes.get(*voters.first()?)?;
        let leader = node_index(first.leader_of(group.id.keyspace, group.id.shard)?);
        voters.retain(|voter| *voter != leader);
        let victim = *rng.pick(&voters)?;
        voters.retain(|voter| *voter != victim);
        voters.truncate(lagging_count);

        let machine = self
            .nodes
            .get(victim)
            .filter(|_| self.can_lose_tail(victim))?;
        let (boot, tail) = (machine.boot, machine.disk.begin_tail(machine.id)?);
        Some((
            TailLoss {
                leader,
                victim,
                boot,
                tail,
            },
            voters,
        ))
    }

    fn can_lose_tail(&self, node: usize) -> bool {
        let (catalog, id) = (self.nodes.newest_catalog(), self.nodes.id_of(node));
        let is_alone = |group: &GroupRecord| group.voters.iter().all(|voter| voter.node() == id);
        let mut groups = catalog
            .keyspaces
            .values()
            .flat_map(|keyspace| &keyspace.groups);
        self.nodes.is_up(node)
            && !self.loss_budget().has_lost_disk()
            && self.loss_budget().can_members_lose_disk(node)
            && !groups.any(is_alone)
    }

    /// Crashes the leader and the victim, whose disk loses the tail.
    pub(crate) fn lose_tail(&mut self, loss: TailLoss) {
        let can_strike = self.has_new_faults() && self.can_lose_tail(loss.victim);
        let machine = self.nodes.get_mut(loss.victim);
        let Some(machine) = machine.filter(|machine| can_strike && machine.boot == loss.boot)
        else {
            return self
                .queue
                .after(RETRY_NS, Event::Fault(FaultStep::BeginTail));
        };

        machine.disk.doom(loss.tail);
        self.stats.tails_lost += 1;
        self.crash(loss.victim, 20 * MS);
        self.crash(loss.leader, LEADER_DOWN_NS);
        self.losses.wiped.push(loss.victim);
        self.losses.node_with_lost_tail = Some(loss.victim);
        self.observer.record_disk_loss(loss.victim);
    }
}
