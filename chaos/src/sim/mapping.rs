//! What clients do to maps: a few keys with a few fields, so that zones meet. Every value is written once; `checkers::maps` judges.

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, MapChange};
use meridian_core::api::write::WriteIntent;
use rand::Rng;
use rand::rngs::SmallRng;

use super::keys::{MAPS, MAPS_FOR_A_TIME};
use super::rng::Draw;

/// One write.
#[derive(Debug)]
pub struct Asked {
    /// The key.
    pub key: Bytes,
    /// What it says.
    pub content: Content,
    /// What it replaces.
    pub intent: WriteIntent,
    /// Its time to live.
    pub ttl_ms: Option<u64>,
}

/// What is done next.
pub fn draw(rng: &mut SmallRng) -> Asked {
    let for_a_time = rng.chance(0.3);
    let begins = if for_a_time { MAPS_FOR_A_TIME } else { MAPS };
    let key = [begins, rng.index(2).to_string().as_bytes()]
        .concat()
        .into();
    let ttl_ms = Some(rng.between(1_500, 6_000)).filter(|_| for_a_time && rng.chance(0.5));
    let (content, intent) = match rng.between(0, 100) {
        0..3 => (Content::Tombstone, WriteIntent::Blind),
        3..4 => (Content::Value(value(rng)), WriteIntent::Blind),
        4..12 => (change(rng), WriteIntent::Overwrite),
        12..30 if for_a_time => (Content::Same, WriteIntent::Blind),
        _ => (change(rng), WriteIntent::Blind),
    };
    Asked {
        key,
        content,
        intent,
        ttl_ms,
    }
}

fn change(rng: &mut SmallRng) -> Content {
    let mut fields: Vec<_> = (0..=rng.index(3)).map(|_| field(rng)).collect();
    fields.sort();
    fields.dedup_by(|(one, _), (other, _)| one == other);
    let renews = rng.chance(0.2);
    Content::Fields(Box::new(MapChange { fields, renews }))
}

/// A field is put, or it is added to: what comes of both at once, `counts` judges of keys.
fn field(rng: &mut SmallRng) -> (Bytes, FieldChange) {
    let (text, number) = (format!("f{}", rng.index(8)), format!("n{}", rng.index(2)));
    let (name, change) = match rng.between(0, 100) {
        0..20 => (text, FieldChange::Delete),
        20..23 => (number, FieldChange::Delete),
        23..50 => (number, FieldChange::Add(1)),
        50..55 => (text, FieldChange::PutIfAbsent(value(rng))),
        _ => (text, FieldChange::Put(value(rng))),
    };
    (name.into(), change)
}

fn value(rng: &mut SmallRng) -> Bytes {
    format!("v{:x}", rng.random::<u64>()).into()
}
