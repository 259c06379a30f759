//! The results of a turn that the components above a group act on.

use meridian_causal::{Dot, Incarnation, OpId};

use crate::api::lease::{LeaseChange, LeaseOutcome};
use crate::api::request::Response;
use crate::api::write::{Effect, Waiter};
use crate::error::Error;
use crate::log::command::WriteOutcome;

/// The outcome of an applied operation, with the `Waiter` that identifies its request.
#[derive(Debug)]
pub(crate) enum Outcome {
    Write(Waiter, OpId, WriteOutcome),
    Control(Waiter, Result<Response, Error>),
    Lease(Waiter, LeaseOutcome),
}

/// An event that occurred in a group's `begin_turn`. Events must be handled in order, before the
/// turn's batch is written.
#[derive(Debug)]
pub(crate) enum GroupEvent {
    /// Raft rejected a proposal. The operations and merges that were queued behind it are dropped
    /// as well.
    ProposalsLost,
    /// The shard applied a command.
    Applied(AppliedCommand),
    /// An entry needs a damaged value. Everything that was applied in this turn has been discarded.
    Stalled,
}

/// The effects of one applied command, and the state of the group right after it.
#[derive(Debug)]
pub(crate) struct AppliedCommand {
    /// The effects that entered the outbox, in order.
    pub(crate) effects: Vec<(Dot, Effect)>,
    /// Incarnations whose merges were rejected and must be requested again.
    pub(crate) rewind: Vec<Incarnation>,
    /// Leases that were granted or ended, in order.
    pub(crate) lease_changes: Vec<LeaseChange>,
    /// The group's incarnation.
    pub(crate) incarnation: Incarnation,
    /// The previous incarnation, if the command replaced it.
    pub(crate) previous_incarnation: Option<Incarnation>,
    /// Whether this replica was the leader.
    pub(crate) is_leader: bool,
    /// Whether this replica was the leader and the entry is of its own term.
    pub(crate) is_own_term: bool,
}
