//! Determines whether and how an experiment can run on an existing container cluster.

use super::cluster::Cluster;
use crate::lab::experiment::{Deed, Experiment};
use crate::lab::file::with_nodes;
use crate::lab::real::timeline::Step;

/// Returns `experiment` adapted to the number of nodes per zone in the container cluster. Fails if
/// the experiment cannot run on that cluster.
pub(in crate::lab) fn fitted(experiment: &Experiment) -> Result<Experiment, String> {
    fitted_to(&Cluster::find()?, experiment)
}

fn fitted_to(cluster: &Cluster, experiment: &Experiment) -> Result<Experiment, String> {
    let is_lost = |deed: &Deed| matches!(deed, Deed::LoseDisk(_));
    if experiment.faults.iter().any(|fault| is_lost(&fault.deed)) {
        return Err(
            "the fault lose-disk is not supported on containers; use --on sim or --on local"
                .to_owned(),
        );
    }
    let (zones, place) = (cluster.zones.len(), &experiment.place);
    if place.zones.len() > zones {
        let wanted = place.zones.len();
        return Err(format!(
            "the experiment needs {wanted} zones, but the cluster has {zones}; remove zones from the experiment or use --on local"
        ));
    }
    let nodes = cluster.zones.iter().map(|zone| zone.nodes.len()).min();
    let nodes = u16::try_from(nodes.unwrap_or(0)).unwrap_or(u16::MAX);
    if place.nodes > nodes {
        let wanted = place.nodes;
        return Err(format!(
            "the experiment needs {wanted} nodes per zone, but the cluster has {nodes}; use --on local, or delete the \
             cluster and its data with `make down WIPE=1` and start a new one with `make up NODES={wanted}`"
        ));
    }
    with_nodes(experiment, nodes).map_err(|bad| {
        format!(
            "the experiment is not valid for this cluster, which has {nodes} nodes per zone: {bad}"
        )
    })
}

/// Returns whether any step is a link fault that only the nodes' own fault injection can apply.
pub(super) fn needs_faults(steps: &[(u64, Step)], zones: usize) -> bool {
    steps.iter().any(|(_, step)| match step {
        Step::Cut(links, _) => !whole_zones(links, zones).1.is_empty(),
        Step::Loss(..) | Step::Slow(..) => true,
        Step::Kill(..)
        | Step::Start(_)
        | Step::Replace(_)
        | Step::Stop(..)
        | Step::Continue(_)
        | Step::Alter(_) => false,
    })
}

/// Splits the partitioned `links` into the zones that lose all their links, and the links that
/// remain to be cut once those zones are isolated.
pub(super) fn whole_zones(
    links: &[(usize, usize)],
    zones: usize,
) -> (Vec<usize>, Vec<(usize, usize)>) {
    let mut left = links.to_vec();
    let mut whole = Vec::new();
    for zone in 0..zones {
        let mut others = (0..zones).filter(|other| *other != zone);
        let is_alone =
            others.all(|other| links.contains(&(zone, other)) && links.contains(&(other, zone)));
        let has_links = left.iter().any(|(from, to)| *from == zone || *to == zone);
        if is_alone && has_links {
            left.retain(|(from, to)| *from != zone && *to != zone);
            whole.push(zone);
        }
    }
    (whole, left)
}

#[cfg(test)]
mod tests {
    use super::super::cluster::cluster_of;
    use super::*;
    use crate::lab::file::read;
    use crate::lab::real::timeline::steps;

    fn experiment(head: &str, fault: &str) -> Experiment {
        let text = format!("about = \"\"\n{head}\n[[fault]]\nat = \"1s\"\n{fault}");
        read("", &text).unwrap()
    }

    #[test]
    fn an_experiment_has_the_nodes_of_the_cluster_and_a_zone_that_is_killed_loses_them_all() {
        let asked = experiment("", "kill = \"b\"\nfor = \"1s\"");
        let fitted = fitted_to(&cluster_of(3, 3), &asked).unwrap();
        let told = fitted.faults[0].told(&fitted.place);
        assert_eq!(told, "killed: b1, b2, b3");
    }

    #[test]
    fn what_the_cluster_is_too_small_for_or_cannot_do_is_refused_with_a_way_out() {
        let cut = "cut = [\"a\"]\nfor = \"1s\"";
        let refused = |head: &str, fault: &str, way_out: &str| {
            let why = fitted_to(&cluster_of(3, 1), &experiment(head, fault)).unwrap_err();
            assert!(why.contains(way_out), "{why}");
        };
        refused(
            "zones = [\"a\", \"b\", \"c\", \"d\"]",
            cut,
            "remove zones from the experiment",
        );
        refused("nodes = 3", cut, "make up NODES=3");
        refused("", "lose-disk = \"a1\"", "--on local");
    }

    #[test]
    fn a_zone_alone_is_cut_by_its_network_and_a_pair_or_one_way_by_the_nodes() {
        let needs = |fault: &str| {
            let faults = experiment("", &format!("{fault}\nfor = \"1s\"")).faults;
            needs_faults(&steps(&faults).unwrap(), 3)
        };
        assert!(!needs("cut = [\"a\"]"));
        assert!(!needs("cut = [\"a\", \"b\", \"c\"]"));
        assert!(!needs("pause = \"leader\""));
        assert!(needs("cut = [\"a\", \"b\"]"));
        assert!(needs("cut = [\"a\"]\none-way = true"));
        assert!(needs("loss = [\"a\", \"b\"]"));
    }

    #[test]
    fn where_all_are_cut_from_each_other_the_last_one_is_alone_by_itself() {
        let links = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
        assert_eq!(whole_zones(&links, 3), (vec![0, 1], Vec::new()));
        assert_eq!(whole_zones(&links[..4], 3), (vec![0], Vec::new()));
        assert_eq!(
            whole_zones(&links[..2], 3),
            (Vec::new(), links[..2].to_vec())
        );
    }
}
