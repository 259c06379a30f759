//! A script: a fixed schedule of faults, which a fault-injection experiment specifies instead of
//! leaving them to the seed.
//!
//! A script involves no randomness. An experiment disables all random faults, so only those of its
//! script occur.

use az::SaturatingAs;
use meridian_core::api::request::AlterAction;

use crate::nemesis::FaultAction;

/// The scripted faults of a run, each with its time since the start.
pub type FaultScript = Vec<(u64, ScriptedFault)>;

/// One step of a fixed fault schedule: a fault or an operator request.
#[derive(Clone, Debug)]
pub enum ScriptedFault {
    /// A fault whose target and duration are fixed in advance.
    Fault(FaultAction),
    /// A fault on the node that leads the first shard at that time. The function builds the fault
    /// from the node's index and the given duration.
    OnLeader(fn(usize, u64) -> FaultAction, u64),
    /// An operator request to change the keyspace's replication policy or to promote a mirror.
    Request(AlterAction),
}

/// Returns the number of steps in `script` that request a change of the replication policy, and the
/// number that request the promotion of a mirror.
pub fn count_alters(script: &FaultScript) -> (u32, u32) {
    let count = |promotes: bool| {
        let requests = script.iter().filter(|(_, step)| match step {
            ScriptedFault::Request(request) => {
                matches!(request, AlterAction::Promote { .. }) == promotes
            }
            ScriptedFault::Fault(_) | ScriptedFault::OnLeader(..) => false,
        });
        requests.count().saturating_as::<u32>()
    };
    (count(false), count(true))
}
