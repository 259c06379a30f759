//! Values of the types that `meridian-causal` encodes by hand, and that reject arbitrary bytes.

use std::any::type_name;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, CounterState, CounterWrite, Dot, Hlc, Incarnation, Map, MapBuilder,
    MapExtent, OpId, Sibling, SiblingSet, SubkeyKind, TransactionTag, VersionVector, ZoneId,
};

use crate::store::record;

/// Returns the encoding of a value of `T`, if `T` is one of these types.
pub(super) fn encoding_of<T>(number: u8) -> Option<Vec<u8>> {
    let number = u64::from(number);
    let postcard = match type_name::<T>().rsplit("::").next()? {
        "VersionVector" => record::append(Vec::new(), &vector(number)),
        "CausalContext" => record::append(Vec::new(), &context(number)),
        "CounterState" => record::append(Vec::new(), &reset_record()),
        "Map" => record::append(Vec::new(), &map()),
        "SiblingSet" => record::append(Vec::new(), &set_of([value("v")])),
        _ => return None,
    };
    Some(record::decode_body(&postcard).unwrap())
}

pub(super) const fn dot(zone: u16, counter: u64) -> Dot {
    Dot::new(Incarnation::new(ZoneId(zone), 0x0102_0304_0506), counter)
}

pub(super) fn vector(counter: u64) -> VersionVector {
    [(dot(1, 1).incarnation, counter)].into_iter().collect()
}

/// Returns a context with a vector and a separate dot.
pub(super) fn context(counter: u64) -> CausalContext {
    let mut context = CausalContext::from_vector(vector(counter));
    context.insert(dot(2, 300));
    context
}

pub(super) const fn value(text: &'static str) -> Content {
    Content::Value(Bytes::from_static(text.as_bytes()))
}

/// Returns a version that has none of the optional fields.
pub(super) const fn plain_sibling(dot: Dot, content: Content) -> Sibling {
    Sibling {
        dot,
        content,
        written_at: Hlc(0x0a0b_0c0d_0000 + dot.counter),
        expires_at_ms: None,
        op_id: None,
        transaction: None,
        ttl_change: None,
    }
}

/// Returns concurrent versions with `contents`, each of which has all optional fields.
pub(super) fn set_of(contents: impl IntoIterator<Item = Content>) -> SiblingSet {
    let mut set = SiblingSet::new();
    for (zone, content) in (1..).zip(contents) {
        let sibling = Sibling {
            expires_at_ms: Some(9_000_000),
            op_id: Some(OpId {
                stamp_ms: 21,
                id: 22,
            }),
            transaction: Some(TransactionTag { id: 23, parts: 24 }),
            ..plain_sibling(dot(zone, 7), content)
        };
        set.apply(sibling, &CausalContext::new(), &VersionVector::new());
    }
    set
}

/// Returns a counter with a base value and two increments, as it is stored below `AGREED_TIME`.
pub(super) fn counter() -> CounterState {
    let base = CounterState::from_siblings(set_of([value("40")]).siblings());
    let sum = base.incremented(5, dot(2, 8)).unwrap();
    sum.incremented(-3, dot(2, 11)).unwrap()
}

/// Returns a counter that also records its start and expiry times.
pub(super) fn counter_with_lifetime() -> Content {
    let write = CounterWrite {
        dot: dot(2, 11),
        at_ms: 31,
        written_ms: 32,
        expires_at_ms: Some(9_000_000),
    };
    let (requested, resolved) = (
        Content::AddAndExpire(-3),
        Content::Counter(counter().into()),
    );
    SiblingSet::new()
        .resolve_lifetime(&requested, &CausalContext::new(), resolved, write)
        .0
}

/// Returns the record of the increments that a write cancelled.
pub(super) fn reset_record() -> CounterState {
    *counter().to_reset_record().unwrap()
}

fn map_builder() -> MapBuilder {
    let mut builder = MapBuilder::default();
    builder.add_subkey(
        SubkeyKind::Field(b"field"),
        &set_of([value("a"), value("b")]),
    );
    builder
}

pub(super) fn map() -> Map {
    map_builder()
        .finish(SiblingSet::new())
        .map()
        .unwrap()
        .clone()
}

/// Returns the result of a read that selected some fields of a map.
pub(super) fn partial_map(extent: MapExtent) -> SiblingSet {
    map_builder().finish_partial(&SiblingSet::new(), extent, (dot(2, 7), Hlc(41)))
}
