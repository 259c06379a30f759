//! Returns one zone's state of a key for a `zones(n)` read, in keyspaces where all zones follow one
//! log. The state comes from a replica of a multi-zone group, or from a mirror.
//!
//! A replica responds once it has applied every entry that was in its log when the request arrived,
//! so the response includes every write that was durable there. A write that w zones acknowledged
//! is therefore returned by one of r replicas if w + r exceeds the number of zones, even though
//! followers learn of a commit later than the leader. If a partitioned replica has an entry that a
//! majority does not have, the entry is never applied, and that zone does not respond.
//!
//! Invariant: of two responses, the one with the higher `rank` comes from a later point in the log.
//! It contains every version in the other response, or a version that superseded it. The reader can
//! therefore choose one response instead of merging them.

use bytes::Bytes;
use meridian_causal::{SiblingSet, VersionVector};

use crate::api::internal_requests::InternalResponse;
use crate::api::read_levels::ZoneKeyState;
use crate::api::request::{Query, Read, ReadLevel, ReadResult, Response};
use crate::api::request_origin::Requester;
use crate::consensus::Group;
use crate::consensus::access_preconditions::AccessKind;
use crate::core::Core;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::node_context::NodeContext;
use crate::shard::records::key_reader::LogicalKeyReader;
use crate::store::keys::ShardPrefix;
use crate::tracker::RoutedRequest;
use crate::tracker::wait_reason::ReadLevelWait;

impl Core {
    /// Handles another zone's request for this node's state of a key. On a mirror, an empty key
    /// asks only which snapshot the mirror serves.
    pub(crate) fn handle_key_state_request(
        &mut self,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        keyspace: KeyspaceId,
        shard: ShardId,
        key: Bytes,
    ) {
        if self.node.has_mirror_of(keyspace) && key.is_empty() {
            self.mirrors
                .report_current_cut(&self.node, &mut self.tracker, origin, keyspace);
            return;
        }
        if self.node.has_mirror_of(keyspace) {
            self.read_key_state_from_mirror(
                Requester {
                    origin,
                    deadline_ns,
                },
                keyspace,
                shard,
                key,
            );
            return;
        }
        let group = match self.node.group_for_shard(keyspace, shard) {
            Ok(group) if self.groups.contains_key(&group) => group,
            Ok(_) => {
                return self
                    .tracker
                    .respond(origin, Err(Error::NotLeader { leader: None }));
            }
            Err(error) => return self.tracker.respond(origin, Err(error)),
        };
        let routed = RoutedRequest {
            origin,
            deadline_ns: NodeContext::respond_by_ns(self.node.now, deadline_ns),
            deadline_capped: false,
            group,
        };
        self.with_group(group, |replica, node, tracker| {
            let wait =
                ReadLevelWait::KeyState(routed.group, key, replica.group.log().last_entry_index());
            match key_state_response(&replica.group, node, &wait) {
                Some(response) => tracker.respond(origin, response),
                None => {
                    replica
                        .waiting_reads
                        .wait_at_level(tracker, &routed, routed.deadline_ns, wait);
                }
            }
        });
    }

    /// Responds with the state of the key in the snapshot that the mirror currently serves.
    fn read_key_state_from_mirror(
        &mut self,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        keyspace: KeyspaceId,
        shard: ShardId,
        key: Bytes,
    ) {
        let read = Read {
            keyspace,
            level: ReadLevel::Eventual,
            query: Query::Get { key },
            session: None,
        };
        let routed = RoutedRequest {
            origin,
            deadline_ns,
            deadline_capped: false,
            group: self.node.home_group(keyspace, shard),
        };
        if let Err(error) =
            self.mirrors
                .route_read(&self.node, &mut self.tracker, &routed, shard, read)
        {
            self.tracker.respond(origin, Err(error));
        }
    }
}

/// Returns the replica's response to another zone's request for the state of a key, or `None` if
/// the replica has not yet applied enough entries.
pub(super) fn key_state_response(
    group: &Group,
    node: &NodeContext,
    wait: &ReadLevelWait,
) -> Option<Result<Response, Error>> {
    let ReadLevelWait::KeyState(_, key, through) = wait else {
        return None;
    };
    let meta = group.complete_shard()?.meta();
    // The replica may lack writes that it has acknowledged.
    if group.is_vote_held() {
        return Some(Err(Error::NoQuorum));
    }
    if let Err(error) = group.check_preconditions(node, AccessKind::LinearizableRead) {
        return Some(Err(error));
    }
    (meta.applied >= *through).then(|| {
        let set =
            LogicalKeyReader::as_logged(&*node.engine, ShardPrefix::from(group.id)).load(key)?;
        let state = ZoneKeyState {
            rank: meta.applied,
            set,
            seen: meta.observed_writes(),
            mirror: None,
        };
        Ok(InternalResponse::ZoneKeyState(Box::new(state)).into())
    })
}

impl ZoneKeyState {
    /// Converts the result of a mirror read. Its `rank`, which orders the zones' responses by
    /// recency, is the timestamp of the mirror's snapshot. Returns `None` for any other kind of
    /// result.
    pub(crate) fn from_mirror(result: ReadResult) -> Option<Self> {
        let ReadResult::Mirrored(result, stamp) = result else {
            return None;
        };
        let ReadResult::Key(set) = *result else {
            return None;
        };
        Some(Self {
            rank: stamp.cut_ms,
            set,
            seen: VersionVector::new(),
            mirror: Some(stamp),
        })
    }

    /// Wraps a state that was read through a group's leader. It ranks as the most recent of all
    /// zones' responses, because the home zone is never behind its mirrors.
    pub(crate) fn from_home(set: SiblingSet, seen: VersionVector) -> Self {
        Self {
            rank: u64::MAX,
            set,
            seen,
            mirror: None,
        }
    }
}
