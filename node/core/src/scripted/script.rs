//! The decisions that a scripted cluster leaves to its user.

use std::fmt::Display;

use super::ScriptedNode;
use crate::api::peer_message::PeerMessage;
use crate::{Core, CoreConfig, Input, Outputs};

/// A message between two nodes.
#[derive(Clone, Debug)]
pub struct Envelope {
    /// The index of the sending node.
    pub from: usize,
    /// The index of the receiving node.
    pub to: usize,
    /// The message.
    pub message: PeerMessage,
}

/// The fate of a message that a node has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// It arrives after this number of milliseconds.
    After(u64),
    /// It is added to the intercepted messages.
    Intercept,
    /// It is lost.
    Drop,
}

/// The steps in which a cluster's time advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Whole ticks, which all nodes receive together. A core's own wakeups wait for the next tick.
    Ticks,
    /// Milliseconds. Each node ticks and wakes up according to its own clock.
    Milliseconds,
}

/// The configuration, the network and the checks of a [`ScriptedCluster`](super::ScriptedCluster).
pub trait Script {
    /// The steps in which time advances.
    const PACE: Pace;

    /// The wall-clock time at the cluster's time 0, in milliseconds since 1970.
    const EPOCH_MS: u64;

    /// Returns the configuration of the first core of a node that starts. `starts` counts the starts
    /// in the whole cluster, so that each can get different randomness.
    fn config(&self, node: usize, starts: u8) -> CoreConfig;

    /// Returns the inputs that a node receives as soon as it has started.
    fn first_inputs(&self, _node: usize) -> Vec<Input> {
        Vec::new()
    }

    /// Decides the fate of a message that is being sent. The cluster's own partitions override it.
    fn route(&mut self, now_ms: u64, nodes: &[ScriptedNode], envelope: &Envelope) -> Route;

    /// Returns whether a message that has arrived is intercepted instead of delivered.
    fn intercepts(&self, _envelope: &Envelope) -> bool {
        false
    }

    /// Inspects or changes a message immediately before its delivery.
    fn on_delivery(&mut self, _now_ms: u64, _envelope: &mut Envelope) {}

    /// Prepares a core for a tick, at [`Pace::Milliseconds`].
    fn on_tick(&mut self, _now_ms: u64, _node: usize, _core: &mut Core) {}

    /// Inspects the notices and observations of a node.
    fn on_outputs(&mut self, now_ms: u64, node: usize, out: &Outputs);

    /// Reports that a node cannot start, cannot write, or has responded twice to one request.
    fn on_failure(&mut self, now_ms: u64, node: usize, error: &dyn Display);
}
