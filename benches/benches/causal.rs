//! Measures the CPU cost of causality tracking for a put and a read, without disk I/O.

use std::hint::black_box;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use meridian_causal::context_token::{self, TokenScope};
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, ReplaceMode, Sibling, SiblingDedup,
    SiblingSet, TokenKey, VersionVector, ZoneId, put_context,
};

const VALUE_BYTES: usize = 100;
const SCOPE: TokenScope = TokenScope {
    cluster: 7,
    keyspace: 1,
};

fn incarnation(zone: u16) -> Incarnation {
    Incarnation::new(ZoneId(zone), 77)
}

fn sibling(dot: Dot) -> Sibling {
    Sibling {
        dot,
        content: Content::Value(Bytes::from(vec![b'v'; VALUE_BYTES])),
        written_at: Hlc::new(1_700_000_000_000, 0),
        expires_at_ms: None,
        op_id: Some(OpId {
            stamp_ms: 1_700_000_000_000,
            id: 99,
        }),
        transaction: None,
        ttl_change: None,
    }
}

/// Returns a set with one concurrent sibling from each of `zones` zones, and the version vector
/// that covers those siblings.
fn conflicting_siblings(zones: u16) -> (SiblingSet, VersionVector) {
    let mut received = VersionVector::new();
    let mut set = SiblingSet::new();
    for zone in 1..=zones {
        received.advance(incarnation(zone), 1_000);
        set.apply(
            sibling(Dot::new(incarnation(zone), 1_000)),
            &CausalContext::new(),
            &received,
        );
    }
    (set, received)
}

/// Performs the steps of applying a put: decodes the key's sibling set, finds the replaced siblings
/// and adds the new one. Returns the encoded record and the causal context of the write.
fn apply_put(
    record: &Bytes,
    received: &mut VersionVector,
    counter: u64,
) -> (Vec<u8>, CausalContext) {
    let mut set = SiblingSet::decode_shared(record).expect("written by encode");
    let dot = Dot::new(incarnation(1), counter);
    let replaced = set.replaced_context(dot.zone(), &ReplaceMode::Newest, SiblingDedup::Content);
    received.advance(incarnation(1), counter);
    set.apply(sibling(dot), &replaced, received);
    let context = set.condense_context(put_context(&replaced, dot));
    let mut out = Vec::with_capacity(record.len());
    set.encode(&mut out);
    (out, context)
}

fn encode_set(set: &SiblingSet) -> Bytes {
    let mut out = Vec::new();
    set.encode(&mut out);
    out.into()
}

fn bench_puts(c: &mut Criterion) {
    for zones in [1, 3] {
        let (set, received) = conflicting_siblings(zones);
        let record = encode_set(&set);
        c.bench_function(&format!("put on {zones} siblings"), |b| {
            b.iter_batched(
                || received.clone(),
                |mut received| apply_put(black_box(&record), &mut received, 1_001),
                BatchSize::SmallInput,
            );
        });
    }
}

fn bench_decode(c: &mut Criterion) {
    for zones in [1, 3] {
        let record = encode_set(&conflicting_siblings(zones).0);
        c.bench_function(&format!("decode {zones} siblings"), |b| {
            b.iter(|| SiblingSet::decode_shared(black_box(&record)));
        });
    }
}

fn bench_tokens(c: &mut Criterion) {
    let key = TokenKey::new([7; 32]);
    let context = conflicting_siblings(3).0.read_context();
    let sealed = context_token::seal(&key, SCOPE, b"key-0000000001", &context);
    c.bench_function("seal a token", |b| {
        b.iter(|| context_token::seal(&key, SCOPE, b"key-0000000001", black_box(&context)));
    });
    c.bench_function("open a token", |b| {
        b.iter(|| context_token::open(&key, SCOPE, b"key-0000000001", black_box(&sealed)));
    });
}

criterion_group!(benches, bench_puts, bench_decode, bench_tokens);
criterion_main!(benches);
