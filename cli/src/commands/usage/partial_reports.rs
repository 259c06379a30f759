//! Collects a report on all nodes during a partition, in which each node can gather only those of its side.

use meridian_client::Error;
use meridian_client::{Admin, NodeAdmin};

/// Reports on disjoint sets of nodes, and the nodes that none of them covers.
pub(super) struct PartialReports<T> {
    pub(super) reports: Vec<T>,
    pub(super) missing_nodes: Vec<String>,
}

/// Runs `call` on one node, and on all nodes if its report is incomplete.
pub(super) async fn collect<T, F>(
    admin: &Admin,
    call: impl Fn(NodeAdmin) -> F,
    missing_of: fn(&T) -> &Vec<String>,
) -> Result<PartialReports<T>, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut reports = vec![admin.any_node(&call).await?];
    if reports.iter().any(|report| !missing_of(report).is_empty()) {
        // A node that fails here remains among the missing ones.
        let results = admin.each_node(&call).await.into_iter();
        reports.extend(results.filter_map(|(_, result)| result.ok()));
    }

    let nodes: Vec<String> = admin.nodes().into_iter().map(|node| node.node).collect();
    Ok(select_disjoint(reports, &nodes, missing_of))
}

/// Selects the most complete of `reports` that count none of `nodes` twice.
fn select_disjoint<T>(
    mut reports: Vec<T>,
    nodes: &[String],
    missing_of: fn(&T) -> &Vec<String>,
) -> PartialReports<T> {
    reports.sort_by_key(|report| missing_of(report).len());
    let mut missing_nodes: Option<Vec<String>> = None;
    reports.retain(|report| {
        let lacks = missing_of(report);
        let Some(missing) = &mut missing_nodes else {
            missing_nodes = Some(lacks.clone());
            return true;
        };

        let adds_nodes = missing.iter().any(|node| !lacks.contains(node));
        let is_disjoint = nodes
            .iter()
            .all(|node| missing.contains(node) || lacks.contains(node));
        if adds_nodes && is_disjoint {
            missing.retain(|node| lacks.contains(node));
        }
        adds_nodes && is_disjoint
    });
    PartialReports {
        reports,
        missing_nodes: missing_nodes.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each report consists of the nodes that it lacks, as letters.
    fn select(reports: &[&str]) -> (Vec<String>, String) {
        let names = |letters: &str| letters.chars().map(String::from).collect::<Vec<_>>();
        let reports = reports.iter().copied().map(names).collect();
        let selected = select_disjoint(reports, &names("abcd"), |lacks| lacks);
        let reports = selected.reports.iter().map(|lacks| lacks.concat());
        (reports.collect(), selected.missing_nodes.concat())
    }

    #[test]
    fn both_sides_of_a_partition_count_once() {
        assert_eq!(
            select(&["bcd", "bcd", "ad", "ad"]),
            (vec!["ad".into(), "bcd".into()], "d".into())
        );
    }

    #[test]
    fn overlapping_reports_are_not_added_up() {
        assert_eq!(
            select(&["a", "b", ""]),
            (vec![String::new()], String::new())
        );
        assert_eq!(select(&["a", "b"]), (vec!["a".into()], "a".into()));
    }
}
