//! Tracks the intended state of the links between zones, and sends it to every reachable node.
//!
//! Each node injects faults into the messages that it sends. A restarted node has forgotten these
//! faults, so the complete state is always sent.
//!
//! Invariant: every injected fault expires soon after the experiment's scheduled end, even if the
//! experiment is no longer running to remove it.

use std::collections::BTreeMap;

use meridian_client::proto::admin::v1 as admin;
use meridian_client::{Admin, Error, NodeAdmin};

use crate::experiments::experiment::Experiment;

/// The fraction of messages that a lossy link drops.
const LOSS_RATE: f64 = 0.25;

/// How much longer than the experiment the injected faults last. This keeps the delays between
/// zones in effect while the final state is verified.
const EXPIRY_MARGIN_MS: u64 = 60_000;

/// The lifetime of the faults of an experiment that can outlast its planned length. Its nodes end with it.
const LOCAL_EXPIRY_MS: u64 = 23 * 3_600_000;

/// The state of the link from one zone to another, in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct ZoneLinkState {
    delay_ms: u64,
    extra_delay_ms: u64,
    /// The number of active partitions on this link. Several faults may partition the same link.
    cuts: u32,
    losses: u32,
}

/// The state of all links between zones.
pub(super) struct ZoneLinks {
    zone_names: Vec<String>,
    by_zone_pair: BTreeMap<(usize, usize), ZoneLinkState>,
    fault_ttl_ms: u64,
}

impl ZoneLinks {
    /// Creates the links between the zones `zone_names`, with the base delays of `experiment`.
    pub(super) fn new(zone_names: Vec<String>, experiment: &Experiment) -> Self {
        let rows = experiment.topology.delays_ms.iter().enumerate();
        let links = rows.flat_map(|(from, row)| {
            let columns = row.iter().enumerate().filter(move |(to, _)| *to != from);
            columns.map(move |(to, delay_ms)| {
                let link = ZoneLinkState {
                    delay_ms: *delay_ms,
                    ..ZoneLinkState::default()
                };
                ((from, to), link)
            })
        });
        Self {
            by_zone_pair: links.collect(),
            zone_names,
            fault_ttl_ms: if experiment.local_setting().is_some() {
                LOCAL_EXPIRY_MS
            } else {
                experiment.length_ms + EXPIRY_MARGIN_MS
            },
        }
    }

    pub(super) fn set_cut(&mut self, links: &[(usize, usize)], is_start: bool) {
        self.update(links, |link| adjust_count(&mut link.cuts, is_start));
    }

    pub(super) fn set_lossy(&mut self, links: &[(usize, usize)], is_start: bool) {
        self.update(links, |link| adjust_count(&mut link.losses, is_start));
    }

    pub(super) fn set_extra_delay(&mut self, links: &[(usize, usize)], by_ms: u64) {
        self.update(links, |link| link.extra_delay_ms = by_ms);
    }

    fn update(&mut self, links: &[(usize, usize)], apply: impl Fn(&mut ZoneLinkState)) {
        for pair in links {
            self.by_zone_pair.entry(*pair).and_modify(&apply);
        }
    }

    /// Clears every injected link fault, and keeps only the experiment's normal delays between
    /// zones.
    pub(super) fn heal(&mut self) {
        for link in self.by_zone_pair.values_mut() {
            *link = ZoneLinkState {
                delay_ms: link.delay_ms,
                ..ZoneLinkState::default()
            };
        }
    }

    /// Sends the state of all links to every node, and returns the names of those that have applied it. A node that is down or paused
    /// receives the state later.
    pub(super) async fn send_to_nodes(&self, admin: &Admin) -> Vec<String> {
        let results = admin.each_node(|node| self.send_to_node(node)).await;
        let applied = results.into_iter().filter(|(_, result)| result.is_ok());
        applied.map(|(node, _)| node.node).collect()
    }

    /// Returns the links between `zone` and all others, in both directions.
    pub(super) fn of_zone(&self, zone: usize) -> Vec<(usize, usize)> {
        let links = self.by_zone_pair.keys().copied();
        links
            .filter(|(from, to)| *from == zone || *to == zone)
            .collect()
    }

    async fn send_to_node(&self, node: NodeAdmin) -> Result<(), Error> {
        let node = node.with_faults_for(self.fault_ttl_ms);
        for ((from, to), link) in &self.by_zone_pair {
            let name = |zone: &usize| self.zone_names.get(*zone).cloned().unwrap_or_default();
            let (from, to) = (name(from), name(to));
            let delay = admin::FaultDelayRequest {
                from: from.clone(),
                to: to.clone(),
                delay_ms: link.delay_ms + link.extra_delay_ms,
                one_way: true,
            };
            node.fault_delay(delay).await?;
            let loss = admin::FaultLossRequest {
                from: from.clone(),
                to: to.clone(),
                probability: match (link.cuts, link.losses) {
                    (0, 0) => 0.0,
                    (0, _) => LOSS_RATE,
                    (_, _) => 1.0,
                },
                one_way: true,
            };
            node.fault_loss(loss).await?;
        }
        Ok(())
    }
}

const fn adjust_count(count: &mut u32, is_start: bool) {
    *count = if is_start {
        count.saturating_add(1)
    } else {
        count.saturating_sub(1)
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_cut_by_two_faults_stays_cut_until_both_end() {
        let zone_names = vec!["a".to_owned(), "b".to_owned()];
        let text = "about = \"\"\nzones = [\"a\", \"b\"]";
        let mut links = ZoneLinks::new(
            zone_names,
            &crate::experiments::file::parse("", text).unwrap(),
        );
        let cuts = |links: &ZoneLinks| links.by_zone_pair[&(0, 1)].cuts;
        links.set_cut(&[(0, 1)], true);
        links.set_cut(&[(0, 1)], true);
        links.set_cut(&[(0, 1)], false);
        assert_eq!(cuts(&links), 1);
        assert_eq!(links.by_zone_pair[&(1, 0)].cuts, 0);
        links.heal();
        assert_eq!(
            (cuts(&links), links.by_zone_pair[&(0, 1)].delay_ms),
            (0, 30)
        );
    }
}
