//! Translates an experiment's faults into the simulator's scripted faults.

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::request::AlterAction;
use meridian_core::catalog::{Mode, PolicyChange};
use meridian_sim::fault_script::ScriptedFault;
use meridian_sim::nemesis::FaultAction;
use meridian_sim::node::zone_id;
use meridian_sim::rng::{MS, SEC};

use super::BOOTSTRAP_NS;
use crate::experiments::fault::{Fault, FaultTarget, FaultType};
use crate::experiments::file::RESTART_EVERY_MS;
use crate::experiments::topology::ClusterTopology;

/// The downtime of each node in a rolling restart.
const RESTART_DOWNTIME_NS: u64 = SEC;

/// The factor that makes the fsyncs of an experiment's disks take about 250 ms.
const SLOW_DISK_FACTOR: u64 = 625;

/// Returns the scripted faults that implement `fault`, each with its time.
pub(super) fn script_fault(fault: &Fault, topology: &ClusterTopology) -> Vec<(u64, ScriptedFault)> {
    let at = BOOTSTRAP_NS + fault.at_ms * MS;
    let for_ns = fault.for_ms * MS;
    let single = |act: FaultAction| vec![(at, ScriptedFault::Fault(act))];
    let on_target = |target: &FaultTarget, act: fn(usize, u64) -> FaultAction| {
        script_on_target(target, act, at, for_ns)
    };
    match &fault.kind {
        FaultType::Partition(links, None) => single(FaultAction::Partition {
            links: node_links(links, topology),
            for_ns,
        }),
        FaultType::Partition(links, Some(flap_ms)) => {
            script_flapping(&node_links(links, topology), flap_ms * MS, at, for_ns)
        }
        FaultType::MessageLoss(links) => single(FaultAction::LossyLinks {
            links: node_links(links, topology),
            for_ns,
        }),
        FaultType::Delay(links, by_ms) => single(FaultAction::Delay {
            links: node_links(links, topology),
            by_ns: by_ms * MS,
            for_ns,
        }),
        FaultType::Kill(target) => on_target(target, |node, for_ns| FaultAction::Crash {
            nodes: vec![(node, for_ns)],
        }),
        FaultType::Pause(target) => on_target(target, |node, for_ns| FaultAction::Pause {
            nodes: vec![node],
            for_ns,
        }),
        FaultType::Restart(nodes) => {
            let crash = |(nth, node): (u64, &usize)| {
                let nodes = vec![(*node, RESTART_DOWNTIME_NS)];
                let at = at + nth * RESTART_EVERY_MS * MS;
                (at, ScriptedFault::Fault(FaultAction::Crash { nodes }))
            };
            (0..).zip(nodes).map(crash).collect()
        }
        FaultType::LoseDisk(target) => on_target(target, |node, down_ns| FaultAction::WipeZone {
            nodes: vec![(node, down_ns)],
        }),
        FaultType::FillDisk(target) => on_target(target, |node, for_ns| FaultAction::FillDisk {
            node,
            condition: NodeCondition::DiskFull,
            for_ns,
        }),
        FaultType::SlowDisk(target) => on_target(target, slow_disk),
        FaultType::SetClock(nodes, by_ms) => {
            let (nodes, by_ms) = (nodes.iter(), *by_ms);
            let set = |node: &usize| {
                (
                    at,
                    ScriptedFault::Fault(FaultAction::ShiftClock { node: *node, by_ms }),
                )
            };
            nodes.map(set).collect()
        }
        FaultType::ChangeMode(mode) => vec![(
            at,
            ScriptedFault::Request(AlterAction::Change(mode_change(*mode))),
        )],
        // See `Fault::local_setting`.
        FaultType::Isolate(_) | FaultType::Split(_) => Vec::new(),
        FaultType::Promote(zone) => {
            let zone = zone_id(*zone);
            vec![(
                at,
                ScriptedFault::Request(AlterAction::Promote { zone, force: true }),
            )]
        }
    }
}

const fn slow_disk(node: usize, for_ns: u64) -> FaultAction {
    FaultAction::SlowDisk {
        node,
        factor: SLOW_DISK_FACTOR,
        for_ns,
    }
}

fn script_on_target(
    target: &FaultTarget,
    act: fn(usize, u64) -> FaultAction,
    at: u64,
    for_ns: u64,
) -> Vec<(u64, ScriptedFault)> {
    match target {
        FaultTarget::Leader => vec![(at, ScriptedFault::OnLeader(act, for_ns))],
        // See `Fault::local_setting`.
        FaultTarget::AnyLeader | FaultTarget::AnyNode => Vec::new(),
        FaultTarget::Nodes(nodes) => {
            let acts = nodes.iter().map(|node| act(*node, for_ns));
            acts.map(|act| (at, ScriptedFault::Fault(act))).collect()
        }
    }
}

/// Expands links between zones into all links between the nodes of those zones.
fn node_links(links: &[(usize, usize)], topology: &ClusterTopology) -> Vec<(usize, usize)> {
    let pairs = links.iter().flat_map(|(a, b)| {
        let from = topology.zone_nodes(*a);
        from.flat_map(|x| topology.zone_nodes(*b).map(move |y| (x, y)))
    });
    pairs.collect()
}

/// Returns the partitions that make `links` flap: down for `flap_ns`, then up for `flap_ns`,
/// repeatedly.
fn script_flapping(
    links: &[(usize, usize)],
    flap_ns: u64,
    at: u64,
    for_ns: u64,
) -> Vec<(u64, ScriptedFault)> {
    let flap_ns = flap_ns.max(MS);
    let cycle_ns = (flap_ns * 2).saturating_as::<usize>();
    let cuts = (0..for_ns).step_by(cycle_ns).map(|offset| {
        let cut = FaultAction::Partition {
            links: links.to_vec(),
            for_ns: flap_ns.min(for_ns - offset),
        };
        (at + offset, ScriptedFault::Fault(cut))
    });
    cuts.collect()
}

/// Returns the policy change that switches a keyspace to `mode`. If the mode needs a home zone, the
/// first zone is used.
fn mode_change(mode: Mode) -> PolicyChange {
    let is_snapshot = mode == Mode::Snapshot;
    PolicyChange {
        mode: Some(mode),
        home: is_snapshot.then_some(ZoneId(1)),
        interval_ms: is_snapshot.then_some(1_000),
        ..PolicyChange::default()
    }
}
