//! Sends a contended transaction to the sequencer of its keyspace. `forward_server` receives it.
//!
//! Invariant: a forwarded transaction runs again only if it has certainly had no effect. If its response is
//! lost, the client gets `UNKNOWN`.

use std::time::Duration;

use az::SaturatingAs;
use meridian_core::ids::{NodeId, ShardId};
use meridian_node_server::links::CallFailure;
use meridian_node_server::usage::{Phase, RequestSource};
use meridian_proto::peer::v1 as peer;
use meridian_proto::peer::v1::redis_reply::Reply as WireReply;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use super::injected_bugs::INJECTED_BUGS;
use super::outcome::TxnOutcome;
use super::steps::TxnStep;
use crate::backend::KeyspaceClient;
use crate::limits::{REDIS_EXTRA_TIME_MAX, REDIS_FORWARD_BYTES_MAX, REDIS_HOT_KEY_TIME};
use crate::protocol::reply::{Reply, RespVersion};

/// The interval at which a waiting node checks that the sequencer still sends heartbeats.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(100);

const RESPONSE_LOST: &str = "UNKNOWN the command may have been applied: it was forwarded to another node, which did not respond";

impl KeyspaceClient<'_> {
    /// Returns `None` if the transaction has not run, and should run on this node.
    pub(super) async fn forward(
        &self,
        steps: &[TxnStep],
        protocol: RespVersion,
        hops_left: u32,
    ) -> Result<Option<TxnOutcome>, Reply> {
        let Some((hops_left, target)) = hops_left.checked_sub(1).zip(self.sequencer()) else {
            return Ok(None);
        };
        let Ok(permissions) = self.permissions.encode() else {
            return Ok(None);
        };
        let request = peer::RedisTransactionRequest {
            keyspace: self.keyspace.to_owned(),
            steps: steps.iter().filter_map(step_to_wire).collect(),
            permissions: permissions.into(),
            is_resp3: protocol == RespVersion::Resp3,
            timeout_ms: self.timeout().as_millis().saturating_as(),
            hops_left,
            hot_marks: Vec::new(),
        };
        if request.encoded_len() > REDIS_FORWARD_BYTES_MAX {
            return Ok(None);
        }

        let rpc = |mut node: meridian_node_server::links::PeerRpcClient| async move {
            node.redis_transaction(request).await
        };
        let sent = std::time::Instant::now();
        let response = tokio::select! {
            response = self.service.calls.links.try_call_peer(target, rpc) => response,
            () = self.wait_for_silence(target) => Err(CallFailure::Lost),
        };
        RequestSource::record_wait(Phase::Forwarding, sent, Some(target));

        match response {
            Ok(response) if response.has_run => outcome_from_wire(steps, response).map(Some),
            Ok(_) | Err(CallFailure::NotSent) => Ok(None),
            Err(CallFailure::Lost) if INJECTED_BUGS.rerun_lost_forward.is_on() => Ok(None),
            Err(CallFailure::Lost) => Err(Reply::error(RESPONSE_LOST)),
        }
    }

    /// Tells all nodes of marks, without waiting. A node that misses them learns of them after a later conflict.
    pub(super) fn announce(&self, hot_marks: Vec<u64>) {
        if hot_marks.is_empty() {
            return;
        }

        let request = peer::RedisTransactionRequest {
            hot_marks,
            ..peer::RedisTransactionRequest::default()
        };
        let links = self.service.calls.links.clone();
        tokio::spawn(async move {
            let request = &request;
            let rpc = |mut node: meridian_node_server::links::PeerRpcClient| async move {
                node.redis_transaction(request.clone()).await
            };
            links.call_all_peers(REDIS_HOT_KEY_TIME, rpc).await;
        });
    }

    /// Returns the leader of shard 0, or else a node that knows it. Returns `None` if that is this node, or
    /// is not directly reachable.
    pub(super) fn sequencer(&self) -> Option<NodeId> {
        let (calls, shard) = (&self.service.calls, ShardId(0));
        let (cluster, catalog) = (&calls.cluster, calls.cluster.catalog());
        if self.service.is_mirrored(self.keyspace) {
            return None;
        }

        let keyspace = catalog.keyspace_named(self.keyspace)?.id;
        let group = catalog.serving_group(keyspace, shard, cluster.local.zone)?;
        let mut voters = group.voters.iter().map(|voter| voter.node());
        let is_near = |node: &NodeId| {
            catalog
                .nodes
                .get(node)
                .is_some_and(|record| record.zone == cluster.local.zone)
        };
        let target = if voters.clone().any(|node| node == cluster.local.id) {
            cluster.leader_of(keyspace, shard)?
        } else {
            voters.find(is_near)?
        };
        (target != cluster.local.id && calls.links.is_responsive(target)).then_some(target)
    }

    /// Returns once `target` has missed a heartbeat, or has had the time to queue and to run a transaction.
    async fn wait_for_silence(&self, target: NodeId) {
        let calls = &self.service.calls;
        let run_time_max = 3 * self.timeout() + REDIS_EXTRA_TIME_MAX;
        let deadline = Instant::now() + run_time_max + calls.cluster.round_trips.longest();
        while Instant::now() < deadline && !calls.cluster.reachability.is_overdue(target) {
            sleep(LIVENESS_INTERVAL).await;
        }
    }
}

/// Returns `None` for a step that already has its reply.
fn step_to_wire(step: &TxnStep) -> Option<peer::RedisStep> {
    match step {
        TxnStep::Data { args, .. } => Some(peer::RedisStep {
            arguments: args.clone(),
            script: None,
        }),
        TxnStep::Script(call) => Some(call.to_wire()),
        TxnStep::Precomputed(_) => None,
    }
}

fn outcome_from_wire(
    steps: &[TxnStep],
    response: peer::RedisTransactionResponse,
) -> Result<TxnOutcome, Reply> {
    if let Some(error) = response.error {
        return Err(Reply::Error(error));
    }

    let mut received = response.replies.into_iter();
    let reply = |step: &TxnStep| match step {
        TxnStep::Precomputed(reply) => Some(reply.clone()),
        TxnStep::Data { .. } | TxnStep::Script(_) => Some(match received.next()?.reply? {
            WireReply::Null(_) => Reply::Null,
            WireReply::Number(number) => Reply::Number(number),
            WireReply::Error(message) => Reply::Error(message),
            WireReply::Encoded(bytes) => match bytes.strip_prefix(b"-") {
                Some(line) => Reply::ScriptError(
                    String::from_utf8_lossy(line.strip_suffix(b"\r\n")?).into_owned(),
                ),
                None => Reply::Encoded(bytes),
            },
        }),
    };
    let replies: Option<Vec<Reply>> = steps.iter().map(reply).collect();
    Ok(TxnOutcome {
        replies: Some(replies.ok_or_else(|| Reply::error(RESPONSE_LOST))?),
        published: vec![response.published],
        has_written: response.has_written,
        was_contended: response.was_contended,
    })
}
