//! Generates the writes of sets, sorted sets and lists, which `checkers::members` checks.
//!
//! Every list element and every assigned score is written only once. Some writes go to the keys of maps
//! with a TTL, so that types conflict and collections expire.

use bytes::Bytes;
use meridian_causal::{
    AddCondition, CollectionKind, Content, ListEnd, Member, MemberAction, MemberChange, MemberOp,
    Score,
};
use meridian_core::api::write::WriteIntent;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::key_prefixes::{MEMBERS_PREFIX, TTL_MAP_PREFIX};
use crate::map_workload::MapWrite;
use crate::rng::RandomDraws;

/// Generates a random write to a collection.
pub fn draw_write(rng: &mut SmallRng) -> MapWrite {
    let (key, kind, action) = draw_action(rng);
    let ops = vec![MemberOp { kind, action }];
    if rng.chance(0.15) {
        let (key, ttl_ms) = (
            [TTL_MAP_PREFIX, b"1"].concat().into(),
            Some(rng.between(1_500, 6_000)).filter(|_| rng.chance(0.5)),
        );
        let intent = if rng.chance(0.2) {
            WriteIntent::Overwrite
        } else {
            WriteIntent::Blind
        };
        return MapWrite {
            key,
            content: Content::Members(Box::new(MemberChange {
                ops,
                renews: rng.chance(0.2),
            })),
            intent,
            ttl_ms,
        };
    }
    let is_delete = key != "sums" && rng.chance(0.02);
    let content = if is_delete {
        Content::Tombstone
    } else {
        Content::Members(Box::new(MemberChange { ops, renews: false }))
    };
    MapWrite {
        key: [MEMBERS_PREFIX, key.as_bytes()].concat().into(),
        content,
        intent: WriteIntent::Blind,
        ttl_ms: None,
    }
}

/// Returns the name of a key, its type, and an action on it.
fn draw_action(rng: &mut SmallRng) -> (&'static str, CollectionKind, MemberAction) {
    let member = |name: String, score: f64| Member {
        value: name.into(),
        score: Score::new(score).unwrap_or(Score::ZERO),
    };
    let (name, condition) = (format!("m{}", rng.index(8)), AddCondition::default());
    let add = |member| MemberAction::Add {
        members: vec![member],
        condition,
        counts_updates: false,
    };
    match rng.between(0, 100) {
        0..13 => ("set", CollectionKind::Set, add(member(name, 0.0))),
        13..20 => (
            "set",
            CollectionKind::Set,
            MemberAction::Remove(vec![name.into()]),
        ),
        20..33 => (
            "scores",
            CollectionKind::SortedSet,
            add(member(name, rng.random::<u32>().into())),
        ),
        33..40 => (
            "scores",
            CollectionKind::SortedSet,
            MemberAction::Remove(vec![name.into()]),
        ),
        40..52 => (
            "sums",
            CollectionKind::SortedSet,
            MemberAction::Increment(member(format!("m{}", rng.index(2)), 0.5), condition),
        ),
        52..78 => {
            let elements = vec![Bytes::from(format!("e{:x}", rng.random::<u64>()))];
            (
                "list",
                CollectionKind::List,
                MemberAction::Push {
                    end: ListEnd::Back,
                    elements,
                    requires_list: false,
                },
            )
        }
        _ => (
            "list",
            CollectionKind::List,
            MemberAction::Pop(ListEnd::Front, 1),
        ),
    }
}
