//! Runs the transactions that other nodes forward to this one.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use meridian_node_server::access::Permissions;
use meridian_node_server::links::RedisHandler;
use meridian_node_server::status::lifecycle::Lifecycle;
use meridian_proto::peer::v1 as peer;
use meridian_proto::peer::v1::redis_reply::Reply as WireReply;

use super::outcome::TxnOutcome;
use super::steps::TxnStep;
use crate::RedisFrontend;
use crate::backend::KeyspaceClient;
use crate::protocol::reply::{Reply, RespVersion};

/// Counts a transaction as in flight until it is dropped, so that a shutdown waits for it.
struct InFlight<'a>(&'a Lifecycle);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.remove_in_flight(1);
    }
}

impl RedisFrontend {
    /// Returns the handler of forwarded transactions. Each runs in a task of its own, because it may lead a
    /// batch that must finish even if its sender disconnects.
    pub fn forward_handler(self: &Arc<Self>) -> RedisHandler {
        let frontend = Arc::clone(self);
        RedisHandler(Arc::new(move |request| {
            let frontend = Arc::clone(&frontend);
            let task = tokio::spawn(async move { Box::pin(frontend.run_forwarded(request)).await });
            task.map(|finished| finished.ok().map(Option::unwrap_or_default))
                .boxed()
        }))
    }

    /// Returns `None` if the transaction has not run.
    async fn run_forwarded(
        &self,
        request: peer::RedisTransactionRequest,
    ) -> Option<peer::RedisTransactionResponse> {
        if !request.hot_marks.is_empty() {
            self.hot_keys.mark(&request.hot_marks);
            return None;
        }

        let calls = &self.service.calls;
        calls.status.lifecycle.add_in_flight(1);
        let _in_flight = InFlight(&calls.status.lifecycle);
        if calls.status.fault().is_some() {
            return None;
        }

        let permissions = Permissions::decode(&request.permissions, &self.users).ok()?;
        let mut steps = Vec::with_capacity(request.steps.len());
        for step in request.steps {
            steps.push(match step.script {
                Some(script) => self.script_from_wire(script, step.arguments).await.ok()?,
                None => TxnStep::data(step.arguments)?,
            });
        }

        let protocol = if request.is_resp3 {
            RespVersion::Resp3
        } else {
            RespVersion::Resp2
        };
        let timeout = Duration::from_millis(request.timeout_ms.into());
        let backend = KeyspaceClient::new(
            &self.service,
            &self.redis,
            &request.keyspace,
            Arc::new(permissions),
            timeout,
        );
        let result = backend
            .run_contended(&steps.into(), protocol, request.hops_left, self)
            .await;
        Some(outcome_to_wire(result, protocol))
    }
}

fn outcome_to_wire(
    result: Result<TxnOutcome, Reply>,
    protocol: RespVersion,
) -> peer::RedisTransactionResponse {
    let (outcome, error) = match result {
        Ok(outcome) => (outcome, None),
        Err(Reply::Error(message)) => (TxnOutcome::default(), Some(message)),
        Err(other) => (TxnOutcome::default(), Some(format!("UNKNOWN {other:?}"))),
    };

    let replies = outcome.replies.into_iter().flatten();
    peer::RedisTransactionResponse {
        has_run: true,
        error,
        replies: replies
            .map(|reply| reply_to_wire(reply, protocol))
            .collect(),
        published: outcome.published.into_iter().flatten().collect(),
        has_written: outcome.has_written,
        was_contended: outcome.was_contended,
    }
}

/// Encodes `reply`, except for the kinds that the client's node may have to interpret.
fn reply_to_wire(reply: Reply, protocol: RespVersion) -> peer::RedisReply {
    let reply = if reply == Reply::Null {
        WireReply::Null(true)
    } else if let Reply::Number(number) = reply {
        WireReply::Number(number)
    } else if let Reply::Error(message) = reply {
        WireReply::Error(message)
    } else {
        WireReply::Encoded(reply.to_bytes(protocol))
    };
    peer::RedisReply { reply: Some(reply) }
}
