//! Tests that unknown enum values, which a newer client or node may send, are rejected wherever a
//! request can contain them.
//!
//! Falling back to the default value would execute a different operation from the one that was
//! requested.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use meridian_core::api::message::PeerMessage;
use meridian_core::catalog::{Catalog, Keyspace, Policy};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use meridian_proto::peer::v1 as pb;
use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};
use raft::eraftpb;

use super::scope::{Prepared, Scope};
use super::{Failure, backups, peer};
use crate::access::Rights;

const NEWER: i32 = 77;

const INTENT: &str = "kv.v1.Intent";
const READ_LEVEL: &str = "kv.v1.ReadLevel.Kind";
const ON_BEHIND: &str = "kv.v1.OnBehind";
const WRITE_LEVEL: &str = "kv.v1.WriteLevel.Kind";
const WANT: &str = "admin.v1.Want";
const STANDING: &str = "peer.v1.Standing";
/// An unknown value of this enum is accepted and treated as healthy, because it only affects the
/// choice of leaders.
const FITNESS: &str = "peer.v1.Fitness";
/// This enum appears only in responses.
const EFFECT: &str = "kv.v1.Effect";

/// Returns the full names of all enums in the protobuf definitions.
fn enums() -> BTreeSet<String> {
    fn nested(prefix: &str, message: &DescriptorProto, into: &mut BTreeSet<String>) {
        let prefix = format!("{prefix}.{}", message.name());
        let own = message.enum_type.iter();
        into.extend(own.map(|one| format!("{prefix}.{}", one.name())));
        message
            .nested_type
            .iter()
            .for_each(|inner| nested(&prefix, inner, into));
    }
    let set = FileDescriptorSet::decode(meridian_proto::FILE_DESCRIPTOR_SET).unwrap();
    let mut found = BTreeSet::new();
    for file in &set.file {
        let own = file.enum_type.iter();
        found.extend(own.map(|one| format!("{}.{}", file.package(), one.name())));
        file.message_type
            .iter()
            .for_each(|message| nested(file.package(), message, &mut found));
    }
    found
}

fn put() -> kv::Put {
    kv::Put {
        key: "k".into(),
        ..kv::Put::default()
    }
}

fn delete() -> kv::Delete {
    kv::Delete {
        key: "k".into(),
        ..kv::Delete::default()
    }
}

fn at_level(level: kv::ReadLevel) -> kv::Get {
    kv::Get {
        key: "k".into(),
        level: Some(level),
        ..kv::Get::default()
    }
}

fn together(action: kv::action::Action) -> kv::Transact {
    kv::Transact {
        then: vec![kv::Action {
            action: Some(action),
        }],
        ..kv::Transact::default()
    }
}

/// Converts each client request that can contain an unknown enum value, and returns the enum's name
/// with the result.
fn asked(scope: &Scope<'_>) -> Vec<(&'static str, Result<Prepared, Failure>)> {
    let intent = NEWER;
    let level = Some(kv::WriteLevel {
        kind: NEWER,
        zones: 0,
    });
    let lease = Some(kv::LeaseRef {
        name: "lease".into(),
        token: 1,
    });
    let in_session = i32::from(kv::read_level::Kind::Session);
    let read = |kind, on_behind| {
        scope.get(at_level(kv::ReadLevel {
            kind,
            on_behind,
            ..kv::ReadLevel::default()
        }))
    };
    let put_as_one = together(kv::action::Action::Put(kv::Put { intent, ..put() }));
    let delete_as_one = together(kv::action::Action::Delete(kv::Delete {
        intent,
        ..delete()
    }));
    let wanted = admin::ChangedRequest {
        want: NEWER,
        ..admin::ChangedRequest::default()
    };
    let wanted = backups::changed_from_wire(ShardId(0), wanted);
    vec![
        (
            WANT,
            wanted.and_then(|_taken| scope.get(kv::Get::default())),
        ),
        (INTENT, scope.put(kv::Put { intent, ..put() }, || 1)),
        (
            INTENT,
            scope.delete(kv::Delete { intent, ..delete() }, || 1),
        ),
        (INTENT, scope.transact(put_as_one, || 1)),
        (INTENT, scope.transact(delete_as_one, || 1)),
        (READ_LEVEL, read(NEWER, 0)),
        (ON_BEHIND, read(in_session, NEWER)),
        (WRITE_LEVEL, scope.put(kv::Put { level, ..put() }, || 1)),
        (
            WRITE_LEVEL,
            scope.put(
                kv::Put {
                    level,
                    lease,
                    ..put()
                },
                || 1,
            ),
        ),
        (
            WRITE_LEVEL,
            scope.delete(kv::Delete { level, ..delete() }, || 1),
        ),
    ]
}

#[test]
fn a_number_without_a_meaning_is_refused_wherever_a_request_may_bear_it() {
    let keyspace = Keyspace::new(KeyspaceId(1), "default", 4, Policy::default());
    let catalog = Catalog {
        revision: 1,
        keyspaces: [(KeyspaceId(1), keyspace)].into(),
        ..Catalog::default()
    };
    let scope = Scope::find(&catalog, "", ZoneId(1), 0)
        .unwrap()
        .by(Rights::all());
    let mut covered = BTreeSet::from([EFFECT, STANDING, FITNESS].map(str::to_owned));
    for (what, outcome) in asked(&scope) {
        let refused = outcome.unwrap_err().into_wire();
        assert!(
            refused.reason.ends_with("_UNSUPPORTED"),
            "{what}: {refused:?}"
        );
        assert!(refused.message.contains("77"), "{what}: {refused:?}");
        assert_eq!(refused.effect(), kv::Effect::None);
        covered.insert(what.to_owned());
    }
    assert_eq!(covered, enums(), "each enum has its line");
}

fn raft_message(msg_type: i32, entry_type: i32) -> pb::peer_message::Message {
    let entry = eraftpb::Entry {
        entry_type,
        ..eraftpb::Entry::default()
    };
    let message = eraftpb::Message {
        msg_type,
        entries: vec![entry],
        ..eraftpb::Message::default()
    };
    let message = PeerMessage::Raft {
        group: GroupId::CONTROL,
        message: Box::new(message),
    };
    peer::to_wire(message).message.unwrap()
}

#[test]
fn what_only_newer_nodes_know_costs_the_message_and_not_the_link() {
    use pb::peer_message::Message;
    let hello = pb::Hello {
        store: vec![1; 16].into(),
        standing: NEWER,
        ..pb::Hello::default()
    };
    let hello = pb::Admission {
        body: Some(pb::admission::Body::Hello(hello)),
    };
    let group = Some(pb::GroupId::default());
    let cases = [
        (None, "message has an unknown type"),
        (Some(raft_message(NEWER, 0)), "unknown message type 77"),
        (Some(raft_message(0, NEWER)), "unknown entry type 77"),
        (Some(Message::Admission(hello)), "unknown standing 77"),
        (
            Some(Message::Admission(pb::Admission::default())),
            "admission has an unknown type",
        ),
        (
            Some(Message::Exchange(pb::Exchange::default())),
            "exchange has an unknown type",
        ),
        (
            Some(Message::Image(pb::Image { group, body: None })),
            "image has an unknown type",
        ),
    ];
    for (message, expected) in cases {
        let refused = peer::from_wire(pb::PeerMessage { message }).unwrap_err();
        assert_eq!(refused.to_string(), expected);
        assert!(refused.is_other_version());
    }
}
