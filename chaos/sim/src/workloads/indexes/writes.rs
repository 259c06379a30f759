//! The writes to indexed keys. They have few keys and values, so that siblings are common and often share a term.

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, MapChange, OpId};
use meridian_core::api::request::{Request, Write};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::api::write::WriteIntent;
use meridian_core::ids::KeyspaceId;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

use crate::key_prefixes::INDEXED_PREFIXES;
use crate::rng::RandomDraws;

/// The values of the fields `s` and `n`. They are too short for the simulator's value log, as indexed fields are for a
/// real one.
pub(super) const TEXTS: [&str; 3] = ["a", "ab", "b"];
pub(super) const NUMBERS: [&str; 4] = ["-1", "2", "2.0", "10"];

pub(super) const TAGS: [&str; 3] = ["p", "pq", "q"];

/// The keys of each tag. The last ones are mostly maps.
const KEYS: usize = 4;
const MAPS: usize = 1;

pub(super) fn pick(values: &[&'static str], rng: &mut SmallRng) -> &'static str {
    rng.pick(values).copied().unwrap_or_default()
}

pub(super) fn draw(op_id: OpId, rng: &mut SmallRng) -> Request {
    let ([expiring, transactional], keyspace) = (INDEXED_PREFIXES, KeyspaceId::DEFAULT);
    if rng.chance(0.3) {
        let number = rng.index(KEYS);
        let then = TAGS.map(|tag| TransactionAction::Write {
            key: format!("{transactional}{{{tag}}}/{number}").into(),
            content: draw_content(number, op_id, rng),
            intent: WriteIntent::Overwrite,
            expires_at_ms: None,
        });
        let (compare, then, otherwise) = (Vec::new(), then.into(), Vec::new());
        return Transaction {
            keyspace,
            op_id,
            compare,
            then,
            otherwise,
        }
        .into();
    }

    let number = rng.index(KEYS);
    let content = if rng.chance(0.05) {
        Content::SetExpiry
    } else {
        draw_content(number, op_id, rng)
    };
    let has_ttl =
        content == Content::SetExpiry || (content != Content::Tombstone && rng.chance(0.15));
    Write {
        keyspace,
        key: format!("{expiring}{{{}}}/{number}", pick(&TAGS, rng)).into(),
        content,
        intent: if rng.chance(0.7) {
            WriteIntent::Overwrite
        } else {
            WriteIntent::Blind
        },
        op_id,
        expires_at_ms: has_ttl.then(|| rng.between(200, 2_000)),
    }
    .into()
}

fn draw_content(number: usize, op_id: OpId, rng: &mut SmallRng) -> Content {
    let map_share = if number >= KEYS - MAPS { 0.9 } else { 0.05 };
    if rng.chance(0.15) {
        Content::Tombstone
    } else if rng.chance(map_share) {
        draw_fields(rng)
    } else if rng.chance(0.05) {
        Content::Value(format!("no JSON {:x}", op_id.id).into())
    } else {
        let [s, n] = [&TEXTS[..], &NUMBERS].map(|values| draw_member(values, rng));
        Content::Value(
            json!({"id": format!("{:x}", op_id.id), "s": s, "n": n})
                .to_string()
                .into(),
        )
    }
}

fn draw_member(values: &[&'static str], rng: &mut SmallRng) -> Value {
    match rng.index(12) {
        0 => Value::Null,
        1 => json!({}),
        2 | 3 => json!([pick(values, rng), pick(values, rng)]),
        _ => pick(values, rng).into(),
    }
}

/// The other fields make a map large enough to be deleted by a clear.
fn draw_fields(rng: &mut SmallRng) -> Content {
    let mut fields = Vec::new();
    for (name, values) in [
        ("n", &NUMBERS[..]),
        ("o", &TEXTS),
        ("p", &TEXTS),
        ("q", &TEXTS),
        ("s", &TEXTS),
    ] {
        let change = match rng.index(8) {
            0 => FieldChange::Delete,
            1 | 2 => continue,
            _ => FieldChange::Put(pick(values, rng).into()),
        };
        fields.push((Bytes::from(name), change));
    }

    if fields.is_empty() {
        return Content::Tombstone;
    }
    Content::Fields(Box::new(MapChange {
        fields,
        renews: false,
    }))
}
