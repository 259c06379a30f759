//! Bounds the memory of the values in pending writes and unsent responses, if the node has a memory
//! limit. Requests beyond the bound fail with `OVERLOADED` and have no effect, so clients retry them.

use meridian_core::Error;
use meridian_core::api::request::Response;
use meridian_core::limits::UNCOUNTED_VALUE_BYTES_MAX;

use super::{CompletedRequest, CoreSubmission};
use crate::limits::ROUND_REQUESTS_BYTES_MAX;
use crate::memory::{BytePool, ClientBuffers, MemoryBudget, Reservation};

/// One gRPC stream or call may use the response budget divided by this number, so that a client that
/// stops reading does not block the reads of all others.
const CLIENT_SHARE_DIVISOR: usize = 2;

/// The memory that the values of this node's requests currently use.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    /// The limit of each pool, or `None` if the node has no memory limit.
    limit: Option<usize>,
    writes: BytePool,
    responses: BytePool,
    rounds: BytePool,
}

impl RequestMemory {
    pub(crate) fn new(budget: MemoryBudget) -> Self {
        Self {
            limit: budget.limit_bytes().map(|_| budget.request_bytes()),
            writes: BytePool::default(),
            responses: BytePool::default(),
            rounds: BytePool::default(),
        }
    }

    /// Returns the submissions whose values fit into the budget, and responds to the others.
    pub(super) fn admit(&self, mut submissions: Vec<CoreSubmission>) -> Vec<CoreSubmission> {
        let Some(limit) = self.limit else {
            return submissions;
        };
        let exceeds = |submission: &mut CoreSubmission| {
            let bytes = submission.bytes();
            if bytes <= UNCOUNTED_VALUE_BYTES_MAX {
                return false;
            }
            submission.ticket.memory = Vec::from_iter(self.writes.try_reserve(bytes, limit));
            submission.ticket.memory.is_empty()
        };
        for rejected in submissions.extract_if(.., exceeds) {
            CompletedRequest {
                ticket: rejected.ticket,
                served_by: None,
                result: Err(overloaded("the memory for pending writes")),
            }
            .deliver();
        }
        submissions
    }

    /// Reserves the memory of requests that wait for a round of gets, with or without a memory limit.
    pub(super) fn reserve_round(&self, batch: &[CoreSubmission]) -> Option<Reservation> {
        let bytes = size_of_val(batch) + batch.iter().map(CoreSubmission::bytes).sum::<usize>();
        self.rounds.try_reserve(bytes, ROUND_REQUESTS_BYTES_MAX)
    }

    /// Releases the memory of a completed write, or counts the value that a read of one key returns.
    /// If that value does not fit into the budget, the read fails instead.
    pub(super) fn record_completion(
        &self,
        completion: &mut CompletedRequest,
        buffers: &ClientBuffers,
    ) {
        let Some(limit) = self.limit else {
            return;
        };
        let ticket = &mut completion.ticket;
        ticket.memory.clear();
        let Ok(Response::Read(result)) = &completion.result else {
            return;
        };
        let bytes = result.large_value_bytes();
        if bytes == 0 {
            return;
        }
        let client_limit = limit / CLIENT_SHARE_DIVISOR;
        let of_client = ticket.responses.unsent.try_reserve(bytes, client_limit);
        let of_client = of_client.filter(|_| !buffers.is_full());
        match of_client.zip(self.responses.try_reserve(bytes, limit)) {
            Some(reservations) => ticket.memory = <[_; 2]>::from(reservations).into(),
            None => completion.result = Err(overloaded("the memory for unsent responses")),
        }
    }
}

fn overloaded(what: &str) -> Error {
    Error::Overloaded {
        what: what.to_owned(),
    }
}
