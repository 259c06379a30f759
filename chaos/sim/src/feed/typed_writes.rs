//! The writes of values, counters, maps, sets and TTLs to keys that several zones share for a few seconds. The keys then
//! fall out of use, because a later write would correct a consumer's wrong state.

use bytes::Bytes;
use meridian_causal::{
    AddCondition, CollectionKind, Content, FieldChange, MapChange, Member, MemberAction,
    MemberChange, MemberOp, Score,
};
use meridian_core::api::write::WriteIntent;
use rand::rngs::SmallRng;

use crate::rng::{RandomDraws, SEC};

pub(super) const PREFIX: &str = "typed/";

/// The time for which a set of keys is in use.
const PERIOD_NS: u64 = 2 * SEC;

const TYPES: [&str; 5] = ["value", "login", "counter", "map", "set"];

/// A write without its op id.
pub(super) struct TypedWrite {
    pub(super) key: Bytes,
    pub(super) content: Content,
    pub(super) intent: WriteIntent,
    pub(super) has_ttl: bool,
}

/// Draws a write, in which `unique` is a new value.
pub(super) fn draw(rng: &mut SmallRng, now_ns: u64, unique: Bytes) -> TypedWrite {
    let kind = rng.pick(&TYPES).copied().unwrap_or_default();
    let member = Bytes::from(rng.index(4).to_string());
    let content = match (kind, rng.index(20)) {
        (_, 0..=1) => Content::Tombstone,
        (_, 2) | ("login", 3..=9) => Content::SetExpiry,
        ("value" | "login", _) | (_, 3) => Content::Value(unique),
        ("counter", _) => Content::Add(1),
        ("map", choice) => {
            let change = match choice {
                4..=7 => FieldChange::Delete,
                8..=10 => FieldChange::Add(1),
                _ => FieldChange::Put(unique),
            };
            Content::Fields(Box::new(MapChange {
                fields: vec![(member, change)],
                renews: false,
            }))
        }
        (_, choice) => {
            let action = if choice < 9 {
                MemberAction::Remove(vec![member])
            } else {
                MemberAction::Add {
                    members: vec![Member {
                        value: member,
                        score: Score::ZERO,
                    }],
                    condition: AddCondition::default(),
                    counts_updates: false,
                }
            };
            Content::Members(Box::new(MemberChange {
                ops: vec![MemberOp {
                    kind: CollectionKind::Set,
                    action,
                }],
                renews: false,
            }))
        }
    };

    let overwrites = content.value().is_some() && rng.chance(0.3);
    TypedWrite {
        key: format!("{PREFIX}{}/{kind}", now_ns / PERIOD_NS).into(),
        has_ttl: content.is_update() && rng.chance(0.1)
            || (kind == "login" && content != Content::Tombstone && rng.chance(0.5)),
        intent: if overwrites {
            WriteIntent::Overwrite
        } else {
            WriteIntent::Blind
        },
        content,
    }
}
