//! What one zone holds of a key, where all zones go by one log: a replica of a group that spans zones, or a mirror.
//!
//! A replica answers once it has applied everything that its log held when it was asked. So whatever was durable there is
//! shown: a write that was acknowledged by w zones is seen by one of r replicas when w + r exceeds the number of zones,
//! although followers hear of a commit later than the leader. What a replica holds and a majority does not, in a zone that
//! is cut off, is never applied: that zone does not answer.
//!
//! Invariant: of two answers, the one of greater rank comes from a later point of the log, and shows all that the other
//! does or what superseded it. So answers need no merging, only a choice.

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
    /// Another zone asks what this node holds of a key.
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

    /// A mirror answers with the generation it shows.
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

/// What the replica is to answer to another zone, once it has applied enough.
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
    /// Of a mirror's answer.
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

    /// Of the home's answer.
    pub(crate) fn of_home(set: SiblingSet, seen: VersionVector) -> Self {
        Self {
            rank: u64::MAX,
            set,
            seen,
            mirror: None,
        }
    }
}
