//! Tests one replica of a group in isolation, with scripted messages from the other replicas.

mod gate;

use meridian_causal::{Incarnation, ZoneId};
use meridian_storage::{Durability, Engine, MemoryEngine};
use raft::Storage;
use raft::eraftpb::{Entry, EntryType, Snapshot, SnapshotMetadata};
use rand::SeedableRng;

use super::log::is_member;
use super::members::Change;
use super::*;
use crate::Outputs;
use crate::catalog::Policy;
use crate::catalog::level::Announcement;
use crate::config::{Bounds, ClusterSeed, PlantedBugs, Timing};
use crate::ids::{KeyspaceId, ShardId};
use crate::store::workspace::Workspace;

const GROUP: GroupId = GroupId {
    keyspace: KeyspaceId(1),
    shard: ShardId(0),
    zone: ZoneId(1),
    epoch: 0,
};

fn config() -> CoreConfig {
    CoreConfig {
        node: NodeId(1),
        seed: ClusterSeed {
            cluster: "test".to_owned(),
            zones: Vec::new(),
            nodes: Vec::new(),
        },
        joins: false,
        core_index: 0,
        core_count: 1,
        entropy: [1; 32],
        default_shards: 1,
        default_policy: Policy::default(),
        timing: Timing::default(),
        bounds: Bounds::default(),
        announcement: Announcement::default(),
        observe: false,
        planted: PlantedBugs::default(),
    }
}

struct Replica {
    engine: MemoryEngine,
    group: Group,
    rng: StdRng,
}

impl Replica {
    /// Creates the replica `id` of a group with the members in `conf`. Its log contains the
    /// uncommitted membership `changes`.
    fn new(id: u64, conf: ConfState, changes: &[Change]) -> Self {
        let engine = MemoryEngine::new();
        let mut log = GroupLog::create(GROUP, conf);
        let first = log.last() + 1;
        let entry = |(index, change)| Entry {
            entry_type: EntryType::EntryConfChangeV2.into(),
            term: 1,
            index,
            context: postcard::to_stdvec(change).unwrap(),
            ..Entry::default()
        };
        let entries = (first..).zip(changes).map(entry).collect();
        let mut work = Workspace::new(&engine, false);
        log.append(entries, &mut work);
        engine
            .write(&work.into_batch(), Durability::Synced)
            .unwrap();
        let shard = Shard::create(
            GROUP,
            Incarnation::new(ZoneId(1), 1),
            PlantedBugs::default(),
        );
        let machine = Machine::Data(Box::new(shard));
        let group = Group::open(GROUP, ReplicaId(id), log, machine, &config()).unwrap();
        Self {
            engine,
            group,
            rng: StdRng::seed_from_u64(1),
        }
    }

    fn turn(&mut self) {
        let (mut work, mut out) = (Workspace::new(&self.engine, false), Outputs::default());
        let mut context = TurnContext {
            now: Now::default(),
            is_certain: false,
            bounds: &Bounds::default(),
            observe: false,
            work: &mut work,
            out: &mut out,
            merge_bytes: 0,
            only_answers: false,
        };
        self.group.collect(&mut context).unwrap();
        let batch = work.into_batch();
        self.engine.write(&batch, Durability::Synced).unwrap();
        self.group.settle(&mut out);
    }

    /// Delivers a positive response from the voter `from`, and runs a turn.
    fn hear(&mut self, from: u64, kind: MessageType) {
        self.receive(from, kind);
        self.turn();
    }

    /// Delivers a positive response from the voter `from`.
    fn receive(&mut self, from: u64, kind: MessageType) {
        let is_asked_first = kind == MessageType::MsgRequestPreVoteResponse;
        let mut message = Message {
            from,
            to: self.group.replica.0,
            term: self.group.term() + u64::from(is_asked_first),
            index: self.group.log().last(),
            ..Message::default()
        };
        message.set_msg_type(kind);
        self.group.receive(message, &mut self.rng);
    }
}

fn voters(voters: &[u64]) -> ConfState {
    ConfState {
        voters: voters.to_vec(),
        ..ConfState::default()
    }
}

/// The first change makes the leader send a message to the new voter, and the second ends its
/// leadership. Both are applied in one turn.
#[test]
fn a_leader_that_its_log_takes_out_says_nothing_more_as_leader() {
    let joint = Change::EnterJoint {
        voters: vec![ReplicaId(4)],
        learners: Vec::new(),
        gone: vec![ReplicaId(1)],
        revision: 1,
    };
    let mut replica = Replica::new(1, voters(&[1, 2, 3]), &[joint, Change::LeaveJoint]);
    replica.group.campaign(&mut replica.rng);
    replica.turn();
    replica.hear(2, MessageType::MsgRequestPreVoteResponse);
    replica.hear(2, MessageType::MsgRequestVoteResponse);
    assert!(replica.group.leads());
    replica.hear(2, MessageType::MsgAppendResponse);
    assert!(!replica.group.leads());
    assert_eq!(replica.group.log().conf().voters.len(), 3);
    assert!(!is_member(replica.group.log().conf(), 1));
    replica.turn();
}

/// Otherwise the other groups of the core would be blocked, because a response-only turn runs only
/// the groups that claim to have responses.
#[test]
fn a_leader_answers_what_is_committed_unless_a_raft_snapshot_is_under_way() {
    for is_installing in [false, true] {
        let mut replica = Replica::new(1, voters(&[1, 2, 3]), &[]);
        replica.group.campaign(&mut replica.rng);
        replica.turn();
        replica.hear(2, MessageType::MsgRequestPreVoteResponse);
        replica.hear(2, MessageType::MsgRequestVoteResponse);
        assert!(replica.group.leads() && !replica.group.may_answer());
        let log = replica.group.raft.mut_store();
        log.set_installing(is_installing);
        replica.receive(2, MessageType::MsgAppendResponse);
        assert_eq!(replica.group.may_answer(), !is_installing);
    }
}

#[test]
fn a_voter_that_leaves_and_lags_gets_a_raft_snapshot_while_its_vote_is_needed() {
    let conf = ConfState {
        voters: vec![1, 2, 4],
        voters_outgoing: vec![1, 2, 3],
        ..ConfState::default()
    };
    let snapshot = Snapshot {
        data: 7_u64.to_be_bytes().to_vec(),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(conf.clone()),
            index: 100,
            term: 1,
        }),
    };
    let mut log = GroupLog::create(GROUP, conf);
    log.offer_snapshot(Some(snapshot.clone()));
    assert_eq!(log.snapshot(0, 3), Ok(snapshot.clone()));
    assert!(log.snapshot(0, 5).is_err(), "it is no member");

    let mut lagging = Replica::new(3, voters(&[1, 2, 3]), &[]);
    let mut message = Message {
        from: 1,
        to: 3,
        term: 1,
        snapshot: Some(snapshot),
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let asked = lagging.group.begin_install(message, Now::default());
    assert!(asked.is_some());
}
