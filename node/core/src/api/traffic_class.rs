//! Assigns each message between zones to a traffic class. The driver gives each class a connection
//! of its own, so that no class waits behind another. See `docs/internals/links.md`.

use std::collections::BTreeMap;

use az::SaturatingAs;
use raft::eraftpb::{Message, MessageType};

use crate::api::internal_requests::InternalResponse;
use crate::api::message_size::{estimate_size, request_size};
use crate::api::peer_message::{PeerMessage, RaftSnapshotMessage, ReplicationMessage};
use crate::api::request::{Request, Response};
use crate::ids::GroupId;
use crate::time::MS;

/// Size up to which a forwarded request or its response is always urgent.
const SMALL_BYTES_MAX: usize = 1 << 10;

/// Bytes of appends and larger responses that the urgent class accepts in one burst. They delay a
/// heartbeat by 100 ms at 5 Mbit/s.
const BUDGET_BYTES: u64 = 64 << 10;

/// Time in which the urgent class's budget grows by one byte, which gives 1 Mbit/s.
const NS_PER_BUDGET_BYTE: u64 = 8_000;

/// A message is urgent only if the budget covers this many of its size. Large messages thus leave a
/// reserve for small ones.
const BUDGET_RESERVE_FACTOR: u64 = 4;

/// Interval at which groups whose large appends are delivered return to the urgent class. Each move
/// into the large class may reorder two appends, which costs a round trip.
const RETURN_INTERVAL_MS: u64 = 1_000;

/// A kind of traffic between two nodes in different zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Heartbeats, votes, acknowledgments, small appends and small forwarded requests.
    Urgent,
    /// Appends, forwarded requests and responses that are too large or too many to be urgent.
    Large,
    /// Replication, anti-entropy, Raft snapshots and mirror pages.
    Bulk,
}

impl TrafficClass {
    /// All classes.
    pub const ALL: [Self; 3] = [Self::Urgent, Self::Large, Self::Bulk];

    /// Returns the class in which `request` is forwarded. It depends only on the request, so that a
    /// caller can determine whether two requests arrive in the order in which they were sent.
    pub fn of_request(request: &Request) -> Self {
        if request_size(request) > SMALL_BYTES_MAX {
            Self::Large
        } else {
            Self::Urgent
        }
    }

    /// Returns the class's name in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Urgent => "urgent",
            Self::Large => "large",
            Self::Bulk => "bulk",
        }
    }
}

/// The last append with entries that was sent to a replica in the large class.
#[derive(Debug)]
struct LargeAppend {
    sent_ns: u64,
    term: u64,
    /// The index of the entry before the append's first.
    previous_index: u64,
}

/// Classifies the messages from this node to one peer.
#[derive(Debug, Default)]
pub struct TrafficClassifier {
    /// The time at which the urgent class's budget will be full again.
    budget_full_ns: u64,
    /// The groups and recipients whose appends currently use the large class.
    large_appends: BTreeMap<(GroupId, u64), LargeAppend>,
    cleanup_due_ns: u64,
}

impl TrafficClassifier {
    /// Returns the class of `message`, or `None` if it repeats an append that is still undelivered.
    /// `large_since_ns` is the time at which the oldest undelivered large message was classified.
    pub fn classify(
        &mut self,
        now_ns: u64,
        message: &PeerMessage,
        large_since_ns: Option<u64>,
    ) -> Option<TrafficClass> {
        let is_bulk = match message {
            PeerMessage::Relayed(relayed) => {
                return self.classify(now_ns, &relayed.message, large_since_ns);
            }
            PeerMessage::Raft {
                group,
                message: raft,
            } if raft.get_msg_type() == MessageType::MsgAppend => {
                let since_ns = large_since_ns.unwrap_or(u64::MAX);
                return self.classify_append(
                    now_ns,
                    *group,
                    raft,
                    estimate_size(message),
                    since_ns,
                );
            }
            PeerMessage::ForwardResponse { result, .. } if matches!(&**result, Ok(Response::Internal(inner)) if matches!(**inner, InternalResponse::MirrorPage(_))) => {
                true
            }
            PeerMessage::Forward { request, .. } => return Some(TrafficClass::of_request(request)),
            PeerMessage::ForwardResponse { .. } => {
                let bytes = estimate_size(message);
                if bytes > SMALL_BYTES_MAX && !self.spend_budget(now_ns, bytes) {
                    return Some(TrafficClass::Large);
                }
                false
            }
            PeerMessage::Replication { body, .. } => matches!(
                body,
                ReplicationMessage::Effects { .. }
                    | ReplicationMessage::CheckTombstones { .. }
                    | ReplicationMessage::AntiEntropyRanges { .. }
                    | ReplicationMessage::AntiEntropyCompareKeys { .. }
                    | ReplicationMessage::AntiEntropyDifferences { .. }
                    | ReplicationMessage::AntiEntropyCopied { .. }
                    | ReplicationMessage::AntiEntropyStates { .. }
                    | ReplicationMessage::AntiEntropyOpIds { .. }
            ),
            PeerMessage::RaftSnapshot { body, .. } => {
                matches!(body, RaftSnapshotMessage::Page { .. })
            }
            PeerMessage::Raft { .. }
            | PeerMessage::FastPath { .. }
            | PeerMessage::Pulse(_)
            | PeerMessage::Admission(_) => false,
        };
        Some(if is_bulk {
            TrafficClass::Bulk
        } else {
            TrafficClass::Urgent
        })
    }

    /// Classifies an append so that it does not overtake a large one, which would make the follower
    /// reject it and the leader send both again.
    fn classify_append(
        &mut self,
        now_ns: u64,
        group: GroupId,
        append: &Message,
        bytes: usize,
        undelivered_since_ns: u64,
    ) -> Option<TrafficClass> {
        if now_ns >= self.cleanup_due_ns {
            self.cleanup_due_ns = now_ns + RETURN_INTERVAL_MS * MS;
            self.large_appends
                .retain(|_, last| last.sent_ns >= undelivered_since_ns);
        }
        let last = self.large_appends.get(&(group, append.to));
        if append.entries.is_empty() {
            return Some(last.map_or(TrafficClass::Urgent, |_| TrafficClass::Large));
        }
        let (term, previous_index) = (append.term, append.index);
        // While Raft probes a follower, it repeats its append after every heartbeat.
        if last.is_some_and(|last| {
            (last.term, last.previous_index) == (term, previous_index)
                && last.sent_ns >= undelivered_since_ns
        }) {
            return None;
        }
        if last.is_none() && self.spend_budget(now_ns, bytes) {
            return Some(TrafficClass::Urgent);
        }
        self.large_appends.insert(
            (group, append.to),
            LargeAppend {
                sent_ns: now_ns,
                term,
                previous_index,
            },
        );
        Some(TrafficClass::Large)
    }

    /// Charges a message to the urgent class's budget, and returns whether it fits.
    fn spend_budget(&mut self, now_ns: u64, bytes: usize) -> bool {
        let bytes = bytes.saturating_as::<u64>();
        let spent = self.budget_full_ns.saturating_sub(now_ns) / NS_PER_BUDGET_BYTE;
        let fits =
            bytes.saturating_mul(BUDGET_RESERVE_FACTOR) <= BUDGET_BYTES.saturating_sub(spent);
        if fits {
            self.budget_full_ns = self.budget_full_ns.max(now_ns) + bytes * NS_PER_BUDGET_BYTE;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::TrafficClass::{Large, Urgent};
    use super::*;
    use crate::ids::ShardId;

    const LATER_NS: u64 = 2 * RETURN_INTERVAL_MS * MS;

    fn append(shard: u16, index: u64, bytes: usize) -> PeerMessage {
        let entries = vec![Entry {
            data: vec![0; bytes],
            ..Entry::default()
        }];
        let mut message = Box::new(Message {
            index,
            entries,
            ..Message::default()
        });
        message.set_msg_type(MessageType::MsgAppend);
        PeerMessage::Raft {
            group: GroupId {
                shard: ShardId(shard),
                ..GroupId::default()
            },
            message,
        }
    }

    #[test]
    fn small_append_follows_a_large_one_of_its_group_until_that_is_delivered() {
        let mut classifier = TrafficClassifier::default();
        assert_eq!(
            classifier.classify(0, &append(0, 1, 1 << 20), None),
            Some(Large)
        );
        assert_eq!(
            classifier.classify(LATER_NS, &append(0, 2, 10), Some(0)),
            Some(Large)
        );
        assert_eq!(
            classifier.classify(LATER_NS, &append(1, 2, 10), Some(0)),
            Some(Urgent)
        );
        assert_eq!(
            classifier.classify(2 * LATER_NS, &append(0, 3, 10), None),
            Some(Urgent)
        );
    }

    #[test]
    fn repeated_append_is_dropped_only_while_the_first_is_undelivered() {
        let (mut classifier, probe) = (TrafficClassifier::default(), append(0, 1, 1 << 20));
        let classes = [None, Some(0), None].map(|since| classifier.classify(0, &probe, since));
        assert_eq!(classes, [Some(Large), None, Some(Large)]);
    }

    #[test]
    fn flood_of_medium_appends_leaves_room_for_small_ones() {
        let mut classifier = TrafficClassifier::default();
        let classes = (0..100).map(|shard| classifier.classify(0, &append(shard, 1, 8_000), None));
        assert_eq!(classes.filter(|class| *class == Some(Urgent)).count(), 5);
        assert_eq!(
            classifier.classify(0, &append(100, 1, 200), Some(0)),
            Some(Urgent)
        );
    }
}
