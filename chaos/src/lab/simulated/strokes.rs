//! Translates an experiment's faults into the simulator's scripted faults.

use meridian_causal::ZoneId;
use meridian_core::api::fitness::Fitness;
use meridian_core::api::request::AlterAsk;
use meridian_core::catalog::{Mode, PolicyChange};

use super::FOUNDED_NS;
use crate::lab::experiment::{Deed, Fault, Place, Whom};
use crate::lab::file::RESTART_EVERY_MS;
use crate::sim::nemesis::Act;
use crate::sim::node::zone_id;
use crate::sim::rng::{MS, SEC};
use crate::sim::script::Stroke;

/// The downtime of each node in a rolling restart.
const RESTART_NS: u64 = SEC;

/// Returns the scripted faults that implement `fault`, each with its time.
pub(super) fn strokes(fault: &Fault, place: &Place) -> Vec<(u64, Stroke)> {
    let at = FOUNDED_NS + fault.at_ms * MS;
    let for_ns = fault.for_ms * MS;
    let one = |act: Act| vec![(at, Stroke::Act(act))];
    let on = |whom: &Whom, act: fn(usize, u64) -> Act| on(whom, act, at, for_ns);
    match &fault.deed {
        Deed::Cut(links, None) => one(Act::Cut {
            links: between_nodes(links, place),
            for_ns,
        }),
        Deed::Cut(links, Some(each_ms)) => {
            flaps(&between_nodes(links, place), each_ms * MS, at, for_ns)
        }
        Deed::Loss(links) => one(Act::Disturb {
            links: between_nodes(links, place),
            for_ns,
        }),
        Deed::Slow(links, by_ms) => one(Act::Delay {
            links: between_nodes(links, place),
            by_ns: by_ms * MS,
            for_ns,
        }),
        Deed::Kill(whom) => on(whom, |node, for_ns| Act::Crash {
            nodes: vec![(node, for_ns)],
        }),
        Deed::Pause(whom) => on(whom, |node, for_ns| Act::Pause {
            nodes: vec![node],
            for_ns,
        }),
        Deed::Restart(nodes) => {
            let crash = |(nth, node): (u64, &usize)| {
                let nodes = vec![(*node, RESTART_NS)];
                let at = at + nth * RESTART_EVERY_MS * MS;
                (at, Stroke::Act(Act::Crash { nodes }))
            };
            (0..).zip(nodes).map(crash).collect()
        }
        Deed::LoseDisk(whom) => on(whom, |node, down_ns| Act::WipeZone {
            nodes: vec![(node, down_ns)],
        }),
        Deed::FillDisk(whom) => on(whom, |node, for_ns| Act::Fill {
            node,
            fitness: Fitness::Full,
            for_ns,
        }),
        Deed::SetClock(nodes, by_ms) => {
            let (nodes, by_ms) = (nodes.iter(), *by_ms);
            let set = |node: &usize| (at, Stroke::Act(Act::SetClock { node: *node, by_ms }));
            nodes.map(set).collect()
        }
        Deed::Alter(mode) => vec![(at, Stroke::Ask(AlterAsk::Change(to_mode(*mode))))],
        Deed::Promote(zone) => {
            let zone = zone_id(*zone);
            vec![(at, Stroke::Ask(AlterAsk::Promote { zone, force: true }))]
        }
    }
}

fn on(whom: &Whom, act: fn(usize, u64) -> Act, at: u64, for_ns: u64) -> Vec<(u64, Stroke)> {
    match whom {
        Whom::Leader => vec![(at, Stroke::OnLeader(act, for_ns))],
        Whom::Nodes(nodes) => {
            let acts = nodes.iter().map(|node| act(*node, for_ns));
            acts.map(|act| (at, Stroke::Act(act))).collect()
        }
    }
}

/// Expands links between zones into all links between the nodes of those zones.
fn between_nodes(links: &[(usize, usize)], place: &Place) -> Vec<(usize, usize)> {
    let pairs = links.iter().flat_map(|(a, b)| {
        let from = place.nodes_of(*a);
        from.flat_map(|x| place.nodes_of(*b).map(move |y| (x, y)))
    });
    pairs.collect()
}

/// Returns the partitions that make `links` flap: down for `flap_ns`, then up for `flap_ns`,
/// repeatedly.
fn flaps(links: &[(usize, usize)], each_ns: u64, at: u64, for_ns: u64) -> Vec<(u64, Stroke)> {
    let each_ns = each_ns.max(MS);
    let both = usize::try_from(each_ns * 2).unwrap_or(usize::MAX);
    let cuts = (0..for_ns).step_by(both).map(|after| {
        let cut = Act::Cut {
            links: links.to_vec(),
            for_ns: each_ns.min(for_ns - after),
        };
        (at + after, Stroke::Act(cut))
    });
    cuts.collect()
}

/// Returns the policy change that switches a keyspace to `mode`. If the mode needs a home zone, the
/// first zone is used.
fn to_mode(mode: Mode) -> PolicyChange {
    let is_snapshot = mode == Mode::Snapshot;
    PolicyChange {
        mode: Some(mode),
        home: is_snapshot.then_some(ZoneId(1)),
        interval_ms: is_snapshot.then_some(1_000),
        ..PolicyChange::default()
    }
}
