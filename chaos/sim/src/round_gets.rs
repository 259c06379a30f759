//! Passes a core its linearizable gets as [`Input::Gets`], like the server's batches, so that every checker covers them.

use std::collections::BTreeMap;

use meridian_core::api::request::{Request, Response, ShardRequest};
use meridian_core::api::round_gets::RoundGet;
use meridian_core::ids::RequestId;
use meridian_core::{Input, Outputs};

/// The requests of one core that wait for a round.
#[derive(Default)]
pub(crate) struct RoundGets {
    requests: BTreeMap<RequestId, Input>,
    /// The requests that no round has served, and that the core must receive unchanged.
    pub(crate) unserved: Vec<Input>,
}

impl RoundGets {
    /// Returns the input that the core receives instead of `input`.
    pub(crate) fn convert(&mut self, input: Input) -> Input {
        if let Input::Request { id, request, .. } = &input
            && let Request::Shard(ShardRequest::Read(read)) = &request.body
            && !self.requests.contains_key(id)
            && let Some(get) = RoundGet::of(read)
        {
            let (id, keyspace) = (*id, read.keyspace);
            self.requests.insert(id, input);
            return Input::Gets {
                id,
                keyspace,
                gets: vec![get],
            };
        }
        input
    }

    /// Converts the results of rounds in `out` to responses.
    pub(crate) fn collect(&mut self, out: &mut Outputs) {
        for (id, mut values) in out.gets.drain(..) {
            let input = self.requests.remove(&id);
            if let Some(Input::Request { request, .. }) = &input
                && let Request::Shard(ShardRequest::Read(read)) = &request.body
                && let Some(value) = values.pop().flatten()
            {
                out.replies
                    .push((id, Ok(Response::Read(value.into_result(&read.query)))));
            } else {
                self.unserved.extend(input);
            }
        }
    }
}
