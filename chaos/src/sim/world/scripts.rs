//! Runs the scripted faults of an experiment at their scheduled times, and defers the events of
//! paused nodes.

use meridian_core::api::request::AlterAsk;
use meridian_core::ids::ShardId;

use super::World;
use super::queued::Event;
use crate::sim::node::node_index;
use crate::sim::operator::Errand;
use crate::sim::script::Stroke;

impl World {
    pub(super) fn stroke(&mut self, number: usize) {
        let Some((_, stroke)) = self.scenario.script.get(number).cloned() else {
            return;
        };
        if self.trace.on() {
            self.trace
                .line(self.queue.now(), format_args!("stroke {stroke:?}"));
        }
        match stroke {
            Stroke::Act(act) => self.act(act),
            Stroke::OnLeader(act, for_ns) => {
                let leader = self.leader().unwrap_or_default();
                self.act(act(leader, for_ns));
            }
            Stroke::Ask(_) => self.operate(Errand::Scripted(number), 0),
        }
    }

    /// Returns the operator request of script entry `index`, or `None` if that entry is not an
    /// operator request.
    pub(super) fn scripted(&self, number: usize) -> Option<AlterAsk> {
        match self.scenario.script.get(number) {
            Some((_, Stroke::Ask(ask))) => Some(ask.clone()),
            Some((_, Stroke::Act(_) | Stroke::OnLeader(..))) | None => None,
        }
    }

    /// Returns the leader of the first shard, according to the first node that knows of one.
    fn leader(&self) -> Option<usize> {
        let serving = self.observer.lineage().serving();
        let mut seen = self
            .nodes
            .iter()
            .filter_map(|node| node.leader_of(serving, ShardId(0)));
        seen.next().map(node_index)
    }

    /// Pauses `nodes` for `for_ns`. Their events are deferred until they resume.
    pub(super) fn pause(&mut self, nodes: &[usize], for_ns: u64) {
        let until = self.queue.now() + for_ns;
        self.paused.extend(nodes.iter().map(|node| (*node, until)));
    }

    /// Returns the time to which `event` must be deferred, if its node is paused.
    pub(super) fn paused_until(&mut self, event: &Event) -> Option<u64> {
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
            | Self::Arrive { node, .. }
            | Self::Written { node, .. }
            | Self::Due { node, .. }
            | Self::Serve { node, .. }
            | Self::Clocks { node, .. } => Some(*node),
            Self::Deliver { to, .. } | Self::Heard { to, .. } => Some(*to),
            Self::Answer { .. }
            | Self::Wake { .. }
            | Self::Transact { .. }
            | Self::Silence { .. }
            | Self::BackUp
            | Self::Count { .. }
            | Self::Lock { .. }
            | Self::Cache { .. }
            | Self::Restore
            | Self::Operate { .. }
            | Self::Release { .. }
            | Self::Retire(_)
            | Self::HourPasses
            | Self::Strike
            | Self::Stroke(_)
            | Self::Undo(_)
            | Self::Heal
            | Self::Poll => None,
        }
    }
}
