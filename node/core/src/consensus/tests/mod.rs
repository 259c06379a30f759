//! Tests one replica of a group in isolation, with scripted messages from the other replicas.

mod access_preconditions;
mod member_changes;
mod snapshot_members;
mod vote_hold;

use meridian_causal::{Incarnation, ZoneId};
use meridian_storage::{Durability, Engine, MemoryEngine};
use raft::Storage;
use raft::eraftpb::{Entry, EntryType, Snapshot, SnapshotMetadata};
use rand::SeedableRng;

use super::conf_change::MemberChange;
use super::log::is_member;
use super::*;
use crate::Outputs;
use crate::catalog::Policy;
use crate::catalog::feature_level::VersionAnnouncement;
use crate::config::{ClusterSeed, ConfigurableLimits, InjectedBugs, TimingConfig};
use crate::ids::{KeyspaceId, ShardId};
use crate::store::write_workspace::WriteWorkspace;
use crate::time::Now;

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
        is_joining: false,
        core_index: 0,
        core_count: 1,
        entropy: [1; 32],
        default_shards: 1,
        default_policy: Policy::default(),
        timing: TimingConfig::default(),
        bounds: ConfigurableLimits::default(),
        announcement: VersionAnnouncement::default(),
        observe: false,
        injected_bugs: InjectedBugs::default(),
    }
}

struct TestReplica {
    engine: MemoryEngine,
    group: Group,
    rng: StdRng,
}

impl TestReplica {
    /// Creates the replica `id` of a group with the members in `conf`. Its log contains the
    /// uncommitted membership `changes`.
    fn new(id: u64, conf: ConfState, changes: &[MemberChange]) -> Self {
        let engine = MemoryEngine::new();
        let mut log = GroupLog::create(GROUP, conf);
        let first = log.last_entry_index() + 1;
        let entry = |(index, change)| Entry {
            entry_type: EntryType::EntryConfChangeV2.into(),
            term: 1,
            index,
            context: postcard::to_stdvec(change).unwrap(),
            ..Entry::default()
        };
        let entries = (first..).zip(changes).map(entry).collect();
        let mut work = WriteWorkspace::new(&engine, false);
        log.append(entries, &mut work);
        engine
            .write(&work.into_batch(), Durability::Synced)
            .unwrap();
        let shard = Shard::create(
            GROUP,
            Incarnation::new(ZoneId(1), 1),
            InjectedBugs::default(),
        );
        let machine = StateMachine::Data(Box::new(shard));
        let group = Group::open(GROUP, ReplicaId(id), log, machine, &config()).unwrap();
        Self {
            engine,
            group,
            rng: StdRng::seed_from_u64(1),
        }
    }

    fn turn(&mut self) {
        let (mut work, mut out) = (WriteWorkspace::new(&self.engine, false), Outputs::default());
        let mut context = TurnContext {
            now: Now::default(),
            is_clock_agreed: false,
            level: crate::catalog::feature_level::FeatureLevel::FLOOR,
            bounds: &ConfigurableLimits::default(),
            observe: false,
            work: &mut work,
            out: &mut out,
            merge_bytes: 0,
            respond_only: false,
        };
        self.group.begin_turn(&mut context).unwrap();
        let batch = work.into_batch();
        self.engine.write(&batch, Durability::Synced).unwrap();
        self.group.finish_turn(&mut out);
    }

    /// Delivers a successful Raft response of type `kind` from the voter `from`, and runs one event
    /// loop turn.
    fn receive_and_turn(&mut self, from: u64, kind: MessageType) {
        self.receive(from, kind);
        self.turn();
    }

    /// Delivers a successful Raft response of type `kind` from the voter `from`.
    fn receive(&mut self, from: u64, kind: MessageType) {
        let is_pre_vote = kind == MessageType::MsgRequestPreVoteResponse;
        let mut message = Message {
            from,
            to: self.group.replica.0,
            term: self.group.term() + u64::from(is_pre_vote),
            index: self.group.log().last_entry_index(),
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

/// The log has two membership changes that are applied together. The first makes the leader send a
/// message to a new voter, and the second ends its leadership.
#[test]
fn leader_removed_by_its_own_log_sends_no_more_leader_messages() {
    let joint = MemberChange::EnterJoint {
        voters: vec![ReplicaId(4)],
        learners: Vec::new(),
        removed: vec![ReplicaId(1)],
        revision: 1,
    };
    let mut replica = TestReplica::new(1, voters(&[1, 2, 3]), &[joint, MemberChange::LeaveJoint]);
    replica.group.campaign(&mut replica.rng);
    replica.turn();
    replica.receive_and_turn(2, MessageType::MsgRequestPreVoteResponse);
    replica.receive_and_turn(2, MessageType::MsgRequestVoteResponse);
    assert!(replica.group.is_leader());
    replica.receive_and_turn(2, MessageType::MsgAppendResponse);
    assert!(!replica.group.is_leader());
    assert_eq!(replica.group.log().conf().voters.len(), 3);
    assert!(!is_member(replica.group.log().conf(), 1));
    replica.turn();
}

/// A leader that is installing a snapshot must not claim that it can respond without an fsync. That
/// would block the core's other groups, because the event loop then runs only the groups that make
/// this claim.
#[test]
fn leader_responds_without_sync_unless_it_is_installing_a_snapshot() {
    for is_installing in [false, true] {
        let mut replica = TestReplica::new(1, voters(&[1, 2, 3]), &[]);
        replica.group.campaign(&mut replica.rng);
        replica.turn();
        replica.receive_and_turn(2, MessageType::MsgRequestPreVoteResponse);
        replica.receive_and_turn(2, MessageType::MsgRequestVoteResponse);
        assert!(replica.group.is_leader() && !replica.group.can_respond_without_sync());
        let log = replica.group.raft.mut_store();
        log.set_installing(is_installing);
        replica.receive(2, MessageType::MsgAppendResponse);
        assert_eq!(replica.group.can_respond_without_sync(), !is_installing);
    }
}

#[test]
fn lagging_outgoing_voter_gets_a_snapshot_during_joint_consensus() {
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

    let mut lagging = TestReplica::new(3, voters(&[1, 2, 3]), &[]);
    let mut message = Message {
        from: 1,
        to: 3,
        term: 1,
        snapshot: Some(snapshot),
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let request = lagging.group.begin_install(message, Now::default());
    assert!(request.is_some());
}
