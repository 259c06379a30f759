//! Generates the writes of the map workload, which `checkers::maps` checks.
//!
//! The workload uses few keys with few fields, so that writes from different zones conflict. Every
//! value is written only once.

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, MapChange};
use meridian_core::api::write::WriteIntent;
use rand::Rng;
use rand::rngs::SmallRng;

use super::keys::{MAPS, MAPS_FOR_A_TIME};
use super::rng::Draw;

/// One write to a map key.
#[derive(Debug)]
pub struct Asked {
    /// The key to write.
    pub key: Bytes,
    /// The content of the write.
    pub content: Content,
    /// Which existing versions the write replaces.
    pub intent: WriteIntent,
    /// The TTL, if the write sets one.
    pub ttl_ms: Option<u64>,
}

/// Generates a random write to a map key.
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

/// Generates a change to one field. Each field receives either puts or increments, never both. The
/// counter checker covers concurrent puts and increments, on entire keys.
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
