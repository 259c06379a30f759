//! The events and operation outcomes that a Raft group reports to the components built on it, such
//! as replication and lease timers.

use meridian_causal::{Dot, Incarnation, OpId};

use crate::api::lease::{LeaseChange, LeaseOutcome};
use crate::api::request::Response;
use crate::api::write::{Effect, ProposalWaiter};
use crate::error::Error;
use crate::log::command::WriteOutcome;

/// The outcome of an applied operation, with the `ProposalWaiter` that identifies its request.
#[derive(Debug)]
pub(crate) enum AppliedOpOutcome {
    Write(ProposalWaiter, OpId, WriteOutcome),
    Control(ProposalWaiter, Result<Response, Error>),
    Lease(ProposalWaiter, LeaseOutcome),
}

/// An event that occurred while a group proposed and applied entries in `begin_turn`. Events must
/// be handled in order, before the resulting storage batch is written.
#[derive(Debug)]
pub(crate) enum GroupEvent {
    /// Raft rejected a proposal. The operations and the writes from other zones that were queued
    /// behind it are dropped as well.
    ProposalsLost,
    /// The shard applied a command.
    Applied(AppliedCommand),
    /// A log entry cannot be applied, because it needs a stored value that is corrupt. Everything
    /// that the group applied for the current storage batch has been discarded.
    Stalled,
}

/// The results of one applied command, and the state of the group right after it.
#[derive(Debug)]
pub(crate) struct AppliedCommand {
    /// The committed writes that were queued for replication to other zones, in order.
    pub(crate) effects: Vec<(Dot, Effect)>,
    /// The remote incarnations whose replicated writes were rejected and must be requested again.
    pub(crate) rewind: Vec<Incarnation>,
    /// The number of operations that carry the data of an anti-entropy round, or end one.
    pub(crate) anti_entropy_ops: usize,
    /// Leases that were granted or ended, in order.
    pub(crate) lease_changes: Vec<LeaseChange>,
    /// The group's incarnation.
    pub(crate) incarnation: Incarnation,
    /// The id under which the group numbered its writes before, if the command replaced it.
    pub(crate) previous_incarnation: Option<Incarnation>,
    /// Whether this replica was the leader.
    pub(crate) is_leader: bool,
    /// Whether this replica was the leader and the entry is of its own term.
    pub(crate) is_own_term: bool,
}
