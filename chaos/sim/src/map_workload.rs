//! Generates the writes of the map workload, which `checkers::maps` checks.
//!
//! The workload uses few keys with few fields, so that writes from different zones conflict. Every
//! value is written only once.

use bytes::Bytes;
use meridian_causal::{Content, FieldChange, MapChange};
use meridian_core::api::write::WriteIntent;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::key_prefixes::{MAP_PREFIX, TTL_MAP_PREFIX};
use crate::rng::RandomDraws;

/// One write to a map key.
#[derive(Debug)]
pub struct MapWrite {
    /// The key to write.
    pub key: Bytes,
    /// The content of the write.
    pub content: Content,
    /// Which existing versions the write replaces.
    pub intent: WriteIntent,
    /// The TTL, if the write sets one.
    pub ttl_ms: Option<u64>,
}

/// Generates a random write to a map key. With `uses_clears`, half of the maps have no counters, so that
/// they are deleted by clears.
pub fn draw_write(rng: &mut SmallRng, uses_clears: bool) -> MapWrite {
    let may_expire = rng.chance(0.3);
    let prefix = if may_expire {
        TTL_MAP_PREFIX
    } else {
        MAP_PREFIX
    };
    let key: Bytes = [prefix, rng.index(2).to_string().as_bytes()]
        .concat()
        .into();
    let ttl_ms = Some(rng.between(1_500, 6_000)).filter(|_| may_expire && rng.chance(0.5));
    let (mut content, intent) = match rng.between(0, 100) {
        0..3 => (Content::Tombstone, WriteIntent::Blind),
        3..4 => (Content::Value(draw_value(rng)), WriteIntent::Blind),
        4..12 => (draw_change(rng), WriteIntent::Overwrite),
        12..30 if may_expire => (Content::SetExpiry, WriteIntent::Blind),
        _ => (draw_change(rng), WriteIntent::Blind),
    };
    if let Content::Fields(change) = &mut content
        && uses_clears
        && key.ends_with(b"1")
    {
        let increments = change
            .fields
            .iter_mut()
            .filter(|(_, change)| matches!(change, FieldChange::Add(_)));
        increments.for_each(|(_, change)| *change = FieldChange::Delete);
    }
    MapWrite {
        key,
        content,
        intent,
        ttl_ms,
    }
}

fn draw_change(rng: &mut SmallRng) -> Content {
    let mut fields: Vec<_> = (0..=rng.index(3)).map(|_| draw_field_change(rng)).collect();
    fields.sort();
    fields.dedup_by(|(one, _), (other, _)| one == other);
    let renews = rng.chance(0.2);
    Content::Fields(Box::new(MapChange { fields, renews }))
}

/// Generates a change to one field. Each field receives either puts or increments, never both. The
/// counter checker covers concurrent puts and increments, on entire keys.
fn draw_field_change(rng: &mut SmallRng) -> (Bytes, FieldChange) {
    let (text, number) = (format!("f{}", rng.index(8)), format!("n{}", rng.index(2)));
    let (name, change) = match rng.between(0, 100) {
        0..20 => (text, FieldChange::Delete),
        20..23 => (number, FieldChange::Delete),
        23..50 => (number, FieldChange::Add(1)),
        50..55 => (text, FieldChange::PutIfAbsent(draw_value(rng))),
        _ => (text, FieldChange::Put(draw_value(rng))),
    };
    (name.into(), change)
}

fn draw_value(rng: &mut SmallRng) -> Bytes {
    format!("v{:x}", rng.random::<u64>()).into()
}
