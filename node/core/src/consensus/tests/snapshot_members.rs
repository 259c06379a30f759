//! A replica has the members of the Raft snapshot that it installed, whatever happens to the snapshot's message.

use meridian_storage::Read;

use super::*;
use crate::api::peer_message::RaftSnapshotMessage;

const SNAPSHOT_INDEX: u64 = 9;

fn snapshot_message(index: u64, term: u64, members: &[u64]) -> Message {
    let mut message = Message {
        from: 1,
        to: 2,
        term,
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    message.set_snapshot(Snapshot {
        data: 7_u64.to_be_bytes().to_vec(),
        metadata: Some(SnapshotMetadata {
            conf_state: Some(voters(members)),
            index,
            term: 1,
        }),
    });
    message
}

/// Returns a replica of the voters 1, 2 and 3 that has written the last page of a snapshot in which 4 has replaced 3.
fn replica_after_last_page() -> TestReplica {
    let mut replica = TestReplica::new(2, voters(&[1, 2, 3]), &[]);
    let message = snapshot_message(SNAPSHOT_INDEX, 1, &[1, 2, 4]);
    replica
        .group
        .begin_install(message, Now::default())
        .unwrap();
    let page = RaftSnapshotMessage::Page {
        snapshot: 7,
        after: bytes::Bytes::new(),
        records: crate::api::packed_records::PackedRecords::default(),
        is_packed: true,
        done: true,
    };
    replica
        .group
        .download
        .receive_page(GROUP, page, Now::default());

    let mut work = WriteWorkspace::new(&replica.engine, false);
    replica
        .group
        .install_staged_page(&mut work, &mut Outputs::default());
    replica
        .engine
        .write(&work.into_batch(), Durability::Synced)
        .unwrap();
    replica
}

/// Finishes the installation after a newer term has begun, so that Raft rejects the snapshot's message.
fn finish_in_newer_term(replica: &mut TestReplica) {
    let shard = Shard::create(
        GROUP,
        Incarnation::new(ZoneId(1), 1),
        InjectedBugs::default(),
    );
    let mut machine = StateMachine::Data(Box::new(shard));
    machine.skip_to(SNAPSHOT_INDEX);
    replica.group.raft.raft.become_follower(2, 1);
    replica.group.finish_install(machine);
}

fn voters_in_raft(replica: &TestReplica) -> Vec<u64> {
    let mut voters = replica.group.raft.raft.prs().conf().to_conf_state().voters;
    voters.sort_unstable();
    voters
}

#[test]
fn last_page_is_stored_with_the_members() {
    let replica = replica_after_last_page();
    let key = crate::store::keys::raft_log::RaftStateKey::encode(GROUP);
    let stored = replica.engine.get(&key).unwrap().unwrap();

    let mut expected = WriteWorkspace::new(&replica.engine, false);
    let mut log = GroupLog::create(GROUP, voters(&[1, 2, 4]));
    log.save(&mut expected);
    replica
        .engine
        .write(&expected.into_batch(), Durability::Synced)
        .unwrap();
    assert_eq!(stored, replica.engine.get(&key).unwrap().unwrap());
}

#[test]
fn members_are_adopted_although_raft_rejects_the_message() {
    let mut replica = replica_after_last_page();
    finish_in_newer_term(&mut replica);
    assert_eq!(voters_in_raft(&replica), [1, 2, 4]);
}

#[test]
fn older_snapshot_does_not_bring_back_older_members() {
    let mut replica = replica_after_last_page();
    finish_in_newer_term(&mut replica);

    let older = snapshot_message(SNAPSHOT_INDEX - 2, 2, &[1, 2, 3]);
    replica.group.receive(older, &mut replica.rng);
    replica.turn();
    assert_eq!(replica.group.log().truncated().index, SNAPSHOT_INDEX - 2);
    assert_eq!(voters_in_raft(&replica), [1, 2, 4]);
    assert_eq!(replica.group.log().conf().voters, [1, 2, 4]);
}
