//! A core's state in a quorum recovery, and the rules for which messages and groups the fence stops.

use meridian_storage::Read;
use raft::eraftpb::MessageType;

use crate::api::peer_message::PeerMessage;
use crate::api::quorum_recovery::{RecoveryDecision, RecoveryRequest};
use crate::api::request_origin::{RequestOrigin, Requester};
use crate::catalog::quorum_recovery::{RecoveryFence, first_term};
use crate::consensus::Group;
use crate::error::Error;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::marks::Mark;
use crate::node_context::NodeContext;
use crate::replica::groups::Groups;
use crate::store::keys::RecoveryFenceKey;
use crate::store::write_workspace::WriteWorkspace;

/// Maximum number of responses that wait for a write. Each run of a recovery needs one.
const DEFERRED_RESPONSES_MAX: usize = 64;

/// The fence that a core enforces, and the steps that it has yet to perform.
#[derive(Default)]
pub(crate) struct RecoveryParticipant {
    fence: Option<RecoveryFence>,
    /// The requests for the next turn.
    pub(crate) requests: Vec<(Requester, RecoveryRequest)>,
    /// The decision that the next turn applies to the control group.
    pub(crate) decision: Option<Box<RecoveryDecision>>,
    /// The groups whose logs the batch that is being written replaces.
    pub(crate) forced_groups: Vec<GroupId>,
    /// The senders of the steps that wait for a synced batch, each with its catalog revision.
    deferred: Vec<(RequestOrigin, u64)>,
}

fn superseded_error() -> Error {
    let message = "another recovery has superseded this one".to_owned();
    Error::InvalidArgument { message }
}

impl RecoveryParticipant {
    /// Loads the stored fence, if there is one.
    pub(crate) fn load(read: &dyn Read) -> Result<Self, Error> {
        let key = RecoveryFenceKey::encode();
        let fence = read
            .get(&key)?
            .map(|record| RecoveryFenceKey::decode_record(&key, &record));
        Ok(Self {
            fence: fence.transpose()?,
            ..Self::default()
        })
    }

    pub(crate) const fn fence(&self) -> Option<&RecoveryFence> {
        self.fence.as_ref()
    }

    /// Whether this node has never taken part in a recovery.
    pub(crate) const fn is_unused(&self) -> bool {
        self.fence.is_none()
    }

    /// Enforces `fence` from now on, and returns whether it is new.
    pub(crate) fn accept_fence(&mut self, fence: RecoveryFence) -> Result<bool, Error> {
        match &self.fence {
            Some(current) if *current == fence => Ok(false),
            Some(current) if current.round >= fence.round => Err(superseded_error()),
            Some(_) | None => {
                Mark::RecoveryFenced.reach();
                (self.fence, self.decision) = (Some(fence), None);
                Ok(true)
            }
        }
    }

    /// Schedules a decision for the next turn, provided that it belongs to the current fence.
    pub(crate) fn accept_decision(&mut self, decision: Box<RecoveryDecision>) -> Result<(), Error> {
        if self.fence.as_ref() != Some(&decision.fence) {
            return Err(superseded_error());
        }
        Mark::RecoveryDecided.reach();
        self.decision = Some(decision);
        Ok(())
    }

    /// Delays the response to a step until its effects are durable.
    pub(crate) fn defer_response(
        &mut self,
        origin: RequestOrigin,
        known_revision: u64,
    ) -> Result<(), Error> {
        if self.deferred.len() >= DEFERRED_RESPONSES_MAX {
            let what = "the queue of recovery steps".to_owned();
            return Err(Error::Overloaded { what });
        }
        self.deferred.push((origin, known_revision));
        Ok(())
    }

    /// Adds the fence to the batch while a response waits. Returns whether it did, and the batch must
    /// be synced. That also makes the log positions in the response durable.
    pub(crate) fn write_fence(&self, work: &mut WriteWorkspace<'_>) -> bool {
        let fence = self.fence.as_ref().filter(|_| !self.deferred.is_empty());
        if let Some(fence) = fence {
            work.put(
                RecoveryFenceKey::encode(),
                RecoveryFenceKey::encode_record(fence),
            );
        }
        fence.is_some()
    }

    /// Returns the deferred responses, once the frozen groups have stored all their entries.
    pub(crate) fn take_due_responses(
        &mut self,
        node: &NodeContext,
        groups: &Groups,
    ) -> Vec<(RequestOrigin, u64)> {
        if self.deferred.is_empty()
            || groups
                .active_groups()
                .any(|group| self.is_frozen(node, group))
        {
            return Vec::new();
        }
        std::mem::take(&mut self.deferred)
    }

    /// Returns the fence, if this core's catalog does not have the result of its recovery yet.
    fn pending_fence(&self, node: &NodeContext) -> Option<&RecoveryFence> {
        self.fence
            .as_ref()
            .filter(|fence| fence.round > node.catalog.recovery.round())
    }

    /// Whether a group must neither campaign nor change its log, because a recovery may choose it.
    pub(crate) fn is_frozen(&self, node: &NodeContext, group: &Group) -> bool {
        if group.id == GroupId::CONTROL {
            // The log has the recovered voters only once it starts at the recovery's snapshot.
            let term = group.log().truncated().term;
            return self
                .fence
                .as_ref()
                .is_some_and(|fence| term < first_term(fence.round));
        }
        group.id.spans_zones() && self.pending_fence(node).is_some()
    }

    /// Whether a message must be dropped, because it could carry the history of the lost nodes or
    /// change a frozen group.
    pub(crate) fn is_fenced_off(
        &self,
        node: &NodeContext,
        groups: &Groups,
        from: NodeId,
        message: &PeerMessage,
    ) -> bool {
        let catalog = &node.catalog;
        if self.is_unused() && catalog.recovery.last.is_none()
            || node.config.injected_bugs.recovery.without_fence.is_on()
        {
            return false;
        }
        let is_lost = self.pending_fence(node).map_or_else(
            || catalog.has_removed(from),
            |fence| !fence.survivors.contains(&from),
        );
        let is_frozen = |id: &GroupId| {
            groups
                .group(*id)
                .is_some_and(|group| self.is_frozen(node, group))
        };
        is_lost
            || match message {
                PeerMessage::Raft { group, message } if is_frozen(group) => {
                    let is_from_leader = matches!(
                        message.get_msg_type(),
                        MessageType::MsgAppend
                            | MessageType::MsgHeartbeat
                            | MessageType::MsgSnapshot
                    );
                    let is_recovered = self
                        .fence
                        .as_ref()
                        .is_some_and(|fence| message.term >= first_term(fence.round));
                    !(*group == GroupId::CONTROL && is_from_leader && is_recovered)
                }
                // A store that took no part in the recovery still has the old configuration.
                PeerMessage::Raft { group, message } => {
                    let is_forced =
                        *group == GroupId::CONTROL || catalog.recovery.groups.contains_key(group);
                    is_forced && catalog.is_on_lost_disk(ReplicaId(message.from))
                }
                PeerMessage::FastPath { group, .. } => is_frozen(group),
                PeerMessage::Forward { .. }
                | PeerMessage::ForwardResponse { .. }
                | PeerMessage::Replication { .. }
                | PeerMessage::RaftSnapshot { .. }
                | PeerMessage::Pulse(_)
                | PeerMessage::Admission(_)
                | PeerMessage::Relayed(_) => false,
            }
    }
}
