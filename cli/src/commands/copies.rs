//! Determines whether every shard has all of its replicas, by combining the reports of all nodes
//! (`Copies` in `admin.v1`).
//!
//! `kv health`, `kv node settle` and `kv node drain` rely on this check.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_client::proto::admin::v1 as wire;
use meridian_client::{Admin, Error, NodeAdmin};

/// The state of the cluster's replicas, aggregated from the reports of all nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Copies {
    silent: Vec<String>,
    strangers: Vec<String>,
    late: Vec<String>,
    /// Number of missing or incomplete replicas, keyed by zone, node and keyspace.
    missing: BTreeMap<(String, String, String), u32>,
    /// The nodes in `missing` that the shard leaders cannot reach. Their replicas may in fact be
    /// complete.
    unheard: BTreeSet<String>,
    leaderless: u32,
    /// Number of shards that would not survive the loss of one more disk.
    fragile: u32,
    /// Nodes that responded without a replica report, as nodes of an earlier release do.
    untold: Vec<String>,
}

/// Maximum number of times to query the nodes. One query that finds every replica complete is
/// enough. The retries keep a write that is still being replicated from making a replica appear
/// incomplete.
const LOOKS: u32 = 3;

const PAUSE: Duration = Duration::from_millis(200);

/// Queries the nodes up to `ATTEMPTS_MAX` times. Returns the first result in which all replicas are
/// complete, or else the last result.
pub(super) async fn look(admin: &Admin) -> Result<Copies, Error> {
    let mut copies = ask(admin).await?;
    for _ in 1..LOOKS {
        if copies.are_there() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
        copies = ask(admin).await?;
    }
    Ok(copies)
}

/// Refreshes the node list and queries every node once.
pub(super) async fn ask(admin: &Admin) -> Result<Copies, Error> {
    admin.refresh().await?;
    let ask = |node: NodeAdmin| async move { node.status(wire::StatusRequest {}).await };
    let answers = admin.each_node(ask).await;
    let answers = answers.iter();
    Ok(Copies::of(answers.map(|(node, answer)| {
        (node.node.as_str(), answer.as_ref().ok())
    })))
}

impl Copies {
    /// Aggregates the status responses, given by node name. `None` means that the node did not
    /// respond.
    pub(super) fn of<'a>(
        answers: impl Iterator<Item = (&'a str, Option<&'a wire::StatusResponse>)>,
    ) -> Self {
        let mut all = Self::default();
        let mut told: Vec<(&str, &wire::Copies)> = Vec::new();
        let mut unheard = BTreeSet::new();
        for (node, answer) in answers {
            let name = node.to_owned();
            unheard.extend(answer.into_iter().flat_map(unheard_of));
            match answer.map(|status| &status.copies) {
                None => all.silent.push(name),
                Some(None) => all.untold.push(name),
                Some(Some(copies)) if copies.revision == 0 => all.strangers.push(name),
                Some(Some(copies)) => told.push((node, copies)),
            }
        }
        all.add_up(&told);
        all.unheard = unheard;
        all
    }

    fn add_up(&mut self, told: &[(&str, &wire::Copies)]) {
        let newest = told.iter().max_by_key(|(_, copies)| copies.revision);
        let Some((_, newest)) = newest else {
            return;
        };
        let late = told
            .iter()
            .filter(|(_, copies)| copies.revision < newest.revision);
        self.late = late.map(|(node, _)| (*node).to_owned()).collect();
        for missing in told.iter().flat_map(|(_, copies)| &copies.missing) {
            let (zone, node) = (missing.zone.clone(), missing.node.clone());
            let of = self.missing.entry((zone, node, missing.keyspace.clone()));
            *of.or_default() += missing.copies;
        }
        self.fragile = told.iter().map(|(_, copies)| copies.fragile).sum();
        // The number of leaderless groups is known only if every node has reported how many groups
        // it leads.
        if self.untold.is_empty() && self.silent.is_empty() {
            let led: u32 = told.iter().map(|(_, copies)| copies.led).sum();
            self.leaderless = newest.wanted.saturating_sub(led);
        }
    }

    /// Returns whether every replica is complete, as far as the nodes' reports indicate.
    pub(super) fn are_there(&self) -> bool {
        self.left() == 0
    }

    /// Returns the number of outstanding problems: missing replicas, leaderless groups, and nodes
    /// that are unresponsive, have not joined or have an outdated catalog.
    pub(super) fn left(&self) -> u32 {
        let nodes = self.silent.len() + self.strangers.len() + self.late.len();
        let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
        let missing: u32 = self.missing.values().sum();
        missing
            .saturating_add(self.leaderless)
            .saturating_add(nodes)
    }

    /// Returns the number of shards for which no disk may be replaced yet, even though they have
    /// all their replicas.
    pub(super) const fn fragile(&self) -> u32 {
        self.fragile
    }

    /// Returns a warning about the fragile shards that includes the remedy, or `None` if no shard
    /// is fragile.
    pub(super) fn fragility(&self) -> Option<String> {
        let count = self.fragile;
        (count > 0).then(|| {
            format!(
                "do not replace any disk yet. Some shards ({count} in total) would be permanently unavailable after one \
                 more disk loss. They cannot regain their fault tolerance until the cluster upgrade is complete. Run `kv \
                 upgrade finish` first"
            )
        })
    }

    /// Returns the number of missing or incomplete replicas on `node`.
    pub(super) fn missing_on(&self, node: &str) -> u32 {
        let own = self.missing.iter().filter(|((_, of, _), _)| of == node);
        own.map(|(_, copies)| copies).sum()
    }

    /// Describes the missing replicas that make it unsafe to restart `node` in `zone`, with one
    /// line per node.
    ///
    /// These are the replicas on other nodes whose shards may also have a replica on `node`: those
    /// in the same zone, and those of the keyspaces listed in `sync`.
    pub(super) fn needed_beside(&self, zone: &str, node: &str, sync: &[&str]) -> Vec<String> {
        let mut lacking: BTreeMap<&str, u32> = BTreeMap::new();
        for ((of_zone, of, keyspace), copies) in &self.missing {
            let is_beside =
                of_zone == zone && !keyspace.is_empty() || sync.contains(&keyspace.as_str());
            if of != node && is_beside {
                *lacking.entry(of).or_default() += copies;
            }
        }
        lacking
            .into_iter()
            .map(|(node, copies)| lacks(node, copies))
            .collect()
    }

    /// Describes every outstanding problem, with a remedy if waiting will not resolve the problem.
    pub(super) fn reasons(&self) -> Vec<String> {
        let silent = self.silent.iter().map(|node| {
            format!(
                "node {node} is unreachable: start it. If its disk is lost, start it with an empty data directory: kv-node --join \
                 PEER_ADDRESS --node {node} --data DIRECTORY"
            )
        });
        let strangers = self.strangers.iter();
        let strangers = strangers.map(|node| format!("node {node} has not joined the cluster yet"));
        silent.chain(strangers).chain(self.lacking()).collect()
    }

    /// Describes the problems that the responding nodes report: missing replicas, leaderless shards
    /// and outdated catalogs.
    pub(super) fn lacking(&self) -> Vec<String> {
        let late = self.late.iter();
        let late =
            late.map(|node| format!("node {node} has not received the latest cluster metadata"));
        let nodes: BTreeMap<&str, u32> = self
            .missing
            .keys()
            .map(|(_, node, _)| (node.as_str(), self.missing_on(node)))
            .collect();
        let missing = nodes.into_iter().map(|(node, copies)| {
            if self.unheard.contains(node) {
                format!("shard leaders cannot reach node {node}, so {copies} of its replicas may be out of date")
            } else {
                lacks(node, copies)
            }
        });
        let leaderless = (self.leaderless > 0).then(|| {
            format!(
                "shards without a leader: {} (see kv status)",
                self.leaderless
            )
        });
        missing.chain(leaderless).chain(late).collect()
    }

    /// Returns a note that lists the nodes whose replicas could not be checked, if there are any.
    pub(super) fn untold(&self) -> Option<String> {
        let nodes = self.untold.join(", ");
        (!nodes.is_empty()).then(|| {
            format!(
                "cannot verify that these nodes have all their shard data, because they did not report the state of their \
                 replicas: {nodes}. Either they run a release that is too old to report it, or one of their shard threads \
                 did not respond"
            )
        })
    }
}

/// Returns the nodes that `status` reports both as missing replicas and as unreachable.
fn unheard_of(status: &wire::StatusResponse) -> impl Iterator<Item = String> {
    let missing = status.copies.iter().flat_map(|copies| &copies.missing);
    let is_silent = |node: &str| {
        let mut peers = status.peers.iter();
        let peer = peers.find(|peer| peer.node == node);
        peer.is_some_and(|peer| peer.silent_ms > 0 || !peer.connected)
    };
    let unheard = missing.filter(move |missing| is_silent(&missing.node));
    unheard.map(|missing| missing.node.clone())
}

fn lacks(node: &str, copies: u32) -> String {
    format!("missing or incomplete shard replicas on node {node}: {copies}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(revision: u64, led: u32, missing: &[(&str, u32)]) -> wire::StatusResponse {
        let missing = missing.iter().map(|(node, copies)| wire::MissingCopies {
            keyspace: "k".to_owned(),
            zone: "a".to_owned(),
            node: (*node).to_owned(),
            copies: *copies,
        });
        wire::StatusResponse {
            copies: Some(wire::Copies {
                revision,
                wanted: 4,
                led,
                missing: missing.collect(),
                fragile: 0,
            }),
            ..wire::StatusResponse::default()
        }
    }

    fn judge(answers: &[Option<wire::StatusResponse>]) -> Copies {
        let names = ["n1", "n2", "n3"];
        Copies::of(names.into_iter().zip(answers.iter().map(Option::as_ref)))
    }

    #[test]
    fn all_is_there_once_all_nodes_say_so_by_one_catalog() {
        let well = || Some(status(7, 2, &[]));
        let copies = judge(&[well(), well(), Some(status(7, 0, &[]))]);
        assert!(copies.are_there() && copies.reasons().is_empty());
        let late = judge(&[well(), well(), Some(status(6, 0, &[]))]);
        assert_eq!(
            late.reasons(),
            ["node n3 has not received the latest cluster metadata"]
        );
    }

    #[test]
    fn an_empty_node_is_named_before_and_after_it_is_let_in() {
        let well = || Some(status(7, 2, &[]));
        let new = judge(&[well(), well(), Some(status(0, 0, &[]))]);
        assert_eq!(new.reasons(), ["node n3 has not joined the cluster yet"]);
        let filling = judge(&[Some(status(7, 4, &[("n3", 4)])), Some(status(7, 0, &[]))]);
        assert_eq!(filling.missing_on("n3"), 4);
        assert_eq!(
            filling.reasons(),
            ["missing or incomplete shard replicas on node n3: 4"]
        );
    }

    #[test]
    fn a_node_that_is_not_heard_is_not_said_to_lack_what_it_may_have() {
        let mut leader = status(7, 4, &[("n2", 4)]);
        leader.peers = vec![wire::PeerStatus {
            node: "n2".to_owned(),
            connected: true,
            silent_ms: 6_000,
            ..wire::PeerStatus::default()
        }];
        let copies = judge(&[Some(leader), Some(status(7, 0, &[]))]);
        assert_eq!(copies.missing_on("n2"), 4);
        assert_eq!(
            copies.reasons(),
            ["shard leaders cannot reach node n2, so 4 of its replicas may be out of date"]
        );
    }

    #[test]
    fn who_is_silent_or_leads_nothing_leaves_it_open() {
        let well = || Some(status(7, 2, &[]));
        assert!(!judge(&[well(), well(), None]).are_there());
        let leaderless = judge(&[well(), Some(status(7, 0, &[]))]);
        assert_eq!(
            leaderless.reasons(),
            ["shards without a leader: 2 (see kv status)"]
        );
    }

    #[test]
    fn a_disk_that_cannot_be_replaced_yet_keeps_no_node_from_being_restarted() {
        let mut fragile = status(7, 4, &[]);
        fragile.copies.as_mut().unwrap().fragile = 3;
        let copies = judge(&[
            Some(fragile),
            Some(status(7, 0, &[])),
            Some(status(7, 0, &[])),
        ]);
        assert!(copies.are_there() && copies.reasons().is_empty());
        assert_eq!(copies.fragile(), 3);
        let told = copies.fragility().unwrap();
        assert!(told.contains("kv upgrade finish"), "{told}");
    }

    #[test]
    fn nodes_of_an_earlier_release_are_named_and_hold_nobody_up() {
        let old = Some(wire::StatusResponse::default());
        let copies = judge(&[Some(status(7, 2, &[])), old]);
        assert!(copies.are_there());
        assert!(
            copies
                .untold()
                .is_some_and(|line| line.contains("replicas: n2. "))
        );
    }

    #[test]
    fn a_node_can_be_restarted_while_only_other_zones_lack_something() {
        let copies = judge(&[Some(status(7, 4, &[("n3", 4)]))]);
        assert_eq!(copies.needed_beside("a", "n1", &[]).len(), 1);
        assert!(copies.needed_beside("a", "n3", &[]).is_empty());
        assert!(copies.needed_beside("b", "n9", &[]).is_empty());
        assert_eq!(copies.needed_beside("b", "n9", &["k"]).len(), 1);
    }
}
