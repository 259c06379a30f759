//! The events that the cluster passes to its workloads.

use meridian_core::api::request::{Request, Response};
use meridian_core::error::Error;
use meridian_core::ids::RequestId;

use crate::operator_plan::OperatorAction;

/// The sender of requests and the recipient of timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner(u16);

/// Identifies a request by its owner, the owner's client, and its number among that client's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId(pub(crate) RequestId);

/// The response to a request, or `None` for its timeout.
pub(crate) type Outcome = Option<Result<Response, Error>>;

/// How a request finds its keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The node replaces its keyspace with the one that is named `default` (`request_translation`).
    ByName,
    /// It has the id of its keyspace.
    Direct,
    /// Likewise, and the node forwards it to the keyspace's home zone.
    ToHome,
}

/// Something that every workload is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// The cores of this node are about to get a tick.
    Tick(usize),
    /// A fault asks the operator for an action.
    Operate(OperatorAction),
    /// All clocks have skipped an hour.
    HourSkipped,
    /// The load ends, and all faults are about to be healed.
    Heal,
}

#[derive(Debug)]
pub(crate) enum ClientEvent {
    Timer(Owner, usize),
    /// A request arrives at a node.
    Request {
        node: usize,
        id: CallId,
        timeout_ns: u64,
        request: Box<Request>,
        route: Route,
    },
    Outcome(CallId, Box<Outcome>),
    Signal(Signal),
    /// The scenario's script continues.
    Resume,
}

impl Owner {
    /// The sender of requests whose responses are ignored.
    pub(crate) const NOBODY: Self = Self(0);
    /// The scenario's script.
    pub(crate) const SCRIPT: Self = Self(1);

    pub(crate) fn of_workload(index: usize) -> Self {
        Self(u16::try_from(index + 2).unwrap_or(u16::MAX))
    }

    pub(crate) fn workload(self) -> Option<usize> {
        usize::from(self.0).checked_sub(2)
    }
}

impl CallId {
    pub(crate) fn new(owner: Owner, client: usize, number: u32) -> Self {
        let client = u16::try_from(client).unwrap_or(u16::MAX);
        Self(RequestId(
            u64::from(owner.0) << 48 | u64::from(client) << 32 | u64::from(number),
        ))
    }

    pub(crate) const fn owner(self) -> Owner {
        Owner((self.0.0 >> 48) as u16)
    }

    pub(crate) const fn client(self) -> usize {
        (self.0.0 >> 32 & 0xffff) as usize
    }

    /// Returns the number of the request, which starts at 1.
    pub(crate) const fn number(self) -> u32 {
        (self.0.0 & 0xffff_ffff) as u32
    }
}
