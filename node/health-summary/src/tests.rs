//! Tests of the health summary. The cluster has the zones `a`, `b` and `c` with two nodes each, and
//! the time is 14:03 UTC.

use super::*;

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

struct ClusterStatuses(Vec<pb::StatusResponse>);

fn zone_of(node: &str) -> String {
    node.chars().take(1).collect()
}

impl ClusterStatuses {
    fn healthy() -> Self {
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
    fn with(mut self, prefix: &str, change: impl Fn(&mut pb::StatusResponse)) -> Self {
        self.0
            .iter_mut()
            .filter(|status| status.node.starts_with(prefix))
            .for_each(change);
        self
    }

    fn partition(mut self, prefix: &str, others: &[&str]) -> Self {
        for (observer, target) in others
            .iter()
            .flat_map(|other| [(prefix, *other), (*other, prefix)])
        {
            self = self.with(observer, |status| {
                for peer in status
                    .peers
                    .iter_mut()
                    .filter(|peer| peer.node.starts_with(target))
                {
                    peer.silent_ms = 60_000;
                }
            });
        }
        self
    }

    fn rejecting(self, prefix: &str) -> Self {
        self.with(prefix, |status| {
            status.serving = false;
            status.refused.push(pb::Refusal {
                keyspace: "orders".into(),
                ..Default::default()
            });
        })
    }

    fn with_backlog(self, prefix: &str, zone: &str, entries: u64) -> Self {
        self.with(prefix, |status| {
            status.waiting.push(pb::ZoneWaiting {
                zone: zone.into(),
                entries,
                ..Default::default()
            });
        })
    }

    fn without(mut self, prefix: &str) -> Self {
        self.0.retain(|status| !status.node.starts_with(prefix));
        self
    }

    #[track_caller]
    fn expect_text(&self, text: &str) -> HealthSummary {
        let summary = self.summary(|_| {});
        assert_eq!(summary.text, text);
        summary
    }

    /// Returns the summary after `change` has been applied to the topology's record of node `a1`.
    fn summary(&self, change: impl Fn(&mut pb::Node)) -> HealthSummary {
        self.summary_with(|topology| change(&mut topology.nodes[0]))
    }

    /// Returns the summary after `change` has been applied to the topology.
    fn summary_with(&self, change: impl Fn(&mut pb::TopologyResponse)) -> HealthSummary {
        let keyspace = |(name, mode): (&str, &str)| pb::Keyspace {
            name: name.into(),
            mode: mode.into(),
            policy: (mode == "snapshot").then(|| pb::Policy {
                home: "b".into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let mut topology = pb::TopologyResponse {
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
        change(&mut topology);
        HealthSummary::new(&topology, &self.0, (14 * 60 + 3) * 60_000)
    }
}

fn zone_a_partitioned() -> ClusterStatuses {
    ClusterStatuses::healthy()
        .partition("a", &["b", "c"])
        .rejecting("a")
        .with_backlog("a1", "b", 23)
        .with_backlog("a1", "c", 23)
        .with_backlog("b1", "a", 1)
}

#[test]
fn cluster_is_healthy_only_if_every_node_responded() {
    assert!(
        ClusterStatuses::healthy()
            .expect_text("The cluster is healthy: 6 nodes are serving in 3 zones.")
            .findings
            .is_empty()
    );
    ClusterStatuses::healthy()
        .with("b1", |status| status.cores_silent = true)
        .expect_text(
            "The status request to b1 failed or timed out. It is unknown whether requests to b1 are being served.",
        );
}

#[test]
fn partitioned_zone_is_reported_once_with_its_rejections_and_backlog() {
    let summary = zone_a_partitioned().expect_text(
        "Zone a has been partitioned from the other zones since 14:02 UTC. Keyspace orders rejects \
        writes in a. Other requests are served normally. 24 writes are waiting to be replicated.",
    );
    assert_eq!(summary.findings.len(), 1);
}

#[test]
fn unreachable_zone_gets_the_suggestion_to_retire_it() {
    let summary = zone_a_partitioned().without("a").expect_text("Zone a has been down or partitioned since 14:02 UTC. Keyspace orders rejects \
        reads and writes in a. Other requests are served normally. At least 1 write is waiting to be replicated.");
    assert_eq!(
        summary.findings[0].command.as_deref(),
        Some("kv zone retire a")
    );
    assert_eq!(summary.findings[0].runbook.unwrap().section, "lost-zone");
}

#[test]
fn retirement_is_not_suggested_without_a_control_quorum() {
    let cluster = zone_a_partitioned()
        .without("a")
        .with("c1", |status| status.control_leader.clear());
    let summary = cluster.expect_text("Zone a has been down or partitioned since 14:02 UTC. Keyspace orders rejects \
        reads and writes in a. Other requests are served normally. At least 1 write is waiting to be replicated.");
    assert_eq!(summary.findings[0].command, None);
    assert!(summary.findings[0].advice.contains("has no quorum"));
}

#[test]
fn suggested_promotion_names_a_mirror_that_responds() {
    ClusterStatuses::healthy().partition("b", &["a", "c"]).without("b").expect_text(
        "Zone b has been down or partitioned since 14:02 UTC. Keyspace orders rejects reads and writes in b. Keyspace prices has an \
        unreachable home (primary) zone. To accept writes in another zone, promote that zone's read-only mirror (kv promote \
        prices --zone a --force). Other requests are served normally.",
    );
}

#[test]
fn isolated_zone_reports_other_zones_as_unknown_and_suggests_no_retirement() {
    let summary = zone_a_partitioned().without("b").without("c").expect_text("Zones b and c have been down or unreachable from zone a since 14:02 UTC. \
        Keyspace orders rejects writes in a. It is unknown whether requests to b and c are being served. At least 23 writes are \
        waiting to be replicated.");
    assert!(
        summary
            .findings
            .iter()
            .all(|status| status.command.is_none())
    );
}

#[test]
fn slow_node_is_not_reported_as_partitioned() {
    ClusterStatuses::healthy().without("c").expect_text(
        "The status request to c failed or timed out. It is unknown whether requests to c are being served.",
    );
    ClusterStatuses::healthy()
        .with("a1", |status| status.peers[1].overdue = true)
        .expect_text("Heartbeats from b1 are late. Some requests may be delayed.");
}

#[test]
fn link_and_node_failures_are_not_reported_as_zone_failures() {
    ClusterStatuses::healthy()
        .partition("a", &["c"])
        .expect_text("The network link between zones a and c has been down since 14:02 UTC, and their messages pass through b. Reads and writes are served normally.");
    ClusterStatuses::healthy()
        .partition("b2", &[""])
        .without("b2")
        .expect_text("Node b2 in zone b has been down or partitioned since 14:02 UTC. Other requests are served normally.");
    ClusterStatuses::healthy()
        .partition("a1", &["b", "c"])
        .expect_text("Node a1 receives no messages from b1, b2, c1 and c2. Reads and writes are served normally.");
}

#[test]
fn unavailable_mirror_rejects_reads_and_unavailable_home_rejects_writes() {
    for (down, survivor, effect) in [("a2", "a1", "reads in a"), ("b2", "b1", "writes in b")] {
        let cluster = ClusterStatuses::healthy()
            .partition(down, &[""])
            .without(down);
        let cluster = cluster.with(survivor, |status| {
            status.refused.push(pb::Refusal {
                keyspace: "prices".into(),
                ..Default::default()
            });
        });
        let zone = zone_of(down);
        cluster.expect_text(&format!("Node {down} in zone {zone} has been down or partitioned since 14:02 UTC. Keyspace prices rejects \
            {effect}. Other requests are served normally."));
    }
}

#[test]
fn most_severe_finding_comes_first() {
    let clock = pb::ClockStatus {
        node: "a1".into(),
        ..Default::default()
    };
    let cluster = ClusterStatuses::healthy()
        .with("", |status| status.clocks_apart.push(clock.clone()))
        .with("c1", |status| status.disk = "full".into());
    cluster.expect_text(
        "The disk of node c1 is full. Puts may be rejected. Other requests are served normally.",
    );
    let summary = cluster
        .rejecting("")
        .expect_text("The disk of node c1 is full. Keyspace orders rejects writes in all zones. Other requests are served normally.");
    assert_eq!(summary.findings.len(), 2);
}

#[test]
fn time_on_another_day_includes_the_date_and_long_lists_are_shortened() {
    assert_eq!(
        format::format_time(60_000, format::DAY_MS),
        "1970-01-01 00:01 UTC"
    );
    assert_eq!(format::join_names(&NODES), "a1, a2, b1 and 3 more");
}

#[test]
fn node_with_damaged_values_is_reported() {
    let cluster = ClusterStatuses::healthy().with("b2", |status| status.damaged_records = 2);
    let summary = cluster
        .expect_text("Node b2 has damaged values on disk. Reads and writes are served normally.");
    assert_eq!(summary.findings.len(), 1);
}

#[test]
fn stale_mirror_is_reported_once_per_zone_and_not_as_normal_service() {
    let stale = |age_ms| {
        move |status: &mut pb::StatusResponse| {
            status.stale_mirrors = vec![pb::StaleMirror {
                keyspace: "prices".into(),
                age_ms,
                interval_ms: 2_000,
            }];
        }
    };
    let statuses = ClusterStatuses::healthy()
        .with("a1", stale(215_000))
        .with("a2", stale(216_000));
    let summary = statuses.expect_text(
        "The mirror of keyspace prices in zone a is stale: its data is 216 s old. Keyspace prices serves stale data from a mirror. \
         Other requests are served normally.",
    );
    assert_eq!(summary.findings.len(), 1);
}

fn first_node_down() -> ClusterStatuses {
    let others = ["a2", "b", "c"];
    ClusterStatuses::healthy()
        .partition("a1", &others)
        .without("a1")
}

fn mark_dead(pending: u32, without_spare: u32, without_quorum: u32) -> impl Fn(&mut pb::Node) {
    move |node| {
        node.replacement = Some(pb::NodeReplacement {
            pending,
            without_spare,
            without_quorum,
        });
    }
}

#[test]
fn dead_node_is_reported_with_the_progress_of_its_replacement() {
    for (counts, severity, text) in [
        ((3, 0, 0), Severity::Bad, "with 3 replicas left to move"),
        (
            (0, 1, 0),
            Severity::Bad,
            "Zone a has no spare node for 1 replica.",
        ),
        ((0, 0, 2), Severity::Bad, "2 replicas cannot be replaced"),
        (
            (0, 0, 0),
            Severity::Warn,
            "All its replicas have been replaced",
        ),
    ] {
        let summary = first_node_down().summary(mark_dead(counts.0, counts.1, counts.2));
        assert_eq!(summary.severity, severity, "{}", summary.text);
        assert!(summary.text.contains(text), "{}", summary.text);
    }
}

#[test]
fn hold_is_reported_with_its_end_and_a_returned_node_is_not_called_healthy() {
    let held = first_node_down().summary(|node| node.held_until_ms = 15 * 3_600_000);
    assert!(
        held.findings[0]
            .advice
            .contains("not replaced before 15:00 UTC")
    );
    let returned = ClusterStatuses::healthy().summary(mark_dead(0, 0, 0));
    assert_eq!(returned.severity, Severity::Warn);
    assert_eq!(
        returned.findings[0].command.as_deref(),
        Some("kv node resume a1")
    );
}

#[test]
fn scrub_findings_and_blocked_rebuilds_are_reported() {
    let first_finding = |scrub: pb::ScrubStatus| {
        let cluster =
            ClusterStatuses::healthy().with("b2", |status| status.scrub = Some(scrub.clone()));
        cluster.summary(|_| {}).findings.into_iter().next()
    };
    assert_eq!(first_finding(pb::ScrubStatus::default()), None);
    let blocked = first_finding(pb::ScrubStatus {
        store_damage: "bad block".into(),
        rebuild_obstacle: "node b1 is being rebuilt".into(),
        ..Default::default()
    });
    assert!(blocked.unwrap().advice.contains("node b1 is being rebuilt"));
    let outvoted = first_finding(pb::ScrubStatus {
        mismatches: vec![pb::ShardMismatch {
            outvoted: true,
            ..Default::default()
        }],
        ..Default::default()
    });
    assert_eq!(
        outvoted.unwrap().command.as_deref(),
        Some("kv node rebuild b2")
    );
    let overdue = first_finding(pb::ScrubStatus {
        overdue: true,
        ..Default::default()
    });
    assert_eq!(overdue.unwrap().what, "The scrub of node b2 is overdue");
}

/// Makes zone `c` the witness of the keyspace `orders`.
fn add_witness(topology: &mut pb::TopologyResponse) {
    topology.zones[2].witness = true;
    topology.keyspaces[1].policy = Some(pb::Policy {
        witness: "c".into(),
        ..Default::default()
    });
}

#[test]
fn unreachable_witness_is_reported_with_the_lost_fault_tolerance() {
    let statuses =
        ClusterStatuses::healthy().with("", |status| status.control_leader = "a1".into());
    let summary = statuses
        .partition("c", &["a", "b"])
        .without("c")
        .summary_with(add_witness);
    assert!(
        summary.text.starts_with("The witness c has been down"),
        "{}",
        summary.text
    );
    assert!(!summary.text.contains("rejects"), "{}", summary.text);
    let advice = &summary.findings[0].advice;
    assert!(advice.starts_with("Keyspace orders no longer survives the loss of another zone. The cluster metadata needs all of a and b."), "{advice}");
}

#[test]
fn witness_log_is_reported_only_while_it_is_in_use() {
    let reported = |witness_log_percent| {
        let keyspace = pb::KeyspaceStatus {
            keyspace: Some(pb::Keyspace::default()),
            witness_log_percent,
            ..Default::default()
        };
        let statuses =
            ClusterStatuses::healthy().with("a1", |status| status.keyspaces.push(keyspace.clone()));
        statuses
            .summary_with(add_witness)
            .findings
            .iter()
            .any(|finding| {
                finding.what == "Keyspace orders commits with the witness c, whose log is 12 % full"
            })
    };
    assert_eq!((reported(Some(12)), reported(None)), (true, false));
}

fn with_catch_up(gain_bytes_per_s: i64) -> ClusterStatuses {
    ClusterStatuses::healthy().with("a", |status| {
        status.catch_ups.push(pb::CatchUp {
            keyspace: "orders".into(),
            zone: "c".into(),
            method: "backlog".into(),
            remaining_bytes: 3 << 28,
            gain_bytes_per_s,
            eta_ms: (gain_bytes_per_s > 0).then_some(192_000),
            not_gaining: gain_bytes_per_s <= 0,
            ..Default::default()
        });
    })
}

#[test]
fn catch_up_is_summed_over_its_senders_and_is_a_finding_only_if_it_is_not_gaining() {
    let gaining = with_catch_up(4 << 20);
    assert_eq!(
        CatchUpSummary::list(&gaining.0)[0].line(),
        "catch-up of zone c in keyspace orders by backlog: 1.5 GiB left, gaining 8.0 MiB/s, about 3m 12s"
    );
    assert_eq!(gaining.summary_with(|_| {}).severity, Severity::Well);

    let losing = with_catch_up(-512);
    assert!(
        CatchUpSummary::list(&losing.0)[0]
            .line()
            .ends_with("losing 1.0 KiB/s, not catching up")
    );
    assert_eq!(
        losing.summary_with(|_| {}).findings[0].what,
        "The catch-up of zone c in keyspace orders is not gaining, with 1.5 GiB left"
    );
}

#[test]
fn replica_that_was_erased_for_a_snapshot_is_a_finding() {
    let statuses = ClusterStatuses::healthy().with("b1", |status| {
        status.keyspaces.push(pb::KeyspaceStatus {
            erased_replicas: 2,
            ..Default::default()
        });
    });
    assert_eq!(
        statuses.summary_with(|_| {}).findings[0].what,
        "Node b1 has erased 2 replicas to make room for a snapshot"
    );
}

#[test]
fn cut_link_names_the_zone_that_relays_and_leaves_mirrors_current() {
    ClusterStatuses::healthy().partition("a", &["b"]).expect_text(
        "The network link between zones a and b has been down since 14:02 UTC, and their messages pass through c. Reads and writes \
        are served normally.",
    );
}

#[test]
fn failing_reads_are_named_instead_of_being_served_normally() {
    let rejection = |keyspace: &str| pb::Refusal {
        keyspace: keyspace.into(),
        reads: true,
        ..Default::default()
    };
    let cluster = ClusterStatuses::healthy().with("a", |status| {
        (status.serving, status.reason) = (false, "why".into());
        status.refused.push(rejection("orders"));
        status.refused_default_reads.push(rejection("carts"));
    });
    cluster.expect_text(
        "Node a1 is rejecting some or all requests (why). Keyspace orders rejects reads and writes in a. Keyspace carts rejects reads \
        in a. Other requests are served normally.",
    );
}

#[test]
fn slow_disk_and_excessive_round_trip_are_named() {
    ClusterStatuses::healthy()
        .with("b2", |status| status.slow_disk_sync_us = Some(251_000))
        .expect_text("The disk of node b2 is slow: an fsync takes 251 ms. Reads and writes are served normally.");

    let distant = pb::DistantZone {
        zone: "c".into(),
        round_trip_ms: 900,
        limit_ms: 600,
    };
    ClusterStatuses::healthy().with("a1", |status| status.distant_zones.push(distant.clone())).expect_text(
        "The round trip from zone a to zone c is 900 ms, above the supported 600 ms. Reads and writes are served normally.",
    );
}

#[test]
fn redis_rejections_of_all_nodes_are_summed() {
    let rejection = |command: &str, age_ms| pb::RedisRejection {
        keyspace: "carts".into(),
        reason: "POP_NOT_ALLOWED".into(),
        command: command.into(),
        count: 2,
        age_ms,
        remedy: "Alter it.".into(),
    };
    ClusterStatuses::healthy()
        .with("a1", |status| status.redis_rejections.push(rejection("LPOP", 900)))
        .with("b2", |status| status.redis_rejections.push(rejection("EVAL", 5)))
        .expect_text(
            "Keyspace carts could not serve 4 Redis commands (POP_NOT_ALLOWED), most recently EVAL. Other requests are served normally.",
        );
}

#[test]
fn keyspace_at_its_quota_is_named_once() {
    let fill = |status: &mut pb::StatusResponse| status.keyspaces_over_quota.push("logs".into());
    ClusterStatuses::healthy().with("a1", fill).with("b2", fill).expect_text(
        "Keyspace logs has reached its size quota, and rejects writes that add data. Other requests are served normally.",
    );
}

#[test]
fn path_that_drops_large_packets_is_named_before_the_link_that_it_cuts() {
    let drop_to_b = |status: &mut pb::StatusResponse| {
        let peers = status.peers.iter_mut().filter(|peer| peer.zone == "b");
        peers.for_each(|peer| peer.drops_large_packets = true);
    };
    let cut = ClusterStatuses::healthy().partition("a", &["b"]);
    let text = cut.with("a1", drop_to_b).summary(|_| {}).text;
    assert!(
        text.starts_with("The network between zones a and b carries small packets"),
        "{text}"
    );
}

#[test]
fn rejected_certificate_is_named_instead_of_a_lost_zone_unless_only_one_node_objects() {
    let reject_a1 = |status: &mut pb::StatusResponse| {
        status.peers[0].certificate_problem = "has expired".into();
    };
    let silent = || {
        ClusterStatuses::healthy()
            .partition("a", &["b", "c"])
            .without("a")
    };

    let summary = silent().with("", reject_a1).summary(|_| {});
    assert!(
        summary
            .text
            .starts_with("The TLS certificate of node a1 in zone a has expired"),
        "{summary:?}"
    );
    let all = format!("{summary:?}");
    assert!(
        !all.contains("retire") && all.contains("Node a2 in zone a has been down"),
        "{all}"
    );

    assert!(
        silent()
            .with("b1", reject_a1)
            .summary(|_| {})
            .text
            .starts_with("Zone a has been down")
    );
}
