//! A property test of convergence between zones.
//!
//! Three zones write, delete, replicate, trim their outboxes, run anti-entropy and collect
//! tombstones in any order. They must end with equal states that match a model of the writes: a
//! write is a sibling exactly when no other write has replaced it.

use proptest::prelude::*;

use super::*;
use crate::api::request::{Query, ReadResult};
use crate::catalog::Sharding;
use crate::reads::serve;

const ZONES: [u16; 3] = [1, 2, 3];
const KEYS: u8 = 2;

#[derive(Clone, Debug)]
enum ConvergenceAction {
    /// Writes `key` in `zone`, with the context read in the zone `reader`. If `reader` is `None`,
    /// the write has no context.
    Write {
        zone: usize,
        key: u8,
        reader: Option<usize>,
        delete: bool,
    },
    /// Replicates writes that were made in the zone `origin` from `from` to `to`. They start at the
    /// next write that `to` needs, or one before or after it, to produce duplicates and gaps.
    Replicate {
        to: usize,
        from: usize,
        origin: u16,
        offset: u64,
        max_bytes: usize,
    },
    /// Discards part of the outbox of `zone`.
    Trim {
        zone: usize,
        origin: u16,
        through: u64,
    },
    /// Runs anti-entropy in `to` with `from` as the source. If `write` is set, `to` writes that key
    /// during the round.
    AntiEntropy {
        to: usize,
        from: usize,
        write: Option<u8>,
    },
    /// Gives `zone` the version vectors of the other zones, but not their writes, and runs
    /// tombstone garbage collection.
    RunGc { zone: usize },
}

fn any_action() -> impl Strategy<Value = ConvergenceAction> {
    let zone = 0..ZONES.len();
    let zone_pair =
        (zone.clone(), 1..ZONES.len()).prop_map(|(to, step)| (to, (to + step) % ZONES.len()));
    prop_oneof![
        6 => (zone.clone(), 0..KEYS, prop::option::of(zone.clone()), any::<bool>())
            .prop_map(|(zone, key, reader, delete)| ConvergenceAction::Write { zone, key, reader, delete }),
        12 => (zone_pair.clone(), 1..=3_u16, prop_oneof![4 => Just(1), 1 => 0..3_u64], prop_oneof![1 => Just(0), 4 => Just(usize::MAX)])
            .prop_map(|((to, from), origin, offset, max_bytes)| ConvergenceAction::Replicate { to, from, origin, offset, max_bytes }),
        1 => (zone.clone(), 1..=3_u16, 0..12_u64).prop_map(|(zone, origin, through)| ConvergenceAction::Trim { zone, origin, through }),
        1 => (zone_pair, prop::option::of(0..KEYS)).prop_map(|((to, from), write)| ConvergenceAction::AntiEntropy { to, from, write }),
        4 => zone.prop_map(|zone| ConvergenceAction::RunGc { zone }),
    ]
}

/// Every write that was made, by its unique id, including the causal context that it replaced.
type WriteHistory = BTreeMap<Dot, Effect>;

struct ModelCluster {
    zones: Vec<TestZone>,
    history: WriteHistory,
}

impl ModelCluster {
    fn new() -> Self {
        Self {
            zones: ZONES.map(TestZone::new).into(),
            history: WriteHistory::new(),
        }
    }

    fn record_effects(&mut self, applied: EntryResults) {
        for (dot, effect) in applied.effects {
            let first = self.history.entry(dot).or_insert_with(|| effect.clone());
            assert_eq!(*first, effect, "a dot means one write");
        }
    }

    fn perform(&mut self, action: ConvergenceAction) {
        match action {
            ConvergenceAction::Write {
                zone,
                key,
                reader,
                delete,
            } => self.write(zone, key, reader, delete),
            ConvergenceAction::Replicate {
                to,
                from,
                origin,
                offset,
                max_bytes,
            } => {
                let Ok([to, from]) = self.zones.get_disjoint_mut([to, from]) else {
                    return;
                };
                let incarnation = incarnation(origin);
                let after = (to.received().get(incarnation) + offset).saturating_sub(1);
                let group = from.shard.group();
                let effects =
                    outbox::read_effects(&from.engine, group, incarnation, after, max_bytes)
                        .unwrap();
                let applied = to.apply(vec![Op::Merge {
                    incarnation,
                    first: after + 1,
                    effects,
                }]);
                self.record_effects(applied);
            }
            ConvergenceAction::Trim {
                zone,
                origin,
                through,
            } => {
                let through = VersionVector::from_iter([(incarnation(origin), through)]);
                self.zones[zone].apply(vec![Op::TrimOutbox { through }]);
            }
            ConvergenceAction::AntiEntropy { to, from, write } => {
                self.run_anti_entropy(to, from, write);
            }
            ConvergenceAction::RunGc { zone } => {
                let reports: Vec<_> = self
                    .zones
                    .iter()
                    .map(|z| (z.meta().incarnation, z.received().clone()))
                    .collect();
                let zone = &mut self.zones[zone];
                zone.peer_received.extend(reports);
                zone.run_gc(&ZONES);
            }
        }
    }

    fn write(&mut self, zone: usize, key: u8, reader: Option<usize>, delete: bool) {
        let key = format!("k{key}");
        let intent = match reader {
            Some(reader) => {
                WriteIntent::Context(self.zones[reader].sibling_set(&key).read_context())
            }
            None => WriteIntent::Blind,
        };
        let zone = &mut self.zones[zone];
        let op_id = zone.new_op_id();
        let content = if delete {
            Content::Tombstone
        } else {
            value(&op_id.to_string())
        };
        let op = WriteOp {
            key: bytes(&key),
            content,
            intent,
            op_id,
            expires_at_ms: None,
            waiter: ProposalWaiter::default(),
        };
        let applied = zone.apply(vec![Op::Write(op)]);
        self.record_effects(applied);
    }

    fn run_anti_entropy(&mut self, to: usize, from: usize, write: Option<u8>) {
        let mut results = Vec::new();
        {
            let Ok([to, from]) = self.zones.get_disjoint_mut([to, from]) else {
                return;
            };
            to.run_anti_entropy(from, |to, range| {
                let Some(key) = write.filter(|_| range == 0) else {
                    return;
                };
                let op_id = to.new_op_id();
                let op = WriteOp {
                    key: bytes(&format!("k{key}")),
                    content: value(&op_id.to_string()),
                    intent: WriteIntent::Blind,
                    op_id,
                    expires_at_ms: None,
                    waiter: ProposalWaiter::default(),
                };
                results.push(to.apply(vec![Op::Write(op)]));
            });
        }
        for applied in results {
            self.record_effects(applied);
        }
    }

    /// Replicates until every zone has received all writes. Uses anti-entropy for writes that are
    /// no longer in the replication backlogs.
    fn converge(&mut self) {
        for _ in 0..4 {
            replicate(&mut self.zones);
            for to in 0..ZONES.len() {
                for from in 0..ZONES.len() {
                    if to != from
                        && !self.zones[to]
                            .received()
                            .includes(self.zones[from].received())
                    {
                        self.run_anti_entropy(to, from, None);
                    }
                }
            }
        }
    }

    /// Returns the dots that the model expects for a key: those of all writes and deletes that were
    /// not replaced, or none if the key has no live sibling.
    fn expected_dots(&self, key: &str) -> Vec<Dot> {
        let key_writes: Vec<_> = self
            .history
            .iter()
            .filter(|(_, effect)| effect.key == key)
            .collect();
        let is_replaced = |dot: Dot| {
            key_writes
                .iter()
                .any(|(other, effect)| **other != dot && effect.replaced.covers(dot))
        };
        let surviving: Vec<_> = key_writes
            .iter()
            .filter(|(dot, _)| !is_replaced(**dot))
            .collect();
        let has_live = surviving
            .iter()
            .any(|(_, effect)| effect.content.value().is_some());
        surviving
            .iter()
            .filter(|_| has_live)
            .map(|(dot, _)| **dot)
            .collect()
    }

    fn check(&self) {
        let digest = |zone: &TestZone| {
            serve(
                &zone.engine,
                SHARD_PREFIX.keyspace,
                Sharding::by_key(1),
                &Query::Digest {
                    shard: SHARD_PREFIX.shard,
                },
            )
            .unwrap()
        };
        for zone in &self.zones {
            zone.check();
            assert_eq!(zone.received(), self.zones[0].received());
            for key in (0..KEYS).map(|key| format!("k{key}")) {
                let set = zone.sibling_set(&key);
                let actual: Vec<_> = versions::dots(&set).filter(|_| set.has_live()).collect();
                assert_eq!(
                    actual,
                    self.expected_dots(&key),
                    "{key} in zone {}",
                    zone.shard.group().zone
                );
            }
            let ReadResult::Digest(zone_digest) = digest(zone) else {
                panic!("not a digest")
            };
            assert_eq!(ReadResult::Digest(zone_digest), digest(&self.zones[0]));
            assert_eq!(zone_digest.keys, zone.meta().keys);
            // The conflict index also contains keys whose siblings have equal content, which the
            // digest does not count.
            assert!(zone_digest.conflicts <= zone.meta().conflicts);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]
    #[test]
    fn fully_replicated_zones_match_the_model_of_their_writes(
        acts in prop::collection::vec(any_action(), 0..60),
    ) {
        let mut world = ModelCluster::new();
        for act in acts {
            world.perform(act);
        }
        world.converge();
        world.check();
    }
}
