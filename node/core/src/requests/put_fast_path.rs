//! The fast path for the most common request: a plain put to a group that this core leads.
//!
//! It skips the steps of `route` that cannot apply to such a put, and shares the remaining steps,
//! so both paths give the same result. It changes no state until it has decided to handle the
//! request.

use meridian_causal::Content;

use crate::api::request::{Request, ShardRequest, WriteKind};
use crate::api::request_origin::RequestOrigin;
use crate::consensus::RequestPath;
use crate::core::Core;
use crate::replica::Replica;
use crate::requests::validate_write;
use crate::shard::records::damaged_values::needs_value;
use crate::tracker::RoutedRequest;

impl Core {
    /// Queues or rejects a plain put if this core leads its group. Returns any other request
    /// unchanged, for the general route.
    pub(super) fn try_local_put(
        &mut self,
        origin: RequestOrigin,
        deadline_ns: u64,
        request: Request,
    ) -> Option<Request> {
        let Request::Shard(ShardRequest::Write(write, WriteKind::Plain)) = request else {
            return Some(request);
        };
        let node = &self.node;
        // Every feature level supports plain values, and only a comparison with the stored value
        // can encounter damaged data.
        let is_plain = matches!(write.content, Content::Value(_))
            && !needs_value(&write.intent, &write.content);
        if !is_plain || !self.reservations.is_empty() || node.has_mirror_of(write.keyspace) {
            return Some(write.into());
        }
        let id = node.group_for_key(write.keyspace, &write.key).ok();
        let replica = id.and_then(|id| self.groups.all.get_mut(&id));
        // While other zones lag too far, backpressure queues or rejects the write.
        let accepts_writes = |replica: &&mut Replica| {
            replica.group.is_leader()
                && !replica.group.is_witness()
                && replica.leader_state.backpressure.breach_ms.is_none()
        };
        let Some(Replica { group, .. }) = replica.filter(accepts_writes) else {
            return Some(write.into());
        };

        let (deadline_ns, deadline_capped) = node.cap_deadline(group.id, deadline_ns);
        let routed = RoutedRequest {
            origin,
            deadline_ns,
            deadline_capped,
            group: group.id,
        };
        group.count_write(node, origin, RequestPath::FollowerCommit);
        if validate_write::propose_write(
            &mut group.proposer(),
            node,
            &mut self.tracker,
            &routed,
            write,
            1,
        ) {
            self.groups.active.insert(routed.group);
        }
        None
    }
}
