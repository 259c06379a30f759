//! Tests that a full size quota always leaves a way out.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::{
    AddCondition, CollectionKind, Content, FieldChange, ListEnd, MapChange, Member, MemberAction,
    MemberChange, MemberOp, Score,
};
use meridian_core::Error;
use meridian_core::api::request::{
    ControlRequest, KeyspaceChange, LocalRequest, Request, Response,
};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::keyspace_settings::KeyspaceSettings;
use meridian_core::catalog::quotas::QuotaChange;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::three_zones::{SimulatedZones, ZONES};

const KINDS: [&str; 6] = ["value", "counter", "map", "set", "scores", "list"];
const QUOTA_BYTES: u64 = 1 << 20;

type Writes = Vec<(String, Content)>;

fn cluster(conflicts: Option<ConflictPolicy>) -> SimulatedZones {
    let mut world = SimulatedZones::new(2);
    world.connect();
    let quota = QuotaChange::KeyspaceSize {
        name: "default".to_owned(),
        max_bytes: Some(QUOTA_BYTES),
    };
    world
        .request_within(0, ControlRequest::SetQuota(quota), 5_000)
        .unwrap();
    if conflicts.is_some() {
        let settings = KeyspaceSettings {
            conflicts,
            ..KeyspaceSettings::default()
        };
        let change = Request::from(KeyspaceChange::of_settings("default", settings));
        world.request_within(0, change, 5_000).unwrap();
    }
    world.run(3_000);
    world
}

/// Passes node 0 the size of the keyspace, as its driver would.
fn report_size(world: &mut SimulatedZones, bytes: u64) {
    let sizes = BTreeMap::from([(world.keyspace(0), bytes)]);
    world.nodes[0]
        .core
        .as_mut()
        .unwrap()
        .set_keyspace_bytes(Arc::new(sizes));
}

/// Returns the size that the quota counts in the zone of node 0.
fn counted_bytes(world: &mut SimulatedZones) -> u64 {
    let Some(Ok(Response::Groups(groups))) = world.request(0, Request::Local(LocalRequest::Groups))
    else {
        panic!("a node reports its groups")
    };
    let shards = groups.into_iter().map(|group| group.counts);
    shards
        .map(|shard| shard.live_bytes - shard.hidden_bytes)
        .sum()
}

/// Sends one write as such, and several as a transaction.
fn apply(world: &mut SimulatedZones, node: usize, writes: &Writes) -> Result<(), Error> {
    let mut first = world.build_write(node, &writes[0].0, writes[0].1.clone());
    let intent = |content: &Content| {
        if matches!(content, Content::Value(_) | Content::Tombstone) {
            WriteIntent::Overwrite
        } else {
            WriteIntent::Blind
        }
    };
    first.intent = intent(&first.content);
    let action = |(key, content): &(String, Content)| TransactionAction::Write {
        key: key.clone().into(),
        content: content.clone(),
        intent: intent(content),
        expires_at_ms: None,
    };
    let request = if writes.len() == 1 {
        Request::from(first)
    } else {
        Request::from(Transaction {
            keyspace: first.keyspace,
            op_id: first.op_id,
            compare: Vec::new(),
            then: writes.iter().map(action).collect(),
            otherwise: Vec::new(),
        })
    };
    let result = world.request_within(node, request, 5_000).map(drop);
    world.run(200);
    result
}

fn field(name: &str, change: FieldChange) -> Content {
    Content::Fields(Box::new(MapChange {
        fields: vec![(name.to_owned().into(), change)],
        renews: false,
    }))
}

fn members(kind: CollectionKind, action: MemberAction) -> Content {
    Content::Members(Box::new(MemberChange {
        ops: vec![MemberOp { kind, action }],
        renews: false,
    }))
}

fn member(value: Bytes) -> Member {
    Member {
        value,
        score: Score::ZERO,
    }
}

/// Returns the write that adds the item `text` to a key of `kind`.
fn insert(kind: &str, text: &str) -> Content {
    let value = Bytes::from(text.to_owned());
    let add = MemberAction::Add {
        members: vec![member(value.clone())],
        condition: AddCondition::default(),
        counts_updates: false,
    };
    match kind {
        "value" => Content::Value(value),
        "counter" => Content::Add(1),
        "map" => field(text.split_at(1).0, FieldChange::Put(value)),
        "set" => members(CollectionKind::Set, add),
        "scores" => members(CollectionKind::SortedSet, add),
        _ => {
            let push = MemberAction::Push {
                end: ListEnd::Back,
                elements: vec![value],
                requires_list: false,
            };
            members(CollectionKind::List, push)
        }
    }
}

/// Returns the write that removes the only item of a key, `text`.
fn remove(kind: &str, text: &str) -> Content {
    let remove = MemberAction::Remove(vec![text.to_owned().into()]);
    match kind {
        "map" => field(text.split_at(1).0, FieldChange::Delete),
        "set" => members(CollectionKind::Set, remove),
        "scores" => members(CollectionKind::SortedSet, remove),
        "list" => members(CollectionKind::List, MemberAction::Pop(ListEnd::Front, 1)),
        _ => Content::Tombstone,
    }
}

/// A key with a single item.
struct Entry {
    kind: &'static str,
    key: String,
    text: String,
}

/// Returns writes that change `entry` without adding data, and updates it.
fn draw_neutral_writes(entry: &mut Entry, rng: &mut StdRng) -> Writes {
    let (kind, key) = (entry.kind, entry.key.clone());
    match (rng.random_range(0..3), kind) {
        (0, "counter") => vec![(key, Content::Add(rng.random_range(1..1 << 40)))],
        (0, "scores") => {
            let increment =
                MemberAction::Increment(member(entry.text.clone().into()), AddCondition::default());
            vec![(key, members(CollectionKind::SortedSet, increment))]
        }
        (0, "value" | "map") => {
            entry.text.truncate(rng.random_range(1..=entry.text.len()));
            vec![(key, insert(kind, &entry.text))]
        }
        (0, "set") => vec![(key, insert(kind, &entry.text))],
        (choice, _) => {
            // A move or a rename, to a longer name that may be in the other shard.
            entry.key = format!("{key}/{}", rng.random_range(0..100));
            let source = if choice == 1 {
                Content::Tombstone
            } else {
                remove(kind, &entry.text)
            };
            vec![
                (key, source),
                (entry.key.clone(), insert(kind, &entry.text)),
            ]
        }
    }
}

fn draw_growing_writes(entry: &Entry, rng: &mut StdRng) -> Writes {
    let longer = format!("z{}", entry.text);
    match rng.random_range(0..3) {
        0 if entry.kind != "counter" => vec![(entry.key.clone(), insert(entry.kind, &longer))],
        1 => vec![
            (entry.key.clone(), Content::Tombstone),
            ("new".to_owned(), insert("value", &longer.repeat(200))),
        ],
        _ => vec![("new".to_owned(), insert(entry.kind, &longer))],
    }
}

#[test]
fn full_quota_admits_exactly_the_writes_that_add_no_data_until_deletes_lift_it() {
    for seed in 0..8 {
        let mut rng = StdRng::seed_from_u64(seed);
        let lww = ConflictPolicy::Newest { keep_ms: 3_600_000 };
        let mut world = cluster((seed % 2 == 0).then_some(lww));
        let entry = |kind: &'static str| Entry {
            kind,
            key: kind.to_owned(),
            text: "x".repeat(rng.random_range(40..400)),
        };
        let mut entries = KINDS.map(entry);
        for entry in &entries {
            apply(
                &mut world,
                0,
                &vec![(entry.key.clone(), insert(entry.kind, &entry.text))],
            )
            .unwrap();
        }

        // A conflict leaves a sibling or a hidden loser, and a zone that is down keeps deleted data stored.
        world.isolated[1] = true;
        for node in 0..ZONES {
            world
                .write(node, "conflict", &node.to_string().repeat(500))
                .unwrap();
        }
        world.isolated[1] = false;
        world.run(5_000);
        world.isolated[2] = true;
        report_size(&mut world, QUOTA_BYTES);

        for _ in 0..40 {
            let index = rng.random_range(0..KINDS.len());
            let growing = draw_growing_writes(&entries[index], &mut rng);
            let result = apply(&mut world, 0, &growing);
            assert!(
                matches!(result, Err(Error::QuotaExceeded { .. })),
                "seed {seed}: {growing:?}: {result:?}"
            );

            let neutral = draw_neutral_writes(&mut entries[index], &mut rng);
            assert_eq!(
                apply(&mut world, 0, &neutral),
                Ok(()),
                "seed {seed}: {neutral:?}"
            );
        }
        if seed % 2 == 1 {
            assert_eq!(world.siblings(0, "conflict").len(), 2);
            let merge = vec![("conflict".to_owned(), insert("value", &"m".repeat(900)))];
            assert_eq!(apply(&mut world, 0, &merge), Ok(()), "seed {seed}");
        }

        assert!(counted_bytes(&mut world) > 500);
        let keys = entries.iter().map(|entry| entry.key.as_str());
        for key in keys.chain(["conflict"]) {
            apply(&mut world, 0, &vec![(key.to_owned(), Content::Tombstone)]).unwrap();
        }
        let remaining = counted_bytes(&mut world);
        assert_eq!(remaining, 0, "seed {seed}");
        report_size(&mut world, remaining);
        world.write(0, "new", "value").unwrap();
    }
}
