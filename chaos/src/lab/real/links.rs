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

use crate::lab::experiment::Experiment;

/// The fraction of messages that a lossy link drops.
const LOSS: f64 = 0.25;

/// How much longer than the experiment the injected faults last. This keeps the delays between
/// zones in effect while the final state is verified.
const LONGER_MS: u64 = 60_000;

/// The state of the link from one zone to another, in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Link {
    delay_ms: u64,
    slower_ms: u64,
    /// The number of active partitions on this link. Several faults may partition the same link.
    cuts: u32,
    losses: u32,
}

/// The state of all links between zones.
pub(super) struct Links {
    names: Vec<String>,
    all: BTreeMap<(usize, usize), Link>,
    for_ms: u64,
}

impl Links {
    /// Creates the links between the zones `zone_names`, with the base delays of `experiment`.
    pub(super) fn new(names: Vec<String>, experiment: &Experiment) -> Self {
        let rows = experiment.place.delays_ms.iter().enumerate();
        let links = rows.flat_map(|(from, row)| {
            let columns = row.iter().enumerate().filter(move |(to, _)| *to != from);
            columns.map(move |(to, delay_ms)| {
                let link = Link {
                    delay_ms: *delay_ms,
                    ..Link::default()
                };
                ((from, to), link)
            })
        });
        Self {
            all: links.collect(),
            names,
            for_ms: experiment.length_ms + LONGER_MS,
        }
    }

    pub(super) fn cut(&mut self, links: &[(usize, usize)], begins: bool) {
        self.change(links, |link| count(&mut link.cuts, begins));
    }

    pub(super) fn lose(&mut self, links: &[(usize, usize)], begins: bool) {
        self.change(links, |link| count(&mut link.losses, begins));
    }

    pub(super) fn slow(&mut self, links: &[(usize, usize)], by_ms: u64) {
        self.change(links, |link| link.slower_ms = by_ms);
    }

    fn change(&mut self, links: &[(usize, usize)], act: impl Fn(&mut Link)) {
        for pair in links {
            self.all.entry(*pair).and_modify(&act);
        }
    }

    /// Clears every fault and keeps only the base delays.
    pub(super) fn heal(&mut self) {
        for link in self.all.values_mut() {
            *link = Link {
                delay_ms: link.delay_ms,
                ..Link::default()
            };
        }
    }

    /// Sends the state of all links to every node that responds.
    pub(super) async fn tell(&self, admin: &Admin) {
        // Errors are ignored: a node that is down or paused receives the state later.
        drop(admin.each_node(|node| self.tell_node(node)).await);
    }

    async fn tell_node(&self, node: NodeAdmin) -> Result<(), Error> {
        let node = node.with_faults_for(self.for_ms);
        for ((from, to), link) in &self.all {
            let name = |zone: &usize| self.names.get(*zone).cloned().unwrap_or_default();
            let (from, to) = (name(from), name(to));
            let delay = admin::FaultDelayRequest {
                from: from.clone(),
                to: to.clone(),
                delay_ms: link.delay_ms + link.slower_ms,
                one_way: true,
            };
            node.fault_delay(delay).await?;
            let loss = admin::FaultLossRequest {
                from: from.clone(),
                to: to.clone(),
                probability: match (link.cuts, link.losses) {
                    (0, 0) => 0.0,
                    (0, _) => LOSS,
                    (_, _) => 1.0,
                },
                one_way: true,
            };
            node.fault_loss(loss).await?;
        }
        Ok(())
    }
}

const fn count(count: &mut u32, begins: bool) {
    *count = if begins {
        count.saturating_add(1)
    } else {
        count.saturating_sub(1)
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_two_faults_cut_is_whole_when_both_are_over() {
        let names = vec!["a".to_owned(), "b".to_owned()];
        let text = "about = \"\"\nzones = [\"a\", \"b\"]";
        let mut links = Links::new(names, &crate::lab::file::read("", text).unwrap());
        let cuts = |links: &Links| links.all[&(0, 1)].cuts;
        links.cut(&[(0, 1)], true);
        links.cut(&[(0, 1)], true);
        links.cut(&[(0, 1)], false);
        assert_eq!(cuts(&links), 1);
        assert_eq!(links.all[&(1, 0)].cuts, 0);
        links.heal();
        assert_eq!((cuts(&links), links.all[&(0, 1)].delay_ms), (0, 30));
    }
}
