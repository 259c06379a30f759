//! Selects the replicas that a tick visits, without a pass over those that rest.

use std::collections::{BTreeMap, BTreeSet};

use super::Replica;
use super::rest::rest_ms;
use crate::ids::{GroupId, NodeId};
use crate::node_context::NodeContext;
use crate::time::MS;
use crate::time::clock_sample::CLOCK_TOLERANCE_MS;

type Replicas = BTreeMap<GroupId, Replica>;

/// The awake and the resting replicas of a core.
///
/// Invariant: each replica is in exactly one of `awake` and `due`.
#[derive(Default)]
pub(crate) struct TickSchedule {
    awake: BTreeSet<GroupId>,
    /// The resting replicas, by the time of their next tick.
    due: BTreeSet<(u64, GroupId)>,
    /// The resting replicas that have had an input since the last tick.
    touched: Vec<GroupId>,
    /// Whether the next tick visits every replica.
    wakes_all: bool,
    /// The nodes that were down at the last tick.
    down: BTreeSet<NodeId>,
    /// The wall time minus the monotonic time by which expiries were scheduled, if the nodes agreed on it.
    clock_offset_ms: Option<u64>,
}

impl TickSchedule {
    pub(super) fn insert(&mut self, id: GroupId) {
        self.awake.insert(id);
    }

    pub(super) fn remove(&mut self, replica: &Replica) {
        self.awake.remove(&replica.group.id);
        if let Some(due_ns) = replica.rest.due_ns {
            self.due.remove(&(due_ns, replica.group.id));
        }
    }

    /// Records an input to `replica`, so that the next tick checks whether it may keep resting.
    pub(crate) fn touch(&mut self, replica: &mut Replica) {
        if replica.rest.due_ns.is_some() && !std::mem::replace(&mut replica.rest.is_touched, true) {
            self.touched.push(replica.group.id);
        }
    }

    /// Returns the replicas that are awake or have had an input. All others are idle.
    pub(crate) fn unrested(&self) -> Vec<GroupId> {
        self.awake.iter().chain(&self.touched).copied().collect()
    }

    /// Makes the next tick visit every replica. Those that are still idle then rest again.
    pub(crate) const fn wake_all(&mut self) {
        self.wakes_all = true;
    }

    /// Wakes the replicas that need this tick, and returns all that are awake. `changed` are the nodes whose
    /// pulses have stopped or begun.
    pub(super) fn begin_tick(
        &mut self,
        replicas: &mut Replicas,
        node: &NodeContext,
        changed: &BTreeSet<NodeId>,
    ) -> Vec<GroupId> {
        self.detect_changes(node);
        let wakes_all = std::mem::take(&mut self.wakes_all);
        if wakes_all || !changed.is_empty() {
            for replica in replicas.values_mut() {
                if wakes_all
                    || replica
                        .group
                        .voters()
                        .any(|voter| changed.contains(&voter.node()))
                {
                    replica.rest.idle_since = None;
                    self.wake(replica, node);
                }
            }
        }

        for id in std::mem::take(&mut self.touched) {
            if let Some(replica) = replicas.get_mut(&id) {
                replica.rest.is_touched = false;
                if !replica.may_keep_resting(node) {
                    self.wake(replica, node);
                }
            }
        }

        let due = self
            .due
            .iter()
            .take_while(|(at, _)| *at <= node.now.mono_ns);
        for id in due.map(|(_, id)| *id).collect::<Vec<_>>() {
            if let Some(replica) = replicas.get_mut(&id) {
                self.wake(replica, node);
            }
        }
        self.awake.iter().copied().collect()
    }

    /// Lets the idle ones among the replicas that this tick has visited rest.
    pub(super) fn end_tick(
        &mut self,
        replicas: &mut Replicas,
        node: &NodeContext,
        visited: &[GroupId],
    ) {
        let count = replicas.len();
        for id in visited {
            if let Some(replica) = replicas.get_mut(id)
                && let Some(due_ns) = replica.plan_rest(node, rest_ms(*id, count, node))
            {
                replica.rest.due_ns = Some(due_ns);
                self.awake.remove(id);
                self.due.insert((due_ns, *id));
            }
        }
    }

    fn wake(&mut self, replica: &mut Replica, node: &NodeContext) {
        if let Some(due_ns) = replica.rest.due_ns.take() {
            self.due.remove(&(due_ns, replica.group.id));
            self.awake.insert(replica.group.id);
            replica.end_rest(node);
        }
    }

    /// Wakes all replicas if a node has returned, because its zone may have writes, or if the clock has
    /// jumped, because expiries are scheduled in monotonic time.
    fn detect_changes(&mut self, node: &NodeContext) {
        if self.down != node.routes.down {
            self.wakes_all |= !self.down.is_subset(&node.routes.down);
            self.down.clone_from(&node.routes.down);
        }

        let agreed_ms = node.agreed_time_ms();
        let offset_ms = agreed_ms.map(|wall_ms| wall_ms.saturating_sub(node.now.mono_ns / MS));
        let has_jumped = match (self.clock_offset_ms, offset_ms) {
            (Some(before), Some(now)) => before.abs_diff(now) > CLOCK_TOLERANCE_MS,
            (before, now) => before != now,
        };
        if has_jumped {
            (self.clock_offset_ms, self.wakes_all) = (offset_ms, true);
        }
    }

    /// Checks that every replica is scheduled, and that none rests with work unless the next tick checks it.
    #[cfg(any(test, feature = "injected-bugs"))]
    pub(crate) fn audit(&self, replicas: &Replicas, node: &NodeContext) -> Result<(), String> {
        if self.awake.len() + self.due.len() != replicas.len() {
            return Err("the tick schedule does not match the replicas".to_owned());
        }

        let has_lost_wakeup = |replica: &&Replica| {
            let rest = &replica.rest;
            rest.due_ns > Some(node.now.mono_ns)
                && !rest.is_touched
                && !replica.may_keep_resting(node)
        };
        let is_checked = !self.wakes_all && !node.pulses.has_changes();
        match replicas
            .values()
            .filter(|_| is_checked)
            .find(has_lost_wakeup)
        {
            Some(replica) => Err(format!("group {} rests, but has work", replica.group.id)),
            None => Ok(()),
        }
    }
}
