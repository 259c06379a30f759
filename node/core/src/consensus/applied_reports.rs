//! Tells a leader how far its followers have applied the log.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use super::state_machine::StateMachine;
use crate::catalog::feature_level::FeatureLevel;
use crate::ids::ReplicaId;

/// The applied index that each follower has reported, in the otherwise unused `index` of its heartbeat responses.
/// It can be far behind the commit index, because an entry that installs pages waits for their load.
#[derive(Debug, Default)]
pub(super) struct AppliedReports(BTreeMap<ReplicaId, u64>);

impl AppliedReports {
    /// Adds the applied index to the heartbeat responses among `messages`. The state must be written.
    pub(super) fn attach(machine: &StateMachine, messages: &mut [Message]) {
        for response in messages
            .iter_mut()
            .filter(|sent| is_heartbeat_response(sent))
        {
            if has_reports(machine) {
                response.index = machine.applied();
            }
        }
    }

    pub(super) fn of(&self, follower: ReplicaId) -> u64 {
        self.0.get(&follower).copied().unwrap_or(0)
    }

    pub(super) fn record(&mut self, message: &Message) {
        if is_heartbeat_response(message) {
            self.0.insert(ReplicaId(message.from), message.index);
        }
    }
}

fn is_heartbeat_response(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeatResponse
}

pub(super) fn has_reports(machine: &StateMachine) -> bool {
    let level = machine.shard().map(|shard| shard.meta().feature_level);
    level >= Some(FeatureLevel::APPLIED_REPORTS)
}
