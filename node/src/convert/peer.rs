//! Wire conversions for messages between nodes: the envelope, Raft snapshots, forwarded requests
//! and admission messages.

use meridian_causal::ZoneId;
use meridian_core::Error;
use meridian_core::api::detour::Detour;
use meridian_core::api::fitness::Fitness;
use meridian_core::api::message::{Admission, PeerMessage, RaftSnapshot, Standing};
use meridian_core::api::request::Response;
use meridian_core::api::transaction::ActionResult;
use meridian_core::ids::{KeyspaceId, NodeId, RequestId, ShardId, Side};
use meridian_proto::peer::v1 as pb;
use pb::peer_message::Message as Wire;

use super::wire::{
    WireError, group_from_wire, group_to_wire, kind, pack, pairs_from_wire, pairs_to_wire, small,
    unpack, wide, wide_bytes,
};
use super::{raft, replication};

/// The subject of the `Error::TooLarge` for an oversized response between nodes. It distinguishes
/// that case from an oversized argument when the error is converted for the client.
pub(super) const ANSWER: &str = "bytes of an answer between nodes";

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
        PeerMessage::Forwarded { id, result } => Wire::Forwarded(pb::Forwarded {
            id: id.0,
            result: pack(&*result),
        }),
        PeerMessage::Replication {
            shard,
            from,
            to,
            reply_to,
            passed,
            body,
        } => Wire::Exchange(pb::Exchange {
            keyspace: to.keyspace.0,
            from_keyspace: from.keyspace.0,
            shard: u32::from(shard.0),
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
        PeerMessage::Admission(admission) => Wire::Admission(pb::Admission {
            body: Some(admission_to_wire(admission)),
        }),
        PeerMessage::Detour(detour) => Wire::Detour(Box::new(pb::Detour {
            from: detour.from.0,
            to: detour.to.0,
            again: detour.again,
            message: Some(Box::new(to_wire(*detour.message))),
        })),
    };
    pb::PeerMessage {
        message: Some(wire),
    }
}

/// Returns a replacement for a response that is too large for a link, or `None` if `message` is not
/// a response.
///
/// A transaction's response keeps only the results of its writes. Any other response is replaced by
/// `Error::TooLarge`.
pub(crate) fn without_answer(
    message: pb::PeerMessage,
    found: usize,
    limit: usize,
) -> Option<pb::PeerMessage> {
    let forwarded = match message.message? {
        Wire::Forwarded(forwarded) => forwarded,
        Wire::Detour(mut detour) => {
            let message = without_answer(*detour.message.take()?, found, limit)?;
            detour.message = Some(Box::new(message));
            return Some(pb::PeerMessage {
                message: Some(Wire::Detour(detour)),
            });
        }
        Wire::Raft(_)
        | Wire::Forward(_)
        | Wire::Exchange(_)
        | Wire::Image(_)
        | Wire::Admission(_) => {
            return None;
        }
    };
    let result = match unpack::<Result<Response, Error>>("result", &forwarded.result).ok()? {
        Ok(Response::Transacted(mut done)) => {
            done.results
                .retain(|result| matches!(result, ActionResult::Written(_)));
            Ok(Response::Transacted(done))
        }
        Ok(_) | Err(_) => Err(Error::TooLarge {
            what: ANSWER.to_owned(),
            found: u64::try_from(found).unwrap_or(u64::MAX),
            limit: u64::try_from(limit).unwrap_or(u64::MAX),
        }),
    };
    Some(to_wire(PeerMessage::Forwarded {
        id: RequestId(forwarded.id),
        result: Box::new(result),
    }))
}

/// Validates and converts a message received from a peer.
pub(crate) fn from_wire(message: pb::PeerMessage) -> Result<PeerMessage, WireError> {
    Ok(match kind("message", message.message)? {
        Wire::Raft(raft_message) => PeerMessage::Raft {
            group: group_from_wire(raft_message.group)?,
            message: Box::new(raft::from_wire(raft_message.message)?),
        },
        Wire::Forward(forward) => PeerMessage::Forward {
            id: RequestId(forward.id),
            deadline_ms: forward.deadline_ms,
            request: Box::new(unpack("request", &forward.request)?),
        },
        Wire::Forwarded(forwarded) => PeerMessage::Forwarded {
            id: RequestId(forwarded.id),
            result: Box::new(unpack("result", &forwarded.result)?),
        },
        Wire::Exchange(message) => PeerMessage::Replication {
            shard: ShardId(small("shard", message.shard)?),
            from: Side {
                keyspace: KeyspaceId(message.from_keyspace),
                zone: ZoneId(small("zone", message.from_zone)?),
            },
            to: Side {
                keyspace: KeyspaceId(message.keyspace),
                zone: ZoneId(small("zone", message.to_zone)?),
            },
            reply_to: NodeId(message.reply_to),
            passed: message.passed,
            body: replication::from_wire(message.body)?,
        },
        Wire::Image(image) => PeerMessage::RaftSnapshot {
            group: group_from_wire(image.group)?,
            body: snapshot_from_wire(kind("image", image.body)?),
        },
        Wire::Admission(admission) => {
            PeerMessage::Admission(admission_from_wire(kind("admission", admission.body)?)?)
        }
        Wire::Detour(detour) => PeerMessage::Detour(detour_from_wire(*detour)?),
    })
}

pub(crate) const fn fitness_to_wire(fitness: Fitness) -> pb::Fitness {
    match fitness {
        Fitness::Fit => pb::Fitness::Fit,
        Fitness::Low => pb::Fitness::Low,
        Fitness::Full => pb::Fitness::Full,
        Fitness::Stopping => pb::Fitness::Stopping,
        Fitness::Damaged => pb::Fitness::Damaged,
    }
}

/// Converts a peer's condition. An unknown value, which a node of another release may send, is
/// treated like an absent one: the node counts as healthy.
pub(crate) fn fitness_from_wire(fitness: i32) -> Fitness {
    match pb::Fitness::try_from(fitness) {
        Ok(pb::Fitness::Fit) | Err(_) => Fitness::Fit,
        Ok(pb::Fitness::Low) => Fitness::Low,
        Ok(pb::Fitness::Full) => Fitness::Full,
        Ok(pb::Fitness::Stopping) => Fitness::Stopping,
        Ok(pb::Fitness::Damaged) => Fitness::Damaged,
    }
}

fn snapshot_to_wire(said: RaftSnapshot) -> pb::image::Body {
    match said {
        RaftSnapshot::Fetch {
            snapshot: image,
            after,
        } => pb::image::Body::Fetch(pb::ImageFetch { image, after }),
        RaftSnapshot::Page {
            snapshot: image,
            after,
            records,
            done,
        } => pb::image::Body::Page(pb::ImagePage {
            image,
            after,
            records: pairs_to_wire(records),
            done,
        }),
        RaftSnapshot::Lost { snapshot: image } => pb::image::Body::Lost(pb::ImageLost { image }),
    }
}

fn snapshot_from_wire(body: pb::image::Body) -> RaftSnapshot {
    match body {
        pb::image::Body::Fetch(fetch) => RaftSnapshot::Fetch {
            snapshot: fetch.image,
            after: fetch.after,
        },
        pb::image::Body::Page(page) => RaftSnapshot::Page {
            snapshot: page.image,
            after: page.after,
            records: pairs_from_wire(page.records),
            done: page.done,
        },
        pb::image::Body::Lost(lost) => RaftSnapshot::Lost {
            snapshot: lost.image,
        },
    }
}

fn detour_from_wire(detour: pb::Detour) -> Result<Detour, WireError> {
    let message = *kind("relayed message", detour.message)?;
    // Nested relays are not allowed. Neither are admission messages, because a relayed hello would
    // suggest a direct link that does not exist.
    if let Some(Wire::Detour(_) | Wire::Admission(_)) = message.message {
        return Err(WireError::Kind {
            what: "relayed message",
        });
    }
    Ok(Detour {
        from: NodeId(detour.from),
        to: NodeId(detour.to),
        again: detour.again,
        message: Box::new(from_wire(message)?),
    })
}

fn admission_to_wire(admission: Admission) -> pb::admission::Body {
    match admission {
        Admission::Hello {
            cluster,
            store,
            standing,
            unheard,
            contact_ages_ms,
            progress,
            run,
        } => pb::admission::Body::Hello(pb::Hello {
            cluster,
            store: wide_bytes(store),
            standing: i32::from(standing_to_wire(standing)),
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
        Admission::Known {
            store,
            on_record,
            admitted,
            instead,
            run,
            earlier,
        } => pb::admission::Body::Known(pb::StoreKnown {
            store: wide_bytes(store),
            on_record: wide_bytes(on_record),
            admitted,
            instead,
            run,
            earlier,
        }),
    }
}

fn admission_from_wire(body: pb::admission::Body) -> Result<Admission, WireError> {
    Ok(match body {
        pb::admission::Body::Hello(hello) => Admission::Hello {
            store: wide("store", &hello.store)?,
            standing: standing_from_wire(hello.standing)?,
            progress: hello.progress,
            run: hello.run,
            cluster: hello.cluster,
            unheard: hello
                .unheard
                .map(|unheard| unheard.nodes.into_iter().map(NodeId).collect()),
            contact_ages_ms: hello
                .contact_ages_ms
                .into_iter()
                .map(|(node, age)| (NodeId(node), age))
                .collect(),
        },
        pb::admission::Body::Known(known) => Admission::Known {
            store: wide("store", &known.store)?,
            on_record: wide("store", &known.on_record)?,
            admitted: known.admitted,
            instead: known.instead,
            run: known.run,
            earlier: known.earlier,
        },
    })
}

const fn standing_to_wire(standing: Standing) -> pb::Standing {
    match standing {
        Standing::Asking => pb::Standing::Asking,
        Standing::Wiped => pb::Standing::Wiped,
        Standing::Member => pb::Standing::Member,
    }
}

fn standing_from_wire(standing: i32) -> Result<Standing, WireError> {
    match pb::Standing::try_from(standing) {
        Ok(pb::Standing::Asking) => Ok(Standing::Asking),
        Ok(pb::Standing::Wiped) => Ok(Standing::Wiped),
        Ok(pb::Standing::Member) => Ok(Standing::Member),
        Ok(pb::Standing::Unspecified) | Err(_) => Err(WireError::Unknown {
            what: "standing",
            found: standing,
        }),
    }
}
