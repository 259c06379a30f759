//! Wire conversions for the replication and anti-entropy messages between zones.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{Content, Dot, Hlc, Incarnation, OpId, TransactionTag, VersionVector};
use meridian_core::api::packed_records::PackedRecords;
use meridian_core::api::peer_message::{RangeKeyHashes, RangeStates, ReplicationMessage};
use meridian_core::api::write::Effect;
use meridian_proto::peer::v1 as pb;
use pb::exchange::Body;

use super::wire_helpers::{
    WireError, context_from_wire, context_to_wire, pack, pairs_from_wire, pairs_to_wire,
    require_variant, u16_from_wire, u128_from_wire, u128_to_wire, unpack, vector_from_wire,
    vector_to_wire,
};

#[expect(
    clippy::too_many_lines,
    reason = "one arm for each message, and nothing else"
)]
pub(crate) fn to_wire(body: ReplicationMessage) -> Body {
    match body {
        ReplicationMessage::Subscribe {
            received,
            known,
            relay,
            omit_own,
            rewind,
            incarnation,
            no_expiry_by_ms: nothing_ends_by_ms,
        } => Body::Subscribe(pb::Subscribe {
            received: vector_to_wire(&received),
            known: known_to_wire(known),
            omit_own,
            relay: relay.into_iter().map(Incarnation::raw).collect(),
            rewind,
            incarnation: incarnation.raw(),
            nothing_ends_by_ms,
        }),
        ReplicationMessage::Effects {
            incarnation,
            first,
            effects,
            received,
        } => Body::Effects(pb::Effects {
            incarnation: incarnation.raw(),
            first,
            effects: effects.into_iter().map(effect_to_wire).collect(),
            received: vector_to_wire(&received),
        }),
        ReplicationMessage::NeedsAntiEntropy => Body::MustCompare(pb::MustCompare {}),
        ReplicationMessage::AntiEntropyOpen { session } => {
            Body::CompareOpen(pb::CompareOpen { session })
        }
        ReplicationMessage::AntiEntropyOpened { session, snapshot } => {
            Body::CompareOpened(pb::CompareOpened {
                session,
                snapshot: vector_to_wire(&snapshot),
            })
        }
        ReplicationMessage::AntiEntropyHashes { session, from } => {
            Body::CompareHashes(pb::CompareHashes { session, from })
        }
        ReplicationMessage::AntiEntropyRanges {
            session,
            from,
            ranges,
        } => Body::CompareRanges(pb::CompareRanges {
            session,
            from,
            ranges: ranges.into_iter().map(range_to_wire).collect(),
        }),
        ReplicationMessage::AntiEntropyFetch { session, from, to } => {
            Body::CompareFetch(pb::CompareFetch { session, from, to })
        }
        ReplicationMessage::AntiEntropyStates {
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
        ReplicationMessage::AntiEntropyFetchOpIds {
            session,
            from,
            received,
        } => Body::CompareRecall(pb::CompareRecall {
            session,
            from,
            received: vector_to_wire(&received),
        }),
        ReplicationMessage::AntiEntropyOpIds {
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
        ReplicationMessage::AntiEntropyCompareKeys { session, ranges } => {
            let to_wire =
                |RangeKeyHashes { from, to, hashes }| pb::RangeKeyHashes { from, to, hashes };
            let ranges = ranges.into_iter().map(to_wire).collect();
            Body::CompareKeys(pb::CompareKeys { session, ranges })
        }
        ReplicationMessage::AntiEntropyDifferences {
            session,
            from,
            differences,
            next,
        } => Body::CompareDifferences(pb::CompareDifferences {
            session,
            from,
            differences: differences.into_iter().map(states_to_wire).collect(),
            next,
        }),
        ReplicationMessage::AntiEntropyCopyKeys { session, from } => {
            Body::CopyKeys(pb::CopyKeys { session, from })
        }
        ReplicationMessage::AntiEntropyCopied {
            session,
            plain,
            others,
        } => Body::CopiedKeys(pb::CopiedKeys {
            session,
            plain: plain.0,
            others: Some(states_to_wire(others)),
        }),
        ReplicationMessage::CheckTombstones { stable, tombstones } => {
            Body::CheckTombstones(pb::CheckTombstones {
                stable: vector_to_wire(&stable),
                tombstones: tombstones.into_iter().map(tombstone_to_wire).collect(),
            })
        }
        ReplicationMessage::AntiEntropyLost { session } => {
            Body::CompareLost(pb::CompareLost { session })
        }
    }
}

fn range_to_wire((to, hash): (bytes::Bytes, u128)) -> pb::RangeHash {
    pb::RangeHash {
        to,
        hash: u128_to_wire(hash),
    }
}

fn known_to_wire(known: BTreeMap<Incarnation, VersionVector>) -> Vec<pb::Known> {
    let entry_to_wire = |(group, received): (Incarnation, VersionVector)| pb::Known {
        incarnation: group.raw(),
        received: vector_to_wire(&received),
    };
    known.into_iter().map(entry_to_wire).collect()
}

pub(crate) fn from_wire(body: Option<Body>) -> Result<ReplicationMessage, WireError> {
    Ok(match require_variant("exchange", body)? {
        Body::Subscribe(subscribe) => subscribe_from_wire(subscribe)?,
        Body::Effects(effects) => ReplicationMessage::Effects {
            incarnation: Incarnation::from_raw(effects.incarnation),
            first: effects.first,
            effects: effects
                .effects
                .into_iter()
                .map(effect_from_wire)
                .collect::<Result<_, _>>()?,
            received: vector_from_wire("received", &effects.received)?,
        },
        Body::MustCompare(pb::MustCompare {}) => ReplicationMessage::NeedsAntiEntropy,
        Body::CompareOpen(open) => ReplicationMessage::AntiEntropyOpen {
            session: open.session,
        },
        Body::CompareOpened(opened) => ReplicationMessage::AntiEntropyOpened {
            session: opened.session,
            snapshot: vector_from_wire("snapshot", &opened.snapshot)?,
        },
        Body::CompareHashes(hashes) => ReplicationMessage::AntiEntropyHashes {
            session: hashes.session,
            from: hashes.from,
        },
        Body::CompareRanges(ranges) => ranges_from_wire(ranges)?,
        Body::CompareFetch(fetch) => ReplicationMessage::AntiEntropyFetch {
            session: fetch.session,
            from: fetch.from,
            to: fetch.to,
        },
        Body::CompareStates(states) => ReplicationMessage::AntiEntropyStates {
            session: states.session,
            from: states.from,
            to: states.to,
            states: pairs_from_wire(states.states),
        },
        Body::CompareRecall(recall) => ReplicationMessage::AntiEntropyFetchOpIds {
            session: recall.session,
            from: recall.from,
            received: vector_from_wire("received", &recall.received)?,
        },
        Body::CompareRecalled(recalled) => ReplicationMessage::AntiEntropyOpIds {
            session: recalled.session,
            from: recalled.from,
            next: recalled.next,
            floor_ms: recalled.floor_ms,
            operations: pairs_from_wire(recalled.operations),
        },
        Body::CompareKeys(keys) => key_hashes_from_wire(keys),
        Body::CompareDifferences(found) => differences_from_wire(found),
        Body::CopyKeys(pb::CopyKeys { session, from }) => {
            ReplicationMessage::AntiEntropyCopyKeys { session, from }
        }
        Body::CopiedKeys(page) => ReplicationMessage::AntiEntropyCopied {
            session: page.session,
            plain: PackedRecords(page.plain),
            others: states_from_wire(require_variant("range of copied keys", page.others)?),
        },
        Body::CheckTombstones(check) => ReplicationMessage::CheckTombstones {
            stable: vector_from_wire("stable", &check.stable)?,
            tombstones: check
                .tombstones
                .into_iter()
                .map(tombstone_from_wire)
                .collect(),
        },
        Body::CompareLost(lost) => ReplicationMessage::AntiEntropyLost {
            session: lost.session,
        },
    })
}

fn tombstone_to_wire((key, dot): (Bytes, Dot)) -> pb::ListedTombstone {
    pb::ListedTombstone {
        key,
        incarnation: dot.incarnation.raw(),
        counter: dot.counter,
    }
}

fn tombstone_from_wire(listed: pb::ListedTombstone) -> (Bytes, Dot) {
    let incarnation = Incarnation::from_raw(listed.incarnation);
    (listed.key, Dot::new(incarnation, listed.counter))
}

fn states_to_wire(range: RangeStates) -> pb::RangeStates {
    pb::RangeStates {
        from: range.from,
        to: range.to,
        states: pairs_to_wire(range.states),
    }
}

fn key_hashes_from_wire(keys: pb::CompareKeys) -> ReplicationMessage {
    let range = |pb::RangeKeyHashes { from, to, hashes }| RangeKeyHashes { from, to, hashes };
    ReplicationMessage::AntiEntropyCompareKeys {
        session: keys.session,
        ranges: keys.ranges.into_iter().map(range).collect(),
    }
}

fn states_from_wire(range: pb::RangeStates) -> RangeStates {
    RangeStates {
        from: range.from,
        to: range.to,
        states: pairs_from_wire(range.states),
    }
}

fn differences_from_wire(found: pb::CompareDifferences) -> ReplicationMessage {
    ReplicationMessage::AntiEntropyDifferences {
        session: found.session,
        from: found.from,
        differences: found
            .differences
            .into_iter()
            .map(states_from_wire)
            .collect(),
        next: found.next,
    }
}

fn subscribe_from_wire(subscribe: pb::Subscribe) -> Result<ReplicationMessage, WireError> {
    let mut known = BTreeMap::new();
    for entry in subscribe.known {
        known.insert(
            Incarnation::from_raw(entry.incarnation),
            vector_from_wire("known", &entry.received)?,
        );
    }
    Ok(ReplicationMessage::Subscribe {
        received: vector_from_wire("received", &subscribe.received)?,
        known,
        omit_own: subscribe.omit_own,
        relay: subscribe
            .relay
            .into_iter()
            .map(Incarnation::from_raw)
            .collect(),
        rewind: subscribe.rewind,
        incarnation: Incarnation::from_raw(subscribe.incarnation),
        no_expiry_by_ms: subscribe.nothing_ends_by_ms,
    })
}

fn ranges_from_wire(ranges: pb::CompareRanges) -> Result<ReplicationMessage, WireError> {
    let mut hashes = Vec::with_capacity(ranges.ranges.len());
    for range in ranges.ranges {
        hashes.push((range.to, u128_from_wire("range hash", &range.hash)?));
    }
    Ok(ReplicationMessage::AntiEntropyRanges {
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
        replaced: context_to_wire(&effect.replaced),
        written_at: effect.written_at.0,
        expires_at_ms: effect.expires_at_ms,
        op_id: effect.op_id.map(|op_id| pb::OpId {
            stamp_ms: op_id.stamp_ms,
            id: u128_to_wire(op_id.id),
        }),
        transaction: effect.transaction.map(|tag| pb::TransactionTag {
            id: u128_to_wire(tag.id),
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
        replaced: context_from_wire("replaced", &effect.replaced)?,
        written_at: Hlc(effect.written_at),
        expires_at_ms: effect.expires_at_ms,
        op_id: effect.op_id.map(op_id_from_wire).transpose()?,
        transaction: effect.transaction.map(tag_from_wire).transpose()?,
    })
}

fn content_from_wire(encoded: &[u8]) -> Result<Content, WireError> {
    let field = "content";
    let content: Content = unpack(field, encoded)?;
    let valid = Some(content).filter(Content::is_allowed_in_effect);
    valid.ok_or(WireError::Malformed { field })
}

fn op_id_from_wire(op_id: pb::OpId) -> Result<OpId, WireError> {
    Ok(OpId {
        stamp_ms: op_id.stamp_ms,
        id: u128_from_wire("op id", &op_id.id)?,
    })
}

fn tag_from_wire(tag: pb::TransactionTag) -> Result<TransactionTag, WireError> {
    Ok(TransactionTag {
        id: u128_from_wire("transaction", &tag.id)?,
        parts: u16_from_wire("parts", tag.parts)?,
    })
}
