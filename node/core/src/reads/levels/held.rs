//! Returns one zone's state of a key for a `zones(n)` read, in keyspaces where all zones follow one
//! log. The state comes from a replica of a multi-zone group, or from a mirror.
//!
//! A replica responds once it has applied every entry that was in its log when the request arrived,
//! so the response includes every write that was durable there. A write that w zones acknowledged
//! is therefore returned by one of r replicas if w + r exceeds the number of zones, even though
//! followers learn of a commit later than the leader. If a partitioned replica has an entry that a
//! majority does not have, the entry is never applied, and that zone does not respond.
//!
//! Invariant: of two responses, the one with the higher rank comes from a later point in the log.
//! It contains every version in the other response, or a version that superseded it. The reader can
//! therefore choose one response instead of merging them.

use bytes::Bytes;
use meridian_causal::{SiblingSet, VersionVector};

use crate::api::inner::InnerResponse;
use crate::api::levels::Held;
use crate::api::origin::Requester;
use crate::api::request::{Answer, Query, Read, ReadLevel, Response};
use crate::consensus::Group;
use crate::consensus::gate::Asked;
use crate::core::Core;
use crate::desk::Routed;
use crate::desk::pending::LevelWait;
use crate::error::Error;
use crate::ids::{KeyspaceId, ShardId};
use crate::node::Node;
use crate::shard::whole::Whole;
use crate::store::keys::Place;

impl Core {
    /// Handles another zone's request for this node's state of a key. On a mirror, an empty key
    /// requests only the current cut.
    pub(crate) fn held_asked(
        &mut self,
        Requester {
            origin,
            deadline_ns,
        }: Requester,
        keyspace: KeyspaceId,
        shard: ShardId,
        key: Bytes,
    ) {
        if self.node.mirrors(keyspace) && key.is_empty() {
            self.mirrors
                .say_shown(&self.node, &mut self.desk, origin, keyspace);
            return;
        }
        if self.node.mirrors(keyspace) {
            self.held_by_mirror(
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
        let group = match self.node.group_at(keyspace, shard) {
            Ok(group) if self.groups.contains_key(&group) => group,
            Ok(_) => {
                return self
                    .desk
                    .answer(origin, Err(Error::NotLeader { leader: None }));
            }
            Err(error) => return self.desk.answer(origin, Err(error)),
        };
        let routed = Routed {
            origin,
            deadline_ns: Node::answer_by(self.node.now, deadline_ns),
            bounded: false,
            group,
        };
        self.in_group(group, |replica, node, desk| {
            let wait = LevelWait::Held(routed.group, key, replica.group.log().last());
            match held(&replica.group, node, &wait) {
                Some(answer) => desk.answer(origin, answer),
                None => replica
                    .readers
                    .wait_at_level(desk, &routed, routed.deadline_ns, wait),
            }
        });
    }

    /// Responds with the state of the key in the mirror's current generation.
    fn held_by_mirror(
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
        let routed = Routed {
            origin,
            deadline_ns,
            bounded: false,
            group: self.node.home_group(keyspace, shard),
        };
        if let Err(error) = self
            .mirrors
            .read(&self.node, &mut self.desk, &routed, shard, read)
        {
            self.desk.answer(origin, Err(error));
        }
    }
}

/// Returns the replica's response to another zone's request for the state of a key, or `None` if
/// the replica has not yet applied enough entries.
pub(super) fn held(
    group: &Group,
    node: &Node,
    wait: &LevelWait,
) -> Option<Result<Response, Error>> {
    let LevelWait::Held(_, key, through) = wait else {
        return None;
    };
    let meta = group.whole()?.meta();
    if let Err(error) = group.gate(node, Asked::Newest) {
        return Some(Err(error));
    }
    (meta.applied >= *through).then(|| {
        let set = Whole::logged(&*node.engine, Place::from(group.id)).load(key)?;
        let held = Held {
            rank: meta.applied,
            set,
            seen: meta.observed(),
            mirror: None,
        };
        Ok(InnerResponse::Held(Box::new(held)).into())
    })
}

impl Held {
    /// Converts the result of a mirror read, ranked by the timestamp of its cut. Returns `None` for
    /// any other kind of result.
    pub(crate) fn of_mirror(answer: Answer) -> Option<Self> {
        let Answer::Mirrored(answer, stamp) = answer else {
            return None;
        };
        let Answer::Key(set) = *answer else {
            return None;
        };
        Some(Self {
            rank: stamp.cut_ms,
            set,
            seen: VersionVector::new(),
            mirror: Some(stamp),
        })
    }

    /// Wraps a state that was read through a group's leader. It has the highest rank, because the
    /// home zone is never behind its mirrors.
    pub(crate) fn of_home(set: SiblingSet, seen: VersionVector) -> Self {
        Self {
            rank: u64::MAX,
            set,
            seen,
            mirror: None,
        }
    }
}
