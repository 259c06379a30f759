//! Runs the scripted faults of an experiment at their scheduled times, and defers the events of
//! paused nodes.

use meridian_core::api::request::AlterAction;
use meridian_core::ids::ShardId;

use super::Cluster;
use super::client_events::ClientEvent;
use super::event::Event;
use crate::fault_script::ScriptedFault;
use crate::node::node_index;
use crate::operator_plan::OperatorAction;

impl Cluster {
    pub(crate) fn run_scripted_fault(&mut self, index: usize) {
        let Some((_, entry)) = self.scenario.script.get(index).cloned() else {
            return;
        };
        self.note(format_args!("stroke {entry:?}"));
        match entry {
            ScriptedFault::Fault(fault) => self.apply_fault(fault),
            ScriptedFault::OnLeader(fault, for_ns) => {
                let leader = self.first_shard_leader().unwrap_or_default();
                self.apply_fault(fault(leader, for_ns));
            }
            ScriptedFault::Request(_) => {
                self.run_operator_action(OperatorAction::Scripted(index), 0);
            }
        }
    }

    /// Returns the request to alter a keyspace that is at position `index` of the scenario's fault
    /// script, or `None` if that position holds a fault.
    pub(crate) fn scripted_request(&self, index: usize) -> Option<AlterAction> {
        match self.scenario.script.get(index) {
            Some((_, ScriptedFault::Request(request))) => Some(request.clone()),
            Some((_, ScriptedFault::Fault(_) | ScriptedFault::OnLeader(..))) | None => None,
        }
    }

    /// Returns the leader of the first shard, according to the first node that knows of one.
    fn first_shard_leader(&self) -> Option<usize> {
        let serving = self.observer.lineage().serving();
        let mut leaders = self
            .nodes
            .iter()
            .filter_map(|node| node.leader_of(serving, ShardId(0)));
        leaders.next().map(node_index)
    }

    /// Pauses `nodes` for `for_ns`. Their events are deferred until they resume.
    pub(crate) fn pause_nodes(&mut self, nodes: &[usize], for_ns: u64) {
        let until = self.queue.now() + for_ns;
        self.paused.extend(nodes.iter().map(|node| (*node, until)));
    }

    /// Returns the time to which `event` must be deferred, if its node is paused.
    pub(crate) fn paused_until(&mut self, event: &Event) -> Option<u64> {
        if self.paused.is_empty() {
            return None;
        }
        let now = self.queue.now();
        self.paused.retain(|_, until| *until > now);
        self.paused.get(&event.node()?).copied()
    }
}

impl Event {
    /// Returns the node that handles this event, if any.
    const fn node(&self) -> Option<usize> {
        match self {
            Self::Tick { node, .. }
            | Self::Request { node, .. }
            | Self::Client(ClientEvent::Request { node, .. })
            | Self::WriteDone { node, .. }
            | Self::WakeCore { node, .. }
            | Self::ServeRead { node, .. }
            | Self::SendClocks { node, .. } => Some(*node),
            Self::Deliver { to, .. } | Self::ClockReport { to, .. } => Some(*to),
            Self::Response { .. }
            | Self::Timeout { .. }
            | Self::Operate { .. }
            | Self::SwitchRelease { .. }
            | Self::Retire(_)
            | Self::SkipHour
            | Self::Nemesis
            | Self::Scripted(_)
            | Self::Fault(_)
            | Self::Client(_) => None,
        }
    }
}
