//! Wire conversions for messages between nodes: the outer `PeerMessage`, Raft snapshots, forwarded
//! requests, and the admission messages with which nodes check the identities of each other's
//! stores.

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::message_relay::RelayedMessage;
use meridian_core::api::node_condition::NodeCondition;
use meridian_core::api::packed_records::PackedRecords;
use meridian_core::api::peer_message::{
    AdmissionMessage, BootstrapState, PeerMessage, RaftSnapshotMessage,
};
use meridian_core::api::pulse::Pulse;
use meridian_core::api::request::Response;
use meridian_core::api::transaction::ActionResult;
use meridian_core::ids::{KeyspaceId, NodeId, ReplicationEndpoint, RequestId, ShardId};
use meridian_proto::peer::v1 as pb;
use pb::peer_message::Message as Wire;

use super::wire_helpers::{
    WireError, group_from_wire, group_to_wire, pack, pairs_from_wire, pairs_to_wire,
    require_variant, u16_from_wire, u128_from_wire, u128_to_wire, unpack,
};
use super::{raft, replication};
use crate::api_error::OVERSIZED_RESPONSE;

/// Converts a message for sending to a peer.
pub(crate) fn to_wire(message: PeerMessage) -> pb::PeerMessage {
    let wire = match message {
        PeerMessage::Raft { group, message } => Wire::Raft(pb::Raft {
            group: Some(group_to_wire(group)),
            message: Some(raft::to_wire(*message)),
        }),
        PeerMessage::Forward {
            id,
            deadline_ms,
            request,
        } => Wire::Forward(pb::Forward {
            id: id.0,
            deadline_ms,
            request: pack(&*request),
        }),
        PeerMessage::ForwardResponse { id, result } => Wire::Forwarded(pb::Forwarded {
            id: id.0,
            result: pack(&*result),
        }),
        PeerMessage::Replication {
            from,
            to,
            reply_to,
            forwarded: passed,
            body,
        } => Wire::Exchange(pb::Exchange {
            keyspace: to.keyspace.0,
            from_keyspace: from.keyspace.0,
            shard: u32::from(to.shard.0),
            from_shard: (from.shard != to.shard).then_some(u32::from(from.shard.0)),
            from_zone: u32::from(from.zone.0),
            to_zone: u32::from(to.zone.0),
            reply_to: reply_to.0,
            passed,
            body: Some(replication::to_wire(body)),
        }),
        PeerMessage::RaftSnapshot { group, body } => Wire::Image(pb::Image {
            group: Some(group_to_wire(group)),
            body: Some(snapshot_to_wire(body)),
        }),
        PeerMessage::FastPath { group, message } => Wire::FastPath(pb::FastPath {
            group: Some(group_to_wire(group)),
            message: pack(&*message),
        }),
        PeerMessage::Pulse(pulse) => Wire::Pulse(pb::Pulse {
            boot: pulse.boot,
            core_index: pulse.core_index,
            core_count: pulse.core_count,
            shard: u32::from(pulse.shard.0),
        }),
        PeerMessage::Admission(admission) => Wire::Admission(pb::Admission {
            body: Some(admission_to_wire(admission)),
        }),
        PeerMessage::Relayed(relayed) => Wire::Detour(Box::new(pb::Detour {
            from: relayed.from.0,
            to: relayed.to.0,
            again: relayed.can_relay_again,
            short_of_space: relayed.is_short_of_space,
            message: Some(Box::new(to_wire(*relayed.message))),
        })),
    };
    pb::PeerMessage {
        message: Some(wire),
    }
}

/// Returns a smaller replacement for the response to a forwarded request that is too large to send
/// to another node, or `None` if `message` is not such a response.
///
/// A transaction's response keeps only the results of its writes. Any other response is replaced by
/// `Error::TooLarge`.
pub(crate) fn shrink_response(
    message: pb::PeerMessage,
    found: usize,
    limit: usize,
) -> Option<pb::PeerMessage> {
    let forwarded = match message.message? {
        Wire::Forwarded(forwarded) => forwarded,
        Wire::Detour(mut relayed) => {
            let message = shrink_response(*relayed.message.take()?, found, limit)?;
            relayed.message = Some(Box::new(message));
            return Some(pb::PeerMessage {
                message: Some(Wire::Detour(relayed)),
            });
        }
        Wire::Raft(_)
        | Wire::Forward(_)
        | Wire::Exchange(_)
        | Wire::Image(_)
        | Wire::FastPath(_)
        | Wire::Pulse(_)
        | Wire::Admission(_) => {
            return None;
        }
    };
    let result = match unpack::<Result<Response, Error>>("result", &forwarded.result).ok()? {
        Ok(Response::Transacted(mut transacted)) => {
            transacted
                .results
                .retain(|result| matches!(result, ActionResult::Written(_)));
            Ok(Response::Transacted(transacted))
        }
        Ok(_) | Err(_) => Err(Error::TooLarge {
            what: OVERSIZED_RESPONSE.to_owned(),
            found: found.saturating_as::<u64>(),
            limit: limit.saturating_as::<u64>(),
        }),
    };
    Some(to_wire(PeerMessage::ForwardResponse {
        id: RequestId(forwarded.id),
        result: Box::new(result),
    }))
}

/// Validates and converts a message received from a peer.
pub(crate) fn from_wire(message: pb::PeerMessage) -> Result<PeerMessage, WireError> {
    Ok(match require_variant("message", message.message)? {
        Wire::Raft(raft_message) => PeerMessage::Raft {
            group: group_from_wire(raft_message.group)?,
            message: Box::new(raft::from_wire(raft_message.message)?),
        },
        Wire::Forward(forward) => PeerMessage::Forward {
            id: RequestId(forward.id),
            deadline_ms: forward.deadline_ms,
            request: Box::new(unpack("request", &forward.request)?),
        },
        Wire::Forwarded(forwarded) => PeerMessage::ForwardResponse {
            id: RequestId(forwarded.id),
            result: Box::new(unpack("result", &forwarded.result)?),
        },
        Wire::Exchange(message) => PeerMessage::Replication {
            from: ReplicationEndpoint {
                keyspace: KeyspaceId(message.from_keyspace),
                zone: ZoneId(u16_from_wire("zone", message.from_zone)?),
                shard: ShardId(u16_from_wire(
                    "shard",
                    message.from_shard.unwrap_or(message.shard),
                )?),
            },
            to: ReplicationEndpoint {
                keyspace: KeyspaceId(message.keyspace),
                zone: ZoneId(u16_from_wire("zone", message.to_zone)?),
                shard: ShardId(u16_from_wire("shard", message.shard)?),
            },
            reply_to: NodeId(message.reply_to),
            forwarded: message.passed,
            body: replication::from_wire(message.body)?,
        },
        Wire::Image(image) => PeerMessage::RaftSnapshot {
            group: group_from_wire(image.group)?,
            body: snapshot_from_wire(require_variant("image", image.body)?),
        },
        Wire::FastPath(wire) => PeerMessage::FastPath {
            group: group_from_wire(wire.group)?,
            message: Box::new(unpack("message", &wire.message)?),
        },
        Wire::Pulse(pulse) => PeerMessage::Pulse(Pulse {
            boot: pulse.boot,
            core_index: pulse.core_index,
            core_count: pulse.core_count,
            shard: ShardId(u16_from_wire("shard", pulse.shard)?),
        }),
        Wire::Admission(admission) => PeerMessage::Admission(admission_from_wire(
            require_variant("admission", admission.body)?,
        )?),
        Wire::Detour(relayed) => PeerMessage::Relayed(relayed_from_wire(*relayed)?),
    })
}

pub(crate) const fn condition_to_wire(condition: NodeCondition) -> pb::Fitness {
    match condition {
        NodeCondition::Healthy => pb::Fitness::Fit,
        NodeCondition::DiskLow => pb::Fitness::Low,
        NodeCondition::DiskFull => pb::Fitness::Full,
        NodeCondition::Stopping => pb::Fitness::Stopping,
        NodeCondition::Damaged => pb::Fitness::Damaged,
        NodeCondition::DiskTight => pb::Fitness::Tight,
        NodeCondition::Slow => pb::Fitness::Slow,
    }
}

/// Converts the condition that a peer reports: healthy, short of disk space, stopping or damaged.
/// An unknown value, which a node of another release may send, is treated like an absent one: the
/// node counts as healthy.
pub(crate) fn condition_from_wire(condition: i32) -> NodeCondition {
    match pb::Fitness::try_from(condition) {
        Ok(pb::Fitness::Fit) | Err(_) => NodeCondition::Healthy,
        Ok(pb::Fitness::Low) => NodeCondition::DiskLow,
        Ok(pb::Fitness::Full) => NodeCondition::DiskFull,
        Ok(pb::Fitness::Stopping) => NodeCondition::Stopping,
        Ok(pb::Fitness::Damaged) => NodeCondition::Damaged,
        Ok(pb::Fitness::Tight) => NodeCondition::DiskTight,
        Ok(pb::Fitness::Slow) => NodeCondition::Slow,
    }
}

fn snapshot_to_wire(message: RaftSnapshotMessage) -> pb::image::Body {
    match message {
        RaftSnapshotMessage::Fetch { snapshot, after } => pb::image::Body::Fetch(pb::ImageFetch {
            image: snapshot,
            after,
        }),
        RaftSnapshotMessage::Page {
            snapshot,
            after,
            records,
            is_packed,
            done,
        } => {
            let unpacked = (!is_packed).then(|| records.unpack().ok()).flatten();
            pb::image::Body::Page(pb::ImagePage {
                image: snapshot,
                after,
                packed: unpacked.is_none().then_some(records.0),
                records: pairs_to_wire(unpacked.unwrap_or_default()),
                done,
            })
        }
        RaftSnapshotMessage::Lost { snapshot } => {
            pb::image::Body::Lost(pb::ImageLost { image: snapshot })
        }
    }
}

fn snapshot_from_wire(body: pb::image::Body) -> RaftSnapshotMessage {
    match body {
        pb::image::Body::Fetch(fetch) => RaftSnapshotMessage::Fetch {
            snapshot: fetch.image,
            after: fetch.after,
        },
        pb::image::Body::Page(page) => RaftSnapshotMessage::Page {
            snapshot: page.image,
            after: page.after,
            is_packed: page.packed.is_some(),
            records: page.packed.map_or_else(
                || pairs_from_wire(page.records).into_iter().collect(),
                PackedRecords,
            ),
            done: page.done,
        },
        pb::image::Body::Lost(lost) => RaftSnapshotMessage::Lost {
            snapshot: lost.image,
        },
    }
}

fn relayed_from_wire(relayed: pb::Detour) -> Result<RelayedMessage, WireError> {
    let message = *require_variant("relayed message", relayed.message)?;
    // Nested relays are not allowed. Neither are admission messages, because a relayed hello would
    // suggest a direct link that does not exist.
    if let Some(Wire::Detour(_) | Wire::Admission(_)) = message.message {
        return Err(WireError::UnknownVariant {
            field: "relayed message",
        });
    }
    Ok(RelayedMessage {
        from: NodeId(relayed.from),
        to: NodeId(relayed.to),
        can_relay_again: relayed.again,
        is_short_of_space: relayed.short_of_space,
        message: Box::new(from_wire(message)?),
    })
}

fn admission_to_wire(admission: AdmissionMessage) -> pb::admission::Body {
    match admission {
        AdmissionMessage::Hello {
            cluster,
            store,
            state,
            unreachable: unheard,
            contact_ages_ms,
            progress,
            run,
        } => pb::admission::Body::Hello(pb::Hello {
            cluster,
            store: u128_to_wire(store),
            standing: i32::from(bootstrap_state_to_wire(state)),
            unheard: unheard.map(|nodes| pb::Unheard {
                nodes: nodes.into_iter().map(|node| node.0).collect(),
            }),
            contact_ages_ms: contact_ages_ms
                .into_iter()
                .map(|(node, age)| (node.0, age))
                .collect(),
            progress,
            run,
        }),
        AdmissionMessage::HelloResponse {
            store,
            on_record,
            admitted,
            replaced_by,
            run,
            earlier_progress: earlier,
        } => pb::admission::Body::Known(pb::StoreKnown {
            store: u128_to_wire(store),
            on_record: u128_to_wire(on_record),
            admitted,
            instead: replaced_by,
            run,
            earlier,
        }),
    }
}

fn admission_from_wire(body: pb::admission::Body) -> Result<AdmissionMessage, WireError> {
    Ok(match body {
        pb::admission::Body::Hello(hello) => AdmissionMessage::Hello {
            store: u128_from_wire("store", &hello.store)?,
            state: bootstrap_state_from_wire(hello.standing)?,
            progress: hello.progress,
            run: hello.run,
            cluster: hello.cluster,
            unreachable: hello
                .unheard
                .map(|unheard| unheard.nodes.into_iter().map(NodeId).collect()),
            contact_ages_ms: hello
                .contact_ages_ms
                .into_iter()
                .map(|(node, age)| (NodeId(node), age))
                .collect(),
        },
        pb::admission::Body::Known(known) => AdmissionMessage::HelloResponse {
            store: u128_from_wire("store", &known.store)?,
            on_record: u128_from_wire("store", &known.on_record)?,
            admitted: known.admitted,
            replaced_by: known.instead,
            run: known.run,
            earlier_progress: known.earlier,
        },
    })
}

const fn bootstrap_state_to_wire(state: BootstrapState) -> pb::Standing {
    match state {
        BootstrapState::Checking => pb::Standing::Asking,
        BootstrapState::Wiped => pb::Standing::Wiped,
        BootstrapState::Member => pb::Standing::Member,
    }
}

fn bootstrap_state_from_wire(state: i32) -> Result<BootstrapState, WireError> {
    match pb::Standing::try_from(state) {
        Ok(pb::Standing::Asking) => Ok(BootstrapState::Checking),
        Ok(pb::Standing::Wiped) => Ok(BootstrapState::Wiped),
        Ok(pb::Standing::Member) => Ok(BootstrapState::Member),
        Ok(pb::Standing::Unspecified) | Err(_) => Err(WireError::UnknownValue {
            field: "standing",
            found: state,
        }),
    }
}
