//! Tests of the health summary. The cluster has the zones `a`, `b` and `c` with two nodes each, and
//! the time is 14:03 UTC.

use super::*;

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

struct Cluster(Vec<pb::StatusResponse>);

fn zone_of(node: &str) -> String {
    node.chars().take(1).collect()
}

impl Cluster {
    fn well() -> Self {
        let peer = |node: &str| pb::PeerStatus {
            node: node.into(),
            zone: zone_of(node),
            ..Default::default()
        };
        let status = |node: &str| pb::StatusResponse {
            node: node.into(),
            zone: zone_of(node),
            serving: true,
            control_leader: "c1".into(),
            peers: NODES
                .into_iter()
                .filter(|other| *other != node)
                .map(peer)
                .collect(),
            ..Default::default()
        };
        Self(NODES.map(status).into())
    }

    /// Applies `change` to the status of every node whose name starts with `prefix`.
    fn with(mut self, who: &str, change: impl Fn(&mut pb::StatusResponse)) -> Self {
        self.0
            .iter_mut()
            .filter(|one| one.node.starts_with(who))
            .for_each(change);
        self
    }

    fn cut(mut self, one: &str, others: &[&str]) -> Self {
        for (listener, silent) in others
            .iter()
            .flat_map(|other| [(one, *other), (*other, one)])
        {
            self = self.with(listener, |status| {
                for peer in status
                    .peers
                    .iter_mut()
                    .filter(|peer| peer.node.starts_with(silent))
                {
                    peer.silent_ms = 60_000;
                }
            });
        }
        self
    }

    fn refusing(self, who: &str) -> Self {
        self.with(who, |status| {
            status.serving = false;
            status.refused.push(pb::Refusal {
                keyspace: "orders".into(),
                ..Default::default()
            });
        })
    }

    fn waiting(self, who: &str, zone: &str, entries: u64) -> Self {
        self.with(who, |status| {
            status.waiting.push(pb::ZoneWaiting {
                zone: zone.into(),
                entries,
                ..Default::default()
            });
        })
    }

    fn without(mut self, who: &str) -> Self {
        self.0.retain(|one| !one.node.starts_with(who));
        self
    }

    #[track_caller]
    fn says(&self, text: &str) -> Headline {
        let keyspace = |(name, mode): (&str, &str)| pb::Keyspace {
            name: name.into(),
            mode: mode.into(),
            policy: (mode == "snapshot").then(|| pb::Policy {
                home: "b".into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let topology = pb::TopologyResponse {
            zones: ["a", "b", "c"]
                .map(|name| pb::Zone {
                    name: name.into(),
                    ..Default::default()
                })
                .into(),
            nodes: NODES
                .map(|name| pb::Node {
                    name: name.into(),
                    zone: zone_of(name),
                    ..Default::default()
                })
                .into(),
            keyspaces: [
                ("carts", "async"),
                ("orders", "sync"),
                ("prices", "snapshot"),
            ]
            .map(keyspace)
            .into(),
            ..Default::default()
        };
        let headline = Headline::of(&topology, &self.0, (14 * 60 + 3) * 60_000);
        assert_eq!(headline.text, text);
        headline
    }
}

fn a_is_cut_off() -> Cluster {
    Cluster::well()
        .cut("a", &["b", "c"])
        .refusing("a")
        .waiting("a1", "b", 23)
        .waiting("a1", "c", 23)
        .waiting("b1", "a", 1)
}

#[test]
fn all_is_well_only_where_all_have_said_so() {
    assert!(
        Cluster::well()
            .says("The cluster is healthy: 6 nodes are serving in 3 zones.")
            .findings
            .is_empty()
    );
    Cluster::well()
        .with("b1", |one| one.cores_silent = true)
        .says(
            "The status request to b1 failed or timed out. It is unknown whether requests to b1 are being served.",
        );
}

#[test]
fn a_zone_that_is_cut_off_is_named_once_with_what_it_refuses_and_what_waits() {
    let headline = a_is_cut_off().says(
        "Zone a has been partitioned from the other zones since 14:02 UTC. Keyspace orders rejects \
        writes in a. Other requests are served normally. 24 writes are waiting to be replicated.",
    );
    assert_eq!(headline.findings.len(), 1);
}

#[test]
fn a_zone_that_nobody_reaches_may_be_lost() {
    let headline = a_is_cut_off().without("a").says("Zone a has been down or partitioned since 14:02 UTC. Keyspace orders rejects \
        writes in a. Other requests are served normally. At least 1 write is waiting to be replicated.");
    assert_eq!(
        headline.findings[0].command.as_deref(),
        Some("kv zone retire a")
    );
}

#[test]
fn no_zone_is_retired_without_a_control_quorum() {
    let cluster = a_is_cut_off()
        .without("a")
        .with("c1", |one| one.control_leader.clear());
    let headline = cluster.says("Zone a has been down or partitioned since 14:02 UTC. Keyspace orders rejects \
        writes in a. Other requests are served normally. At least 1 write is waiting to be replicated.");
    assert_eq!(headline.findings[0].command, None);
    assert!(headline.findings[0].advice.contains("has no quorum"));
}

#[test]
fn the_promotion_names_a_mirror_that_responds() {
    Cluster::well().cut("b", &["a", "c"]).without("b").says(
        "Zone b has been down or partitioned since 14:02 UTC. Keyspace orders rejects writes in b. Keyspace prices has an \
        unreachable home (primary) zone. To accept writes in another zone, promote that zone's read-only mirror (kv promote \
        prices --zone a --force). Other requests are served normally.",
    );
}

#[test]
fn who_is_cut_off_says_nothing_of_the_others_and_retires_none() {
    let headline = a_is_cut_off().without("b").without("c").says("Zone a has been partitioned from the other zones since 14:02 UTC. \
        Keyspace orders rejects writes in a. It is unknown whether requests to b and c are being served. At least 23 writes are \
        waiting to be replicated.");
    assert!(headline.findings.iter().all(|one| one.command.is_none()));
}

#[test]
fn what_is_slow_is_not_cut() {
    Cluster::well().without("c").says(
        "The status request to c failed or timed out. It is unknown whether requests to c are being served.",
    );
    Cluster::well()
        .with("a1", |one| one.peers[1].overdue = true)
        .says("Heartbeats from b1 are late. Some requests may be delayed.");
}

#[test]
fn less_than_a_zone_is_named_as_what_it_is() {
    Cluster::well()
        .cut("a", &["c"])
        .says("The network link between zones a and c has been down since 14:02 UTC. Reads and writes are served normally.");
    Cluster::well()
        .cut("b2", &[""])
        .without("b2")
        .says("Node b2 in zone b has been down or partitioned since 14:02 UTC. Other requests are served normally.");
    Cluster::well()
        .cut("a1", &["b", "c"])
        .says("Node a1 receives no messages from b1, b2, c1 and c2. Reads and writes are served normally.");
}

#[test]
fn an_unavailable_mirror_rejects_reads_and_an_unavailable_home_rejects_writes() {
    for (down, survivor, effect) in [("a2", "a1", "reads in a"), ("b2", "b1", "writes in b")] {
        let cluster = Cluster::well().cut(down, &[""]).without(down);
        let cluster = cluster.with(survivor, |status| {
            status.refused.push(pb::Refusal {
                keyspace: "prices".into(),
                ..Default::default()
            });
        });
        let zone = zone_of(down);
        cluster.says(&format!("Node {down} in zone {zone} has been down or partitioned since 14:02 UTC. Keyspace prices rejects \
            {effect}. Other requests are served normally."));
    }
}

#[test]
fn the_worst_comes_first() {
    let clock = pb::ClockStatus {
        node: "a1".into(),
        ..Default::default()
    };
    let cluster = Cluster::well()
        .with("", |one| one.clocks_apart.push(clock.clone()))
        .with("c1", |one| one.disk = "full".into());
    cluster.says(
        "The disk of node c1 is full. Puts may be rejected. Other requests are served normally.",
    );
    let headline = cluster
        .refusing("")
        .says("The disk of node c1 is full. Keyspace orders rejects writes in all zones. Other requests are served normally.");
    assert_eq!(headline.findings.len(), 2);
}

#[test]
fn another_day_has_its_date_and_many_names_their_number() {
    assert_eq!(words::moment(60_000, words::DAY_MS), "1970-01-01 00:01 UTC");
    assert_eq!(words::listed(&NODES), "a1, a2, b1 and 3 more");
}

#[test]
fn a_node_with_damaged_values_is_named() {
    let cluster = Cluster::well().with("b2", |one| one.damaged_records = 2);
    let headline =
        cluster.says("Node b2 has damaged values on disk. Reads and writes are served normally.");
    assert_eq!(headline.findings.len(), 1);
}
