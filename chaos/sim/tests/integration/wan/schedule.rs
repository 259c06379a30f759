//! Helpers for exact message schedules on a `sync` keyspace whose leaders are in the first zone.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use meridian_core::api::fast_path::FastPathBody;
use meridian_core::api::node_requests::NodeRequest;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::api::request::{LocalRequest, ReadLevel, Request, Response};
use meridian_core::api::transaction::{Transaction, TransactionAction};
use meridian_core::catalog::shard_of;
use meridian_core::catalog::wan_settings::ReadLeases;
use meridian_core::config::InjectedBugs;
use meridian_core::ids::{GroupId, KeyspaceId, RequestId};
use meridian_core::scripted::Envelope;
use meridian_sim::injected_bugs::InjectedBug;
use meridian_sim::node::node_id;
use meridian_sim::scenario::Topology;
use meridian_sim::wan::requests::{KeyspaceSpec, benchmark_delay_ms, get, put, value_of};
use meridian_sim::wan_cluster::WanCluster;
use raft::eraftpb::{EntryType, MessageType};

pub(super) const KEY: &str = "a";
const OTHER_SHARD_KEY: &str = "b";

/// Asserts that `is_correct` returns true for the real code, and false with the injected bug.
pub(super) fn check(bug: InjectedBug, is_correct: impl Fn(InjectedBugs) -> bool) {
    assert!(
        is_correct(InjectedBugs::default()),
        "the guarantee is violated"
    );
    assert!(!is_correct(bug.switches()), "{bug:?} is not detected");
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Append,
    Ack,
    OtherRaft,
    Stored,
    Poll,
    PollResponse,
    Forward,
    Other,
}

/// Classifies a message. Those of groups that do not store `KEY` are `Other`.
pub(super) fn kind(envelope: &Envelope) -> Kind {
    let stores_key =
        |group: &GroupId| group.spans_zones() && group.shard == shard_of(KEY.as_bytes(), 2);
    if let PeerMessage::Raft { group, message } = &envelope.message
        && stores_key(group)
    {
        if !message.entries.is_empty() {
            Kind::Append
        } else if message.get_msg_type() == MessageType::MsgAppendResponse {
            Kind::Ack
        } else {
            Kind::OtherRaft
        }
    } else if let PeerMessage::FastPath { group, message } = &envelope.message
        && stores_key(group)
    {
        match message.body {
            FastPathBody::Stored(_) => Kind::Stored,
            FastPathBody::Poll(_) => Kind::Poll,
            FastPathBody::PollResponse(_) => Kind::PollResponse,
        }
    } else if matches!(envelope.message, PeerMessage::Forward { .. }) {
        Kind::Forward
    } else {
        Kind::Other
    }
}

pub(super) fn is_raft(envelope: &Envelope) -> bool {
    matches!(kind(envelope), Kind::Append | Kind::Ack | Kind::OtherRaft)
}

/// A keyspace of two shards in which `KEY` has the value `old`.
pub(super) struct Schedule {
    pub(super) cluster: WanCluster,
    pub(super) keyspace: KeyspaceId,
}

impl Schedule {
    pub(super) fn new(leases: ReadLeases, bugs: InjectedBugs) -> Self {
        Self::with_nodes(1, leases, bugs)
    }

    pub(super) fn with_nodes(nodes_per_zone: u16, leases: ReadLeases, bugs: InjectedBugs) -> Self {
        let mut cluster = WanCluster::new(
            Topology {
                zones: 3,
                nodes_per_zone,
            },
            benchmark_delay_ms,
            bugs,
        );
        let spec = KeyspaceSpec {
            leases,
            shards: 2,
            ..KeyspaceSpec::SYNC
        };
        let keyspace = spec.create(&mut cluster, "orders").unwrap();
        let write = put(&mut cluster, keyspace, KEY, "old");
        cluster.call(0, Request::from(write)).unwrap();
        cluster.run(3_000);
        Self { cluster, keyspace }
    }

    /// Starts to write the value `new`.
    pub(super) fn start_put(&mut self, node: usize) -> RequestId {
        let write = put(&mut self.cluster, self.keyspace, KEY, "new");
        self.cluster.submit(node, Request::from(write))
    }

    pub(super) fn is_put_acked(&mut self, node: usize, within_ms: u64) -> bool {
        let id = self.start_put(node);
        matches!(self.cluster.await_response(id, within_ms), Some(Ok(_)))
    }

    /// Starts a transaction that prepares the value `new` for `KEY`, and is decided by the other shard.
    pub(super) fn start_transaction(&mut self) -> RequestId {
        let writes =
            [OTHER_SHARD_KEY, KEY].map(|key| put(&mut self.cluster, self.keyspace, key, "new"));
        let op_id = writes[0].op_id;
        let then = writes.map(|write| TransactionAction::Write {
            key: write.key,
            content: write.content,
            intent: write.intent,
            expires_at_ms: None,
        });
        let transaction = Transaction {
            keyspace: self.keyspace,
            op_id,
            compare: Vec::new(),
            then: then.into(),
            otherwise: Vec::new(),
        };
        self.cluster.submit(0, Request::from(transaction))
    }

    pub(super) fn start_get(&mut self, node: usize) -> RequestId {
        self.cluster
            .submit(node, get(self.keyspace, KEY, ReadLevel::Linearizable))
    }

    pub(super) fn returns(&mut self, id: RequestId, value: &str, within_ms: u64) -> bool {
        let response = self
            .cluster
            .await_response(id, within_ms)
            .and_then(Result::ok);
        response
            .and_then(|response| value_of(&response))
            .is_some_and(|found| found == value)
    }

    pub(super) fn reads(&mut self, node: usize, value: &str, within_ms: u64) -> bool {
        let id = self.start_get(node);
        self.returns(id, value, within_ms)
    }

    /// Reads every millisecond, and returns whether the checkers have found no violation.
    pub(super) fn stays_fresh(&mut self, node: usize, ms: u64) -> bool {
        for _ in 0..ms {
            self.start_get(node);
            self.cluster.run(1);
        }
        self.cluster.script.violation.is_none()
    }

    pub(super) fn acquire_lease(&mut self, node: usize) {
        self.start_get(node);
        self.cluster.run(500);
        assert!(self.reads(node, "old", 0), "the node has no lease");
    }

    /// Returns the commit index of `KEY`'s shard on `node`, if it has a replica.
    pub(super) fn commit_index(&mut self, node: usize) -> Option<u64> {
        let Ok(Response::Groups(groups)) = self
            .cluster
            .call(node, Request::Local(LocalRequest::Groups))
        else {
            panic!("no status")
        };
        let mut groups = groups
            .iter()
            .filter(|status| status.group.keyspace == self.keyspace);
        groups
            .find(|status| status.group.shard == shard_of(KEY.as_bytes(), 2))
            .map(|status| status.commit)
    }

    /// Returns the node with the replica of `KEY`'s shard in each zone.
    pub(super) fn replicas(&mut self) -> Vec<usize> {
        (0..self.cluster.nodes.len())
            .filter(|node| self.commit_index(*node).is_some())
            .collect()
    }

    /// Drains `node`, and runs until a follower has received `steps` membership changes. Messages
    /// that match `filter` are intercepted meanwhile.
    pub(super) fn drain_until(
        &mut self,
        node: usize,
        steps: usize,
        filter: impl Fn(&Envelope) -> bool + 'static,
    ) {
        let changes = Rc::new(RefCell::new(BTreeSet::new()));
        let seen = Rc::clone(&changes);
        self.cluster.intercept(move |envelope| {
            if let (PeerMessage::Raft { message, .. }, Kind::Append) =
                (&envelope.message, kind(envelope))
            {
                let entries = message
                    .entries
                    .iter()
                    .filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
                seen.borrow_mut().extend(entries.map(|entry| entry.index));
            }
            filter(envelope)
        });
        let name = self.cluster.catalog().nodes[&node_id(node)].name.clone();
        self.cluster
            .submit(0, Request::from(NodeRequest::Drain { name }));
        let deadline_ms = self.cluster.now_ms + 9_000;
        while changes.borrow().len() < steps {
            assert!(
                self.cluster.now_ms < deadline_ms,
                "the replica has not moved"
            );
            self.cluster.run(1);
        }
    }
}
