//! One node of a scripted cluster: its store, its cores and its clocks.

use std::sync::Arc;

use az::SaturatingAs;
use meridian_storage::MemoryEngine;

use crate::api::core_routing;
use crate::ids::NodeId;
use crate::time::MS;
use crate::{Core, CoreConfig, Input, Now, OpenError};

/// Returns the id of the node at `index`.
pub fn node_id(index: usize) -> NodeId {
    NodeId(index.saturating_as::<u64>().saturating_add(1))
}

/// Returns the index of the node `id`.
pub fn node_index(id: NodeId) -> usize {
    id.0.saturating_sub(1).saturating_as::<usize>()
}

/// A node of a [`ScriptedCluster`](super::ScriptedCluster).
pub struct ScriptedNode {
    /// The node's store.
    pub engine: Arc<MemoryEngine>,
    /// The node's first core, or `None` while the node is stopped.
    pub core: Option<Core>,
    /// The rate of the monotonic clock, in percent of the true rate.
    pub clock_percent: u64,
    /// The time by which the wall clock is ahead.
    pub wall_ahead_ms: u64,
    /// The number of fsyncs that the node performs before it stops instead of the next one.
    pub fsyncs_before_crash: Option<u32>,
    other_cores: Vec<Core>,
    /// The time that the monotonic clock has gained on the true time.
    drift_ns: i64,
    pub(super) tick_due_ns: u64,
}

impl Default for ScriptedNode {
    /// Returns a stopped node with an empty store and exact clocks.
    fn default() -> Self {
        Self {
            engine: Arc::new(MemoryEngine::new()),
            core: None,
            clock_percent: 100,
            wall_ahead_ms: 0,
            fsyncs_before_crash: None,
            other_cores: Vec::new(),
            drift_ns: 0,
            tick_due_ns: 0,
        }
    }
}

impl ScriptedNode {
    /// Opens the number of cores that `config` specifies, in place of the running ones.
    pub(super) fn open(&mut self, config: &CoreConfig, now: Now) -> Result<(), OpenError> {
        let open = |core_index| {
            Core::open(
                CoreConfig {
                    core_index,
                    ..config.clone()
                },
                self.engine.clone(),
                now,
            )
        };
        let first = open(0)?;
        self.other_cores = (1..config.core_count).map(open).collect::<Result<_, _>>()?;
        self.core = Some(first);
        Ok(())
    }

    pub(super) const fn core_count(&self) -> usize {
        self.other_cores.len() + 1
    }

    /// Returns a core of the node, unless the node is stopped.
    pub(super) fn core_mut(&mut self, index: usize) -> Option<&mut Core> {
        let first = self.core.as_mut()?;
        match index.checked_sub(1) {
            None => Some(first),
            Some(other) => self.other_cores.get_mut(other),
        }
    }

    /// Returns `input` for each core that must receive it, as the server distributes it.
    pub(super) fn distribute(&self, input: Input) -> Vec<(usize, Input)> {
        let cores = self.core_count();
        let Some(catalog) = self.core.as_ref().filter(|_| cores > 1).map(Core::catalog) else {
            return vec![(0, input)];
        };

        if let Input::Peer { from, message } = input {
            let (core, message) = core_routing::incoming(message, &catalog, cores);
            vec![(core, Input::Peer { from, message })]
        } else if let Input::Request { request, .. } = &input {
            vec![(usize::from(request.body.shard(&catalog).0) % cores, input)]
        } else {
            (0..cores).map(|core| (core, input.clone())).collect()
        }
    }

    pub(super) const fn clock(&self, epoch_ms: u64, now_ms: u64) -> Now {
        Now {
            mono_ns: (now_ms * MS).saturating_add_signed(self.drift_ns),
            wall_ms: epoch_ms + now_ms + self.wall_ahead_ms,
        }
    }

    /// Adds the drift of one millisecond to the monotonic clock.
    pub(super) const fn drift(&mut self) {
        self.drift_ns += (MS * self.clock_percent / 100).cast_signed() - MS.cast_signed();
    }

    /// Counts an fsync, and returns whether the node crashes instead.
    pub(super) fn crashes_at_fsync(&mut self) -> bool {
        let left = self.fsyncs_before_crash;
        self.fsyncs_before_crash = left.and_then(|left| left.checked_sub(1));
        left == Some(0)
    }
}
