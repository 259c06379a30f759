//! Wire conversions for the replication and anti-entropy messages between zones.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, Hlc, Incarnation, OpId, TransactionTag, VersionVector};
use meridian_core::api::message::Replication;
use meridian_core::api::write::Effect;
use meridian_proto::peer::v1 as pb;
use pb::exchange::Body;

use super::wire::{
    WireError, context, context_bytes, kind, pack, pairs_from_wire, pairs_to_wire, small, unpack,
    vector, vector_bytes, wide, wide_bytes,
};

#[expect(
    clippy::too_many_lines,
    reason = "one arm for each message, and nothing else"
)]
pub(crate) fn to_wire(body: Replication) -> Body {
    match body {
        Replication::Subscribe {
            received,
            known,
            relay,
            rewind,
            incarnation,
            nothing_ends_by_ms,
        } => Body::Subscribe(pb::Subscribe {
            received: vector_bytes(&received),
            known: known_to_wire(known),
            relay: relay.into_iter().map(Incarnation::raw).collect(),
            rewind,
            incarnation: incarnation.raw(),
            nothing_ends_by_ms,
        }),
        Replication::Effects {
            incarnation,
            first,
            effects,
            received,
        } => Body::Effects(pb::Effects {
            incarnation: incarnation.raw(),
            first,
            effects: effects.into_iter().map(effect_to_wire).collect(),
            received: vector_bytes(&received),
        }),
        Replication::MustCompare => Body::MustCompare(pb::MustCompare {}),
        Replication::CompareOpen { session } => Body::CompareOpen(pb::CompareOpen { session }),
        Replication::CompareOpened { session, snapshot } => {
            Body::CompareOpened(pb::CompareOpened {
                session,
                snapshot: vector_bytes(&snapshot),
            })
        }
        Replication::CompareHashes { session, from } => {
            Body::CompareHashes(pb::CompareHashes { session, from })
        }
        Replication::CompareRanges {
            session,
            from,
            ranges,
        } => Body::CompareRanges(pb::CompareRanges {
            session,
            from,
            ranges: ranges.into_iter().map(range_to_wire).collect(),
        }),
        Replication::CompareFetch { session, from, to } => {
            Body::CompareFetch(pb::CompareFetch { session, from, to })
        }
        Replication::CompareStates {
            session,
            from,
            to,
            states,
        } => Body::CompareStates(pb::CompareStates {
            session,
            from,
            to,
            states: pairs_to_wire(states),
        }),
        Replication::CompareRecall {
            session,
            from,
            received,
        } => Body::CompareRecall(pb::CompareRecall {
            session,
            from,
            received: vector_bytes(&received),
        }),
        Replication::CompareRecalled {
            session,
            from,
            next,
            floor_ms,
            operations,
        } => Body::CompareRecalled(pb::CompareRecalled {
            session,
            from,
            next,
            floor_ms,
            operations: pairs_to_wire(operations),
        }),
        Replication::CompareLost { session } => Body::CompareLost(pb::CompareLost { session }),
    }
}

fn range_to_wire((to, hash): (bytes::Bytes, u128)) -> pb::RangeHash {
    pb::RangeHash {
        to,
        hash: wide_bytes(hash),
    }
}

fn known_to_wire(known: BTreeMap<Incarnation, VersionVector>) -> Vec<pb::Known> {
    let known_of = |(group, received): (Incarnation, VersionVector)| pb::Known {
        incarnation: group.raw(),
        received: vector_bytes(&received),
    };
    known.into_iter().map(known_of).collect()
}

pub(crate) fn from_wire(body: Option<Body>) -> Result<Replication, WireError> {
    Ok(match kind("exchange", body)? {
        Body::Subscribe(subscribe) => subscribe_from_wire(subscribe)?,
        Body::Effects(effects) => Replication::Effects {
            incarnation: Incarnation::from_raw(effects.incarnation),
            first: effects.first,
            effects: effects
                .effects
                .into_iter()
                .map(effect_from_wire)
                .collect::<Result<_, _>>()?,
            received: vector("received", &effects.received)?,
        },
        Body::MustCompare(pb::MustCompare {}) => Replication::MustCompare,
        Body::CompareOpen(open) => Replication::CompareOpen {
            session: open.session,
        },
        Body::CompareOpened(opened) => Replication::CompareOpened {
            session: opened.session,
            snapshot: vector("snapshot", &opened.snapshot)?,
        },
        Body::CompareHashes(hashes) => Replication::CompareHashes {
            session: hashes.session,
            from: hashes.from,
        },
        Body::CompareRanges(ranges) => ranges_from_wire(ranges)?,
        Body::CompareFetch(fetch) => Replication::CompareFetch {
            session: fetch.session,
            from: fetch.from,
            to: fetch.to,
        },
        Body::CompareStates(states) => Replication::CompareStates {
            session: states.session,
            from: states.from,
            to: states.to,
            states: pairs_from_wire(states.states),
        },
        Body::CompareRecall(recall) => Replication::CompareRecall {
            session: recall.session,
            from: recall.from,
            received: vector("received", &recall.received)?,
        },
        Body::CompareRecalled(recalled) => Replication::CompareRecalled {
            session: recalled.session,
            from: recalled.from,
            next: recalled.next,
            floor_ms: recalled.floor_ms,
            operations: pairs_from_wire(recalled.operations),
        },
        Body::CompareLost(lost) => Replication::CompareLost {
            session: lost.session,
        },
    })
}

fn subscribe_from_wire(subscribe: pb::Subscribe) -> Result<Replication, WireError> {
    let mut known = BTreeMap::new();
    for entry in subscribe.known {
        known.insert(
            Incarnation::from_raw(entry.incarnation),
            vector("known", &entry.received)?,
        );
    }
    Ok(Replication::Subscribe {
        received: vector("received", &subscribe.received)?,
        known,
        relay: subscribe
            .relay
            .into_iter()
            .map(Incarnation::from_raw)
            .collect(),
        rewind: subscribe.rewind,
        incarnation: Incarnation::from_raw(subscribe.incarnation),
        nothing_ends_by_ms: subscribe.nothing_ends_by_ms,
    })
}

fn ranges_from_wire(ranges: pb::CompareRanges) -> Result<Replication, WireError> {
    let mut hashes = Vec::with_capacity(ranges.ranges.len());
    for range in ranges.ranges {
        hashes.push((range.to, wide("range hash", &range.hash)?));
    }
    Ok(Replication::CompareRanges {
        session: ranges.session,
        from: ranges.from,
        ranges: hashes,
    })
}

fn effect_to_wire(effect: Effect) -> pb::Effect {
    pb::Effect {
        key: effect.key,
        content: if matches!(effect.content, Content::Value(_) | Content::Tombstone) {
            Bytes::new()
        } else {
            pack(&effect.content)
        },
        value: if let Content::Value(value) = effect.content {
            Some(value)
        } else {
            None
        },
        replaced: context_bytes(&effect.replaced),
        written_at: effect.written_at.0,
        expires_at_ms: effect.expires_at_ms,
        op_id: effect.op_id.map(|op_id| pb::OpId {
            stamp_ms: op_id.stamp_ms,
            id: wide_bytes(op_id.id),
        }),
        transaction: effect.transaction.map(|tag| pb::TransactionTag {
            id: wide_bytes(tag.id),
            parts: u32::from(tag.parts),
        }),
    }
}

fn effect_from_wire(effect: pb::Effect) -> Result<Effect, WireError> {
    Ok(Effect {
        key: effect.key,
        content: if effect.content.is_empty() {
            effect.value.map_or(Content::Tombstone, Content::Value)
        } else {
            content_from_wire(&effect.content)?
        },
        replaced: context("replaced", &effect.replaced)?,
        written_at: Hlc(effect.written_at),
        expires_at_ms: effect.expires_at_ms,
        op_id: effect.op_id.map(op_id_from_wire).transpose()?,
        transaction: effect.transaction.map(tag_from_wire).transpose()?,
    })
}

fn content_from_wire(packed: &[u8]) -> Result<Content, WireError> {
    let what = "content";
    let content: Content = unpack(what, packed)?;
    let left = Some(content).filter(Content::may_be_left);
    left.ok_or(WireError::Packed { what })
}

fn op_id_from_wire(op_id: pb::OpId) -> Result<OpId, WireError> {
    Ok(OpId {
        stamp_ms: op_id.stamp_ms,
        id: wide("op id", &op_id.id)?,
    })
}

fn tag_from_wire(tag: pb::TransactionTag) -> Result<TransactionTag, WireError> {
    Ok(TransactionTag {
        id: wide("transaction", &tag.id)?,
        parts: small("parts", tag.parts)?,
    })
}
