//! Determines whether and how an experiment can run on an existing container cluster.

use az::SaturatingAs;

use super::cluster::ContainerCluster;
use crate::experiments::experiment::Experiment;
use crate::experiments::fault::FaultType;
use crate::experiments::file::with_nodes;
use crate::experiments::real::fault_timeline::TimelineStep;

/// Returns `experiment` adapted to the number of nodes per zone in the container cluster. Fails if
/// the experiment cannot run on that cluster.
pub(in crate::experiments) fn adapt_to_containers(
    experiment: &Experiment,
) -> Result<Experiment, String> {
    adapt_to_cluster(&ContainerCluster::find()?, experiment)
}

fn adapt_to_cluster(
    cluster: &ContainerCluster,
    experiment: &Experiment,
) -> Result<Experiment, String> {
    if experiment.has_power_loss {
        return Err(
            "power-loss is not supported on containers; use --on sim or --on local".to_owned(),
        );
    }
    let is_disk_loss = |kind: &FaultType| matches!(kind, FaultType::LoseDisk(_));
    if experiment
        .faults
        .iter()
        .any(|fault| is_disk_loss(&fault.kind))
    {
        return Err(
            "the fault lose-disk is not supported on containers; use --on sim or --on local"
                .to_owned(),
        );
    }
    let (zones, topology) = (cluster.zones.len(), &experiment.topology);
    if topology.zones.len() > zones {
        let needed = topology.zones.len();
        return Err(format!(
            "the experiment needs {needed} zones, but the cluster has {zones}; remove zones from the experiment or use --on local"
        ));
    }
    let nodes = cluster.zones.iter().map(|zone| zone.nodes.len()).min();
    let nodes = nodes.unwrap_or(0).saturating_as::<u16>();
    if topology.nodes_per_zone > nodes {
        let needed = topology.nodes_per_zone;
        return Err(format!(
            "the experiment needs {needed} nodes per zone, but the cluster has {nodes}; use --on local, or delete the \
             cluster and its data with `make down WIPE=1` and start a new one with `make up NODES={needed}`"
        ));
    }
    with_nodes(experiment, nodes).map_err(|error| {
        format!(
            "the experiment is not valid for this cluster, which has {nodes} nodes per zone: {error}"
        )
    })
}

/// Returns whether any step is a link fault that only the nodes' own fault injection can apply.
pub(super) fn needs_fault_injection(steps: &[(u64, TimelineStep)], zones: usize) -> bool {
    steps.iter().any(|(_, step)| match step {
        TimelineStep::Partition(links, _) => !split_isolated_zones(links, zones).1.is_empty(),
        TimelineStep::MessageLoss(..) | TimelineStep::Delay(..) => true,
        TimelineStep::Kill(..)
        | TimelineStep::Start(_)
        | TimelineStep::StartEmpty(_)
        | TimelineStep::Pause(..)
        | TimelineStep::Resume(_)
        | TimelineStep::Isolate(..)
        | TimelineStep::Reconnect(_)
        | TimelineStep::Split(_)
        | TimelineStep::ChangeMode(_) => false,
    })
}

/// Splits the partitioned `links` into the zones that lose all their links, and the links that
/// remain to be cut once those zones are isolated.
pub(super) fn split_isolated_zones(
    links: &[(usize, usize)],
    zones: usize,
) -> (Vec<usize>, Vec<(usize, usize)>) {
    let mut remaining = links.to_vec();
    let mut isolated = Vec::new();
    for zone in 0..zones {
        let mut others = (0..zones).filter(|other| *other != zone);
        let is_isolated =
            others.all(|other| links.contains(&(zone, other)) && links.contains(&(other, zone)));
        let has_links = remaining
            .iter()
            .any(|(from, to)| *from == zone || *to == zone);
        if is_isolated && has_links {
            remaining.retain(|(from, to)| *from != zone && *to != zone);
            isolated.push(zone);
        }
    }
    (isolated, remaining)
}

#[cfg(test)]
mod tests {
    use super::super::cluster::fake_cluster;
    use super::*;
    use crate::experiments::file::parse;
    use crate::experiments::real::fault_timeline::schedule_steps;

    fn experiment(head: &str, fault: &str) -> Experiment {
        let text = format!("about = \"\"\n{head}\n[[fault]]\nat = \"1s\"\n{fault}");
        parse("", &text).unwrap()
    }

    #[test]
    fn experiment_uses_all_cluster_nodes_and_a_killed_zone_loses_them_all() {
        let original = experiment("", "kill = \"b\"\nfor = \"1s\"");
        let adapted = adapt_to_cluster(&fake_cluster(3, 3), &original).unwrap();
        let description = adapted.faults[0].describe(&adapted.topology);
        assert_eq!(description, "killed: b1, b2, b3");
    }

    #[test]
    fn unsupported_or_oversized_experiment_is_rejected_with_a_hint() {
        let cut = "cut = [\"a\"]\nfor = \"1s\"";
        let assert_rejected = |head: &str, fault: &str, hint: &str| {
            let error =
                adapt_to_cluster(&fake_cluster(3, 1), &experiment(head, fault)).unwrap_err();
            assert!(error.contains(hint), "{error}");
        };
        assert_rejected(
            "zones = [\"a\", \"b\", \"c\", \"d\"]",
            cut,
            "remove zones from the experiment",
        );
        assert_rejected("nodes = 3", cut, "make up NODES=3");
        assert_rejected("", "lose-disk = \"a1\"", "--on local");
    }

    #[test]
    fn only_partial_link_faults_need_fault_injection_in_the_nodes() {
        let needs = |fault: &str| {
            let faults = experiment("", &format!("{fault}\nfor = \"1s\"")).faults;
            needs_fault_injection(&schedule_steps(&faults).unwrap(), 3)
        };
        assert!(!needs("cut = [\"a\"]"));
        assert!(!needs("cut = [\"a\", \"b\", \"c\"]"));
        assert!(!needs("pause = \"leader\""));
        assert!(needs("cut = [\"a\", \"b\"]"));
        assert!(needs("cut = [\"a\"]\none-way = true"));
        assert!(needs("loss = [\"a\", \"b\"]"));
    }

    #[test]
    fn full_partition_does_not_need_to_disconnect_the_last_zone() {
        let links = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
        assert_eq!(split_isolated_zones(&links, 3), (vec![0, 1], Vec::new()));
        assert_eq!(split_isolated_zones(&links[..4], 3), (vec![0], Vec::new()));
        assert_eq!(
            split_isolated_zones(&links[..2], 3),
            (Vec::new(), links[..2].to_vec())
        );
    }
}
