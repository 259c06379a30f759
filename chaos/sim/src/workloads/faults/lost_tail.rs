//! A fault in which one disk returns zeros for the synced end of its journal.
//!
//! It is aimed at the worst case. Some voters of a group are cut off, so that the leader needs the victim for its
//! quorum. Then both crash, and the victim returns first, without the entries that it has acknowledged. It could now
//! elect one of the voters that never had them.
//!
//! The victim is a minority in each of its groups, and the run loses no other disk, so no write may be lost.

use meridian_core::catalog::GroupRecord;

use crate::cluster::Cluster;
use crate::disk::DoomedTail;
use crate::nemesis::{FaultAction, FaultKind};
use crate::node::node_index;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::violation::CheckerResult;
use crate::workloads::port::Port;
use crate::workloads::workload::Workload;

/// How long the leader depends on the victim before both crash.
const LAG_NS: u64 = 700 * MS;

/// How long the leader stays down. The others have time for several elections.
const LEADER_DOWN_NS: u64 = 6 * SEC;

/// The time until the next attempt, if the fault cannot strike.
const RETRY_NS: u64 = SEC;

/// The crash that ends the fault.
#[derive(Clone, Debug)]
struct TailLoss {
    leader: usize,
    victim: usize,
    /// How many times the victim had started when the tail began.
    boot: u64,
    tail: DoomedTail,
}

#[derive(Default)]
pub(in crate::workloads) struct LostTail {
    /// The crash that is due next.
    loss: Option<TailLoss>,
}

impl LostTail {
    /// Cuts off the voters that are to lag, and schedules the crash.
    fn begin_tail(&mut self, port: &mut Port<'_>) {
        if !port.cluster.has_new_faults() {
            return;
        }
        let Some((loss, lagging)) = plan_tail_loss(port.cluster) else {
            return port.wake_after(RETRY_NS, 0);
        };

        let links = lagging.into_iter().flat_map(|node| {
            (0..port.cluster.nodes.len()).flat_map(move |other| [(node, other), (other, node)])
        });
        let links = links.filter(|(from, to)| from != to).collect();
        port.cluster.apply_fault(FaultAction::Partition {
            links,
            for_ns: LAG_NS,
        });
        self.loss = Some(loss);
        port.wake_after(LAG_NS - 1, 0);
    }
}

impl Workload for LostTail {
    fn start(&mut self, port: &mut Port<'_>) {
        let scenario = &port.cluster.scenario;
        let has_crashes = scenario.faults.weight(FaultKind::Crash) > 0;
        if let Some(at_ns) = scenario.lost_tail_ns.filter(|_| has_crashes) {
            port.wake_after(at_ns, 0);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, _: usize) -> CheckerResult {
        match self.loss.take() {
            Some(loss) => lose_tail(port, loss),
            None => self.begin_tail(port),
        }
        Ok(())
    }
}

/// Chooses a group and its victim. Also returns the most voters that the group can commit without.
fn plan_tail_loss(cluster: &Cluster) -> Option<(TailLoss, Vec<usize>)> {
    let mut rng = RngStreams::new(cluster.scenario.seed).stream("lost-tail", cluster.now());
    let catalog = cluster.nodes.newest_catalog();
    let keyspace = catalog
        .keyspaces
        .get(&cluster.observer.lineage().serving())?;
    let group = rng.pick(&keyspace.groups)?;
    let mut voters: Vec<usize> = group
        .voters
        .iter()
        .map(|voter| node_index(voter.node()))
        .collect();
    let lagging_count = (voters.len() - 1) / 2;

    let first = cluster.nodes.get(*voters.first()?)?;
    let leader = node_index(first.leader_of(group.id.keyspace, group.id.shard)?);
    voters.retain(|voter| *voter != leader);
    let victim = *rng.pick(&voters)?;
    voters.retain(|voter| *voter != victim);
    voters.truncate(lagging_count);

    let machine = cluster
        .nodes
        .get(victim)
        .filter(|_| can_lose_tail(cluster, victim))?;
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

fn can_lose_tail(cluster: &Cluster, node: usize) -> bool {
    let (catalog, id) = (cluster.nodes.newest_catalog(), cluster.nodes.id_of(node));
    let is_alone = |group: &GroupRecord| group.voters.iter().all(|voter| voter.node() == id);
    let mut groups = catalog
        .keyspaces
        .values()
        .flat_map(|keyspace| &keyspace.groups);
    cluster.nodes.is_up(node)
        && !cluster.loss_budget().has_lost_disk()
        && cluster.loss_budget().can_members_lose_disk(node)
        && !groups.any(is_alone)
}

/// Crashes the leader and the victim, whose disk loses the tail.
fn lose_tail(port: &mut Port<'_>, loss: TailLoss) {
    let can_strike = port.cluster.has_new_faults() && can_lose_tail(port.cluster, loss.victim);
    let machine = port.cluster.nodes.get_mut(loss.victim);
    let Some(machine) = machine.filter(|machine| can_strike && machine.boot == loss.boot) else {
        return port.wake_after(RETRY_NS, 0);
    };

    machine.disk.doom(loss.tail);
    port.cluster.stats.tails_lost += 1;
    port.cluster.crash(loss.victim, 20 * MS);
    port.cluster.crash(loss.leader, LEADER_DOWN_NS);
    port.cluster.losses.wiped.push(loss.victim);
    port.cluster.losses.node_with_lost_tail = Some(loss.victim);
    port.cluster.observer.record_disk_loss(loss.victim);
}
