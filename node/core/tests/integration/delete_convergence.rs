//! Seeded tests that zones converge if one of them loses its recent state while all of them write
//! and delete the same keys. Each key rests long enough between writes for its tombstone to be dropped.

use std::ops::Range;

use meridian_causal::{
    AddCondition, CollectionKind, Content, FieldChange, MapChange, Member, MemberAction,
    MemberChange, MemberOp, Score,
};
use meridian_core::api::peer_message::{PeerMessage, ReplicationMessage};
use meridian_core::api::request::{Request, Write};
use meridian_core::catalog::Policy;
use meridian_core::limits::TOMBSTONE_CHECK_INTERVAL_MS;
use meridian_core::scripted::{Envelope, ScriptedNode};
use meridian_storage::MemoryEngine;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::cores::MessageFilter;
use crate::three_zones::{SimulatedZones, ZONES};

const SEEDS: Range<u64> = 0..6;
const KEYS_PER_TYPE: usize = 24;
const STEP_MS: u64 = 100;
const SETTLE_MS: u64 = 6 * TOMBSTONE_CHECK_INTERVAL_MS;

#[derive(Clone, Copy, Debug)]
enum Loss {
    EmptyDisks,
    OldDisks,
}

fn field(change: FieldChange) -> Content {
    Content::Fields(Box::new(MapChange {
        fields: vec![("f".into(), change)],
        renews: false,
    }))
}

fn sorted_set(action: MemberAction) -> Content {
    let kind = CollectionKind::SortedSet;
    Content::Members(Box::new(MemberChange {
        ops: vec![MemberOp { kind, action }],
        renews: false,
    }))
}

/// Returns the writes to choose from, each with the prefix of its keys.
fn writes() -> Vec<(&'static str, Content)> {
    let member = Member {
        value: "m".into(),
        score: Score::new(1.0).unwrap(),
    };
    let increment = MemberAction::Increment(member, AddCondition::default());
    vec![
        ("value", Content::Value("v".into())),
        ("value", Content::Tombstone),
        ("ttl", Content::Value("v".into())),
        ("ttl", Content::Tombstone),
        ("counter", Content::Add(1)),
        ("counter", Content::Tombstone),
        ("map", field(FieldChange::Put("v".into()))),
        ("map", field(FieldChange::Delete)),
        ("map", Content::Tombstone),
        ("scores", sorted_set(increment)),
        ("scores", sorted_set(MemberAction::Remove(vec!["m".into()]))),
        ("scores", Content::Tombstone),
    ]
}

fn is_replication(_: &[ScriptedNode], envelope: &Envelope) -> bool {
    matches!(envelope.message, PeerMessage::Replication { .. })
}

fn is_tombstone_check(_: &[ScriptedNode], envelope: &Envelope) -> bool {
    matches!(
        &envelope.message,
        PeerMessage::Replication {
            body: ReplicationMessage::CheckTombstones { .. },
            ..
        }
    )
}

struct Run {
    world: SimulatedZones,
    rng: StdRng,
    acknowledged: usize,
}

impl Run {
    fn new(seed: u64, per_zone: usize) -> Self {
        let mut world = SimulatedZones::with_zone_size(per_zone, 1, Policy::default());
        world.connect();
        Self {
            world,
            rng: StdRng::seed_from_u64(seed),
            acknowledged: 0,
        }
    }

    fn nodes_of(&self, zone: usize) -> Range<usize> {
        let per_zone = self.world.script.per_zone;
        zone * per_zone..(zone + 1) * per_zone
    }

    /// Writes through random nodes for a random time. The faults make some of the writes fail.
    fn write_for(&mut self, ms: Range<u64>) {
        for _ in 0..self.rng.random_range(ms) / STEP_MS {
            let node = self.rng.random_range(0..self.world.nodes.len());
            let (prefix, content) = writes().choose(&mut self.rng).unwrap().clone();
            let key = format!("{prefix}{}", self.rng.random_range(0..KEYS_PER_TYPE));
            let expiry_ms = self.world.now().wall_ms + self.rng.random_range(1_000..20_000);
            let write = Write {
                expires_at_ms: (prefix == "ttl" && content != Content::Tombstone)
                    .then_some(expiry_ms),
                ..self.world.build_write(node, &key, content)
            };

            let response = self.world.request(node, Request::from(write));
            self.acknowledged += usize::from(matches!(response, Some(Ok(_))));
            self.world.run(STEP_MS);
        }
    }

    /// Restarts one zone during a partition, so that it drops tombstones later than the others. Then
    /// replaces the disks of another, which writes for a while before it receives anything.
    fn replace_disks(&mut self, loss: Loss) {
        let replaced = self.rng.random_range(0..ZONES);
        let late = (replaced + self.rng.random_range(1..ZONES)) % ZONES;
        self.write_for(0..5_000);
        let disk = |node: usize| match loss {
            Loss::EmptyDisks => (node, MemoryEngine::new()),
            Loss::OldDisks => (node, self.world.nodes[node].engine.durable_copy()),
        };
        let disks: Vec<_> = self.nodes_of(replaced).map(disk).collect();
        self.write_for(5_000..15_000);

        for node in self.nodes_of(late) {
            self.world.isolated[node] = true;
            self.world.restart(node);
        }
        self.write_for(0..6_000);

        for node in self.nodes_of(replaced) {
            self.world.stop(node);
        }
        for (node, disk) in disks {
            self.world.replace_disk(node, disk);
        }
        self.world.isolated.fill(false);
        self.world.script.delay_if = Some(is_replication);
        self.write_for(0..25_000);
    }

    fn converges(&mut self) -> bool {
        self.write_for(0..5_000);
        self.world.run(SETTLE_MS);
        assert!(self.acknowledged >= KEYS_PER_TYPE, "{}", self.acknowledged);
        self.world.has_equal_digests()
    }
}

/// The nodes per zone, and what they lose. Raft does not tolerate old disks in a group of several voters.
const CASES: [(usize, Loss); 3] = [
    (1, Loss::EmptyDisks),
    (1, Loss::OldDisks),
    (3, Loss::EmptyDisks),
];

/// Returns the seeds after which the zones differ, if the messages that `lost` selects never arrive.
fn diverging_seeds(per_zone: usize, loss: Loss, lost: Option<MessageFilter>) -> Vec<u64> {
    let diverges = |seed: &u64| {
        let mut run = Run::new(*seed, per_zone);
        run.replace_disks(loss);

        run.world.script.delay_if = lost;
        !run.converges()
    };
    SEEDS.filter(diverges).collect()
}

#[test]
fn zones_converge_after_a_disk_loss_or_rollback_under_writes_and_deletes() {
    for (per_zone, loss) in CASES {
        let seeds = diverging_seeds(per_zone, loss, None);
        assert!(seeds.is_empty(), "{per_zone} per zone, {loss:?}: {seeds:?}");
    }
}

#[test]
fn same_seeds_diverge_without_the_tombstone_check() {
    for (per_zone, loss) in CASES {
        let seeds = diverging_seeds(per_zone, loss, Some(is_tombstone_check));
        assert!(!seeds.is_empty(), "{per_zone} per zone, {loss:?}");
    }
}
