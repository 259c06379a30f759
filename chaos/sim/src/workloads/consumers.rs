//! Consumers of the change feed, each with a copy of the whole keyspace. Like the clients' `follow`, a consumer starts a watch,
//! scans the keyspace, and applies the events. It moves between nodes and zones, and starts again after a gap.
//!
//! No write may arrive twice (`feed-repeat`). At the end, each copy must equal the store (`feed-contents`). `checkers::watches` checks the pages.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_causal::Dot;
use meridian_core::api::feed::FeedCursor;
use meridian_core::api::feed_events::{EventsPage, PendingStates, WatchCursor};
use meridian_core::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use meridian_core::api::watch::{ChangesRequest, WatchPageLimits, WatchResult};
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::reads::feed_position::FeedPosition;
use meridian_core::reads::watch::ChangePosition;
use rand::rngs::SmallRng;

use super::port::{Call, Port};
use super::workload::Workload;
use crate::checkers::WatchChecker;
use crate::cluster::Cluster;
use crate::cluster::client_events::{CallId, Outcome};
use crate::cluster::keyspace::KEYSPACE_NAME;
use crate::cluster::keyspace::{next_page, scan_query};
use crate::feed::contents::{self, Contents};
use crate::feed::watcher::Watcher;
use crate::rng::{MS, RandomDraws, RngStreams, SEC};
use crate::scenario::Scenario;
use crate::violation::{CheckerResult, Violation};

const NAME: &str = "feed";
const CONSUMERS: usize = 3;

/// The fraction of the pages after which a consumer moves to another zone.
const MOVE_SHARE: f64 = 0.05;

/// The pages after the faults. With the small ones before, a consumer would need minutes to catch up across a WAN.
const HEALED_PAGE_LIMITS: WatchPageLimits = WatchPageLimits {
    changes: 256,
    bytes: 64 << 10,
};

/// How far a consumer has got since its last gap.
#[derive(Default)]
enum Stage {
    #[default]
    Starting,
    Scanning {
        keyspace: KeyspaceId,
        shard: ShardId,
        from: Bytes,
    },
    Following,
}

/// What a consumer has asked for.
enum Pending {
    Changes {
        group: GroupId,
        sent_ns: u64,
    },
    Scan {
        shards: u16,
        conflicts: ConflictPolicy,
    },
}

#[derive(Default)]
struct Consumer {
    watcher: Watcher,
    stage: Stage,
    zone: usize,
    pending: Option<(CallId, Pending)>,
    /// For each shard, the time of the last request that has found nothing new.
    drained_ns: BTreeMap<ShardId, u64>,
    /// The writes that it has received.
    writes: BTreeSet<(Bytes, Dot)>,
}

pub(super) struct Consumers {
    rng: SmallRng,
    clients: Vec<Consumer>,
    checker: WatchChecker,
    /// The applied indexes of all replicas, and the time at which they were first seen.
    applied: (Vec<Option<u64>>, u64),
}

impl Consumers {
    pub(super) fn new(scenario: &Scenario) -> Self {
        // Only the runs with caches retain changes.
        let count = CONSUMERS * usize::from(scenario.has_caches);
        Self {
            rng: RngStreams::new(scenario.seed).stream(NAME, 0),
            clients: (0..count).map(|_| Consumer::starting_in(0)).collect(),
            checker: WatchChecker::default(),
            applied: (Vec::new(), 0),
        }
    }
}

impl Consumer {
    fn starting_in(zone: usize) -> Self {
        let watcher = Watcher {
            copy: Some(Contents::new()),
            ..Watcher::default()
        };
        Self {
            watcher,
            zone,
            ..Self::default()
        }
    }

    /// Returns the next read for a node with `catalog`.
    fn next_read(
        &mut self,
        (catalog, keyspace): (&Catalog, &Keyspace),
        cluster: &Cluster,
    ) -> Option<(ReadLevel, Query, Pending)> {
        let is_scan_due = match self.stage {
            Stage::Starting => self.watcher.has_started(),
            Stage::Scanning {
                keyspace: scanned, ..
            } => scanned != keyspace.id,
            Stage::Following => false,
        };
        if is_scan_due {
            self.watcher.copy = Some(Contents::new());
            self.stage = Stage::Scanning {
                keyspace: keyspace.id,
                shard: ShardId(0),
                from: Bytes::new(),
            };
        }

        if let Stage::Scanning { shard, from, .. } = &self.stage {
            let pending = Pending::Scan {
                shards: keyspace.shards,
                conflicts: catalog.conflict_policy(keyspace),
            };
            return Some((
                ReadLevel::Linearizable,
                scan_query(*shard, from.clone()),
                pending,
            ));
        }
        // A mirror has no changes of its own.
        let home = keyspace
            .policy
            .home
            .filter(|_| keyspace.policy.mode == Mode::Snapshot);
        let zone = home.map_or(self.zone, |home| usize::from(home.0) - 1);
        let mut query = self.watcher.next_query(catalog, KEYSPACE_NAME, zone)?;
        if let ChangesRequest::Events(request) = &mut query.request {
            cluster
                .scenario
                .injected_bugs
                .feed
                .corrupt(query.group, &mut request.after);
            if cluster.is_healing {
                request.limits = HEALED_PAGE_LIMITS;
            }
        }
        let pending = Pending::Changes {
            group: query.group,
            sent_ns: cluster.now(),
        };
        Some((
            ReadLevel::Eventual,
            Query::Changes(Box::new(query)),
            pending,
        ))
    }

    /// Handles a result, and returns whether more is known to follow.
    fn on_result(
        &mut self,
        port: &mut Port<'_>,
        pending: &Pending,
        result: ReadResult,
        checker: &mut WatchChecker,
    ) -> Result<bool, Box<Violation>> {
        match (pending, result) {
            (Pending::Scan { shards, conflicts }, ReadResult::Page { keys, more }) => {
                if let Stage::Scanning { shard, from, .. } = &mut self.stage {
                    *from = next_page(&keys, more).unwrap_or_default();
                    shard.0 += u16::from(!more);
                    if shard.0 == *shards {
                        port.count("feed-scans");
                        self.end_scan();
                    }
                }
                for (key, set) in keys {
                    contents::store(
                        self.watcher.copy.get_or_insert_default(),
                        key,
                        &conflicts.read(&set),
                    );
                }
            }
            (
                Pending::Changes { group, .. },
                ReadResult::Changes(WatchResult::Page { through, .. }),
            ) => {
                self.watcher
                    .advance(*group, FeedCursor::at(*group, through).into());
            }
            (
                Pending::Changes { group, sent_ns },
                ReadResult::Changes(WatchResult::Events(page)),
            ) => {
                let after = self
                    .watcher
                    .position
                    .as_ref()
                    .and_then(|position| position.cursors.get(&group.shard));
                let checked = after.map_or(Ok(()), |after| check_page(checker, after, &page));
                checked.map_err(|message| {
                    Violation::new("watches", port.now(), format!("group {group}: {message}"))
                })?;

                let mut writes = page
                    .events
                    .iter()
                    .filter(|event| !event.is_repeat && !event.change.expired);
                if let Some(event) = writes.find(|event| {
                    !self
                        .writes
                        .insert((event.change.key.clone(), event.change.dot))
                }) {
                    let message = format!("a consumer has received {:?} twice", event.change);
                    return Err(Violation::new("feed-repeat", port.now(), message));
                }

                let has_more = page.more;
                if page.events.is_empty()
                    && !has_more
                    && page.through.pending == PendingStates::default()
                {
                    self.drained_ns.insert(group.shard, *sent_ns);
                }
                port.cluster.stats.watch_events += page.events.len() as u64;
                self.watcher.consume(*group, *page, None);
                return Ok(has_more);
            }
            (Pending::Changes { .. }, ReadResult::Changes(WatchResult::Compacted(_))) => {
                *self = Self::starting_in(self.zone);
            }
            (Pending::Changes { .. } | Pending::Scan { .. }, _) => return Ok(false),
        }
        Ok(true)
    }

    fn end_scan(&mut self) {
        self.stage = Stage::Following;
        self.watcher
            .position
            .iter_mut()
            .for_each(FeedPosition::correct_scan);
    }

    /// Returns whether every shard has had nothing new for the consumer since `since_ns`.
    fn is_drained(&self, shards: u16, since_ns: u64) -> bool {
        let is_drained = |shard| {
            self.drained_ns
                .get(&ShardId(shard))
                .is_some_and(|at_ns| *at_ns > since_ns)
        };
        matches!(self.stage, Stage::Following) && (0..shards).all(is_drained)
    }

    fn difference(&self, stored: &Contents) -> Option<String> {
        contents::difference(self.watcher.copy.as_ref()?, stored)
    }
}

impl Workload for Consumers {
    fn start(&mut self, port: &mut Port<'_>) {
        for client in 0..self.clients.len() {
            port.wake_after(self.rng.between(SEC, 3 * SEC), client);
        }
    }

    fn on_timer(&mut self, port: &mut Port<'_>, index: usize) -> CheckerResult {
        let Some(consumer) = self.clients.get_mut(index) else {
            return Ok(());
        };
        // Until its scan has ended, a consumer must stay in one zone.
        let is_following = matches!(consumer.stage, Stage::Following);
        let is_stranded = port.cluster.nodes.in_zone(consumer.zone).is_empty()
            || !port.cluster.keyspace().zones().contains(&consumer.zone);
        if !consumer.watcher.gaps.is_empty() || is_stranded && !is_following {
            *consumer = Consumer::starting_in(port.pick_zone(&mut self.rng));
        } else if is_following && (is_stranded || self.rng.chance(MOVE_SHARE)) {
            consumer.zone = port.pick_zone(&mut self.rng);
        }

        let (zone, node) = (consumer.zone, port.pick_node(consumer.zone, &mut self.rng));
        let catalog = port.cluster.nodes.catalog_of(node).unwrap_or_default();
        if catalog.level >= FeatureLevel::FEED_STATES
            && let Some(keyspace) = catalog.keyspace_named(KEYSPACE_NAME)
            && let Some((level, query, pending)) =
                consumer.next_read((&catalog, keyspace), port.cluster)
        {
            let read = Read {
                keyspace: keyspace.id,
                level,
                query,
                session: None,
            };
            consumer.pending = Some((
                port.send(Call::new(index, node, read, SEC).for_keyspace(keyspace, zone)),
                pending,
            ));
        } else {
            // A position that lacks a shard cannot continue after a split.
            if matches!(consumer.stage, Stage::Starting) && catalog.revision > 0 {
                *consumer = Consumer::starting_in(zone);
            }
            port.wake_after(100 * MS, index);
        }
        Ok(())
    }

    fn on_outcome(&mut self, port: &mut Port<'_>, id: CallId, outcome: Outcome) -> CheckerResult {
        let Some(consumer) = self.clients.get_mut(id.client()) else {
            return Ok(());
        };
        let Some((_, pending)) = consumer.pending.take_if(|(pending, _)| *pending == id) else {
            return Ok(());
        };

        let has_more = match outcome {
            Some(Ok(Response::Read(result))) => {
                consumer.on_result(port, &pending, result, &mut self.checker)?
            }
            Some(_) | None => false,
        };
        let pause_ms = if has_more || port.cluster.is_healing {
            10
        } else {
            self.rng.between(10, 100)
        };
        port.wake_after(pause_ms * MS, id.client());
        Ok(())
    }

    /// Waits for a consumer whose copy differs, until it has asked every shard since the last write.
    fn obstacle(&mut self, port: &mut Port<'_>) -> Option<String> {
        self.clients.first()?;
        let keyspace = port.cluster.keyspace();
        let applied = keyspace.applied_indexes();
        if self.applied.0 != applied {
            self.applied = (applied, port.now());
        }

        let mut behind = self
            .clients
            .iter()
            .filter(|consumer| !consumer.is_drained(keyspace.shards(), self.applied.1));
        stored_contents(port.cluster).map_or_else(Some, |stored| {
            let difference = behind.find_map(|consumer| consumer.difference(&stored))?;
            Some(format!(
                "a consumer of the change feed has not caught up: it {difference}"
            ))
        })
    }

    fn finish(&self, cluster: &Cluster) -> CheckerResult {
        let violation = |message| Violation::new("feed-contents", cluster.now(), message);
        for (index, consumer) in self.clients.iter().enumerate() {
            if let Some(difference) =
                consumer.difference(&stored_contents(cluster).map_err(violation)?)
            {
                let details = vec![format!("{:?}", consumer.watcher.position)];
                return Err(
                    violation(format!("consumer {index} {difference}")).with_details(details)
                );
            }
        }
        Ok(())
    }
}

/// Checks the change numbers of a page of a group's own history. A consumer that has changed its zone may get lower numbers than
/// those of earlier pages.
fn check_page(
    checker: &mut WatchChecker,
    after: &WatchCursor,
    page: &EventsPage,
) -> Result<(), String> {
    let (from, to) = (&after.feed, &page.through.feed);
    if from.group != to.group || from.inherited != to.inherited {
        return Ok(());
    }

    let changes = page.events.iter().filter(|event| !event.is_repeat);
    let changes = changes.map(|event| (event.change.number, event.change.key.clone()));
    checker.check_page(
        to.group,
        ChangePosition {
            change: 0,
            ..from.position
        },
        to.position,
        changes,
    )
}

/// Returns what reads of all keys would return.
fn stored_contents(cluster: &Cluster) -> Result<Contents, String> {
    let catalog = cluster.nodes.newest_catalog();
    let conflicts = catalog
        .keyspace_named(KEYSPACE_NAME)
        .map(|keyspace| catalog.conflict_policy(keyspace));

    let mut stored = Contents::new();
    for (key, set) in cluster.keyspace().stored_keys()? {
        contents::store(&mut stored, key, &conflicts.unwrap_or_default().read(&set));
    }
    Ok(stored)
}
