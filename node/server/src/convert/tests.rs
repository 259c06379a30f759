use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, TransactionTag, VersionVector, ZoneId,
};
use meridian_core::api::internal_requests::InternalResponse;
use meridian_core::api::message_relay::RelayedMessage;
use meridian_core::api::mirror::MirrorPage;
use meridian_core::api::peer_message::{
    AdmissionMessage, BootstrapState, PeerMessage, RaftSnapshotMessage, ReplicationMessage,
};
use meridian_core::api::request::{Request, Response, Write};
use meridian_core::api::write::{Effect, WriteIntent};
use meridian_core::ids::{GroupId, KeyspaceId, NodeId, ReplicationEndpoint, RequestId, ShardId};
use meridian_proto::peer::v1 as pb;
use proptest::prelude::*;
use prost::Message as _;
use raft::eraftpb;

use super::peer;

fn round_trip(message: PeerMessage) -> PeerMessage {
    let bytes = peer::to_wire(message).encode_to_vec();
    peer::from_wire(pb::PeerMessage::decode(&bytes[..]).unwrap()).unwrap()
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..24).prop_map(Bytes::from)
}

fn incarnation() -> impl Strategy<Value = Incarnation> {
    any::<u64>().prop_map(Incarnation::from_raw)
}

fn vector() -> impl Strategy<Value = VersionVector> {
    prop::collection::vec((incarnation(), 1..u64::MAX), 0..4)
        .prop_map(|entries| entries.into_iter().collect())
}

fn context() -> impl Strategy<Value = CausalContext> {
    (
        vector(),
        prop::collection::vec((incarnation(), 1..99_u64), 0..4),
    )
        .prop_map(|(vector, dots)| {
            let mut context = CausalContext::from_vector(vector);
            for (incarnation, counter) in dots {
                context.insert(Dot::new(incarnation, counter));
            }
            context
        })
}

fn group() -> impl Strategy<Value = GroupId> {
    any::<(u32, u16, u16, u32)>().prop_map(|(keyspace, shard, zone, epoch)| GroupId {
        keyspace: KeyspaceId(keyspace),
        shard: ShardId(shard),
        zone: ZoneId(zone),
        epoch,
    })
}

fn content() -> impl Strategy<Value = Content> {
    prop_oneof![bytes().prop_map(Content::Value), Just(Content::Tombstone)]
}

fn effect() -> impl Strategy<Value = Effect> {
    let tail = any::<(u64, Option<u64>, Option<(u64, u128)>, Option<(u128, u16)>)>();
    (bytes(), content(), context(), tail).prop_map(
        |(key, content, replaced, (at, expires_at_ms, op_id, tag))| Effect {
            key,
            content,
            replaced,
            written_at: Hlc(at),
            expires_at_ms,
            op_id: op_id.map(|(stamp_ms, id)| OpId { stamp_ms, id }),
            transaction: tag.map(|(id, parts)| TransactionTag { id, parts }),
        },
    )
}

fn known_vectors() -> impl Strategy<Value = BTreeMap<Incarnation, VersionVector>> {
    prop::collection::btree_map(incarnation(), vector(), 0..3)
}

fn pairs() -> impl Strategy<Value = Vec<(Bytes, Bytes)>> {
    prop::collection::vec((bytes(), bytes()), 0..4)
}

#[expect(
    clippy::too_many_lines,
    reason = "one arm for each message, and nothing else"
)]
fn replication() -> impl Strategy<Value = ReplicationMessage> {
    prop_oneof![
        (
            vector(),
            known_vectors(),
            prop::collection::vec(incarnation(), 0..3),
            any::<bool>(),
            incarnation(),
            any::<Option<u64>>()
        )
            .prop_map(
                |(received, known, relay, rewind, incarnation, nothing_ends_by_ms)| {
                    ReplicationMessage::Subscribe {
                        omit_own: true,
                        received,
                        known,
                        relay,
                        rewind,
                        incarnation,
                        no_expiry_by_ms: nothing_ends_by_ms,
                    }
                }
            ),
        (
            incarnation(),
            any::<u64>(),
            prop::collection::vec(effect(), 0..4),
            vector()
        )
            .prop_map(|(incarnation, first, effects, received)| {
                ReplicationMessage::Effects {
                    incarnation,
                    first,
                    effects,
                    received,
                }
            }),
        Just(ReplicationMessage::NeedsAntiEntropy),
        any::<u64>().prop_map(|session| ReplicationMessage::AntiEntropyOpen { session }),
        (any::<u64>(), vector()).prop_map(|(session, snapshot)| {
            ReplicationMessage::AntiEntropyOpened { session, snapshot }
        }),
        (any::<u64>(), bytes())
            .prop_map(|(session, from)| ReplicationMessage::AntiEntropyHashes { session, from }),
        (
            any::<u64>(),
            bytes(),
            prop::collection::vec((bytes(), any::<u128>()), 0..3)
        )
            .prop_map(
                |(session, from, ranges)| ReplicationMessage::AntiEntropyRanges {
                    session,
                    from,
                    ranges
                }
            ),
        (any::<u64>(), bytes(), bytes()).prop_map(|(session, from, to)| {
            ReplicationMessage::AntiEntropyFetch { session, from, to }
        }),
        (any::<u64>(), bytes(), bytes(), pairs()).prop_map(|(session, from, to, states)| {
            ReplicationMessage::AntiEntropyStates {
                session,
                from,
                to,
                states,
            }
        }),
        (any::<u64>(), bytes(), vector()).prop_map(|(session, from, received)| {
            ReplicationMessage::AntiEntropyFetchOpIds {
                session,
                from,
                received,
            }
        }),
        (any::<(u64, u64)>(), bytes(), bytes(), pairs()).prop_map(
            |((session, floor_ms), from, next, operations)| ReplicationMessage::AntiEntropyOpIds {
                session,
                from,
                next,
                floor_ms,
                operations,
            }
        ),
        any::<u64>().prop_map(|session| ReplicationMessage::AntiEntropyLost { session }),
        key_comparison(),
        tombstone_check(),
    ]
}

fn tombstone_check() -> impl Strategy<Value = ReplicationMessage> {
    (vector(), bytes(), any::<u64>(), any::<u64>()).prop_map(|(stable, key, raw, counter)| {
        let dot = meridian_causal::Dot::new(Incarnation::from_raw(raw), counter);
        let tombstones = vec![(key, dot)];
        ReplicationMessage::CheckTombstones { stable, tombstones }
    })
}

fn key_comparison() -> impl Strategy<Value = ReplicationMessage> {
    use meridian_core::api::peer_message::{RangeKeyHashes, RangeStates};

    prop_oneof![
        (any::<u64>(), bytes(), bytes(), bytes()).prop_map(|(session, from, to, hashes)| {
            let ranges = vec![RangeKeyHashes { from, to, hashes }];
            ReplicationMessage::AntiEntropyCompareKeys { session, ranges }
        }),
        (any::<u64>(), bytes())
            .prop_map(|(session, from)| ReplicationMessage::AntiEntropyCopyKeys { session, from }),
        (any::<u64>(), bytes(), bytes(), pairs()).prop_map(|(session, from, to, states)| {
            ReplicationMessage::AntiEntropyCopied {
                session,
                plain: states.iter().cloned().collect(),
                others: RangeStates { from, to, states },
            }
        }),
        (
            any::<u64>(),
            bytes(),
            bytes(),
            pairs(),
            prop::option::of(bytes())
        )
            .prop_map(|(session, from, to, states, next)| {
                ReplicationMessage::AntiEntropyDifferences {
                    session,
                    from: from.clone(),
                    differences: vec![RangeStates { from, to, states }],
                    next,
                }
            }),
    ]
}

fn raft_message() -> impl Strategy<Value = eraftpb::Message> {
    let entry = (0..3_i32, any::<(u64, u64)>(), bytes(), bytes()).prop_map(
        |(entry_type, (term, index), data, context)| eraftpb::Entry {
            entry_type,
            term,
            index,
            data: data.into(),
            context: context.into(),
            ..eraftpb::Entry::default()
        },
    );
    let snapshot = (
        bytes(),
        prop::collection::vec(any::<u64>(), 0..4),
        any::<(u64, u64)>(),
    )
        .prop_map(|(data, voters, (index, term))| eraftpb::Snapshot {
            data: data.into(),
            metadata: Some(eraftpb::SnapshotMetadata {
                conf_state: Some(eraftpb::ConfState {
                    voters,
                    auto_leave: true,
                    ..eraftpb::ConfState::default()
                }),
                index,
                term,
            }),
        });
    let numbers = any::<(u64, u64, u64, u64, u64, u64, u64, u64, u64, i64)>();
    (
        0..19_i32,
        numbers,
        prop::collection::vec(entry, 0..3),
        prop::option::of(snapshot),
        any::<bool>(),
        bytes(),
    )
        .prop_map(
            |(msg_type, n, entries, snapshot, reject, context)| eraftpb::Message {
                msg_type,
                to: n.0,
                from: n.1,
                term: n.2,
                log_term: n.3,
                index: n.4,
                entries,
                commit: n.5,
                commit_term: n.6,
                snapshot,
                request_snapshot: n.7,
                reject,
                reject_hint: n.8,
                context: context.into(),
                deprecated_priority: n.0,
                priority: n.9,
            },
        )
}

fn message() -> impl Strategy<Value = PeerMessage> {
    prop_oneof![
        (group(), raft_message()).prop_map(|(group, message)| PeerMessage::Raft {
            group,
            message: Box::new(message)
        }),
        (
            any::<(u32, u32, u16, u16, u16, u64, bool, Option<u16>)>(),
            replication()
        )
            .prop_map(|(n, body)| {
                let side = |keyspace, zone, shard| ReplicationEndpoint {
                    keyspace: KeyspaceId(keyspace),
                    zone: ZoneId(zone),
                    shard: ShardId(shard),
                };
                PeerMessage::Replication {
                    from: side(n.0, n.3, n.7.unwrap_or(n.2)),
                    to: side(n.1, n.4, n.2),
                    reply_to: NodeId(n.5),
                    forwarded: n.6,
                    body,
                }
            }),
        (group(), any::<u64>(), bytes(), pairs(), any::<bool>()).prop_map(
            |(group, snapshot_id, after, records, done)| {
                PeerMessage::RaftSnapshot {
                    group,
                    body: RaftSnapshotMessage::Page {
                        snapshot: snapshot_id,
                        after,
                        is_packed: records.len() % 2 == 0,
                        records: records.into_iter().collect(),
                        done,
                    },
                }
            }
        ),
        (group(), any::<u64>(), bytes()).prop_map(|(group, snapshot_id, after)| {
            PeerMessage::RaftSnapshot {
                group,
                body: RaftSnapshotMessage::Fetch {
                    snapshot: snapshot_id,
                    after,
                },
            }
        }),
        admission(),
        forwarding(),
        (forwarding(), any::<(u64, u64, bool, Option<bool>)>())
            .prop_map(|(message, n)| relayed(n, message)),
    ]
}

fn relayed(
    (from, to, again, is_short_of_space): (u64, u64, bool, Option<bool>),
    message: PeerMessage,
) -> PeerMessage {
    PeerMessage::Relayed(RelayedMessage {
        from: NodeId(from),
        to: NodeId(to),
        can_relay_again: again,
        is_short_of_space,
        message: Box::new(message),
    })
}

#[test]
fn relayed_admission_message_and_nested_relay_are_dropped() {
    let hello = PeerMessage::Admission(AdmissionMessage::HelloResponse {
        store: 1,
        on_record: 1,
        admitted: None,
        replaced_by: None,
        run: 0,
        earlier_progress: 0,
    });
    for message in [relayed((1, 2, true, None), hello.clone()), hello] {
        let error =
            peer::from_wire(peer::to_wire(relayed((3, 2, true, None), message))).unwrap_err();
        assert!(error.is_version_mismatch(), "{error}");
    }
}

fn admission() -> impl Strategy<Value = PeerMessage> {
    prop_oneof![
        any::<(u128, u128, [Option<u32>; 2], [u64; 2])>().prop_map(
            |(store, on_record, generations, [run, earlier])| {
                PeerMessage::Admission(AdmissionMessage::HelloResponse {
                    store,
                    on_record,
                    admitted: generations[0],
                    replaced_by: generations[1],
                    run,
                    earlier_progress: earlier,
                })
            }
        ),
        (0..3_u8, any::<(u128, u64, u64, Option<Vec<u64>>)>()).prop_map(
            |(state, (store, progress, run, unheard))| {
                let state = [
                    BootstrapState::Checking,
                    BootstrapState::Wiped,
                    BootstrapState::Member,
                ][usize::from(state % 3)];
                PeerMessage::Admission(AdmissionMessage::Hello {
                    cluster: "demo".into(),
                    store,
                    state,
                    contact_ages_ms: unheard
                        .iter()
                        .flatten()
                        .map(|node| (NodeId(*node), node ^ run))
                        .collect(),
                    unreachable: unheard.map(|nodes| nodes.into_iter().map(NodeId).collect()),
                    progress,
                    run,
                })
            }
        ),
    ]
}

fn forwarding() -> impl Strategy<Value = PeerMessage> {
    prop_oneof![
        (bytes(), content(), context(), any::<(u64, u64, u128)>()).prop_map(
            |(key, content, context, n)| {
                let op_id = OpId {
                    stamp_ms: n.1,
                    id: n.2,
                };
                let intent = WriteIntent::IfContext(context);
                let write = Write {
                    keyspace: KeyspaceId(1),
                    key,
                    content,
                    intent,
                    op_id,
                    expires_at_ms: None,
                };
                PeerMessage::Forward {
                    id: RequestId(n.0),
                    deadline_ms: 9,
                    request: Box::new(Request::from(write)),
                }
            }
        ),
        any::<(u64, u64, u128)>().prop_map(|n| PeerMessage::ForwardResponse {
            id: RequestId(n.0),
            result: Box::new(Err(meridian_core::Error::OutcomeUnknown {
                op_id: OpId {
                    stamp_ms: n.1,
                    id: n.2
                }
            })),
        }),
    ]
}

proptest! {
    #[test]
    fn peer_messages_round_trip(message in message()) {
        prop_assert_eq!(round_trip(message.clone()), message);
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(wire) = pb::PeerMessage::decode(&bytes[..]) {
            drop(peer::from_wire(wire));
        }
    }
}

#[test]
fn message_in_another_format_version_is_distinguished_from_a_corrupt_one() {
    let forward = |request: &'static [u8]| pb::PeerMessage {
        message: Some(pb::peer_message::Message::Forward(pb::Forward {
            id: 1,
            deadline_ms: 1,
            request: Bytes::from_static(request),
        })),
    };
    assert!(
        peer::from_wire(forward(&[1, 0]))
            .unwrap_err()
            .is_version_mismatch()
    );
    assert!(
        !peer::from_wire(forward(&[2, 0xff]))
            .unwrap_err()
            .is_version_mismatch()
    );
    assert!(
        !peer::from_wire(forward(&[]))
            .unwrap_err()
            .is_version_mismatch()
    );
}

#[test]
fn reported_size_of_a_mirror_page_is_a_close_upper_bound() {
    for (key_bytes, record_bytes) in [(0, 0), (1, 100), (16, 70_000), (4096, 1 << 20)] {
        let mut received = VersionVector::new();
        received.advance(Incarnation::from_raw(u64::MAX), u64::MAX);
        let page = MirrorPage {
            received,
            unchanged: vec![(vec![4; key_bytes].into(), vec![5; key_bytes].into())],
            source: Incarnation::from_raw(u64::MAX),
            index: u64::MAX,
            full: true,
            from: vec![1; key_bytes].into(),
            records: vec![2; record_bytes].into(),
            next: Some(vec![3; key_bytes].into()),
        };
        let reported = page.shipped_bytes();
        let response: Response = InternalResponse::MirrorPage(Box::new(page)).into();
        let message = PeerMessage::ForwardResponse {
            id: RequestId(u64::MAX),
            result: Box::new(Ok(response)),
        };
        let sent = peer::to_wire(message).encoded_len();
        assert!(
            sent <= reported && reported < sent + 64,
            "{reported} told and {sent} sent"
        );
    }
}
