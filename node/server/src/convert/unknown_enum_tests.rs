//! Tests that unknown enum values, which a newer client or node may send, are rejected wherever a
//! request can contain them.
//!
//! Falling back to the default value would execute a different operation from the one that was
//! requested.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;
use meridian_core::api::peer_message::PeerMessage;
use meridian_core::catalog::feature_level::FeatureLevel;
use meridian_core::catalog::{Catalog, Keyspace, Policy};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_proto::admin::v1 as admin;
use meridian_proto::kv::v1 as kv;
use meridian_proto::peer::v1 as pb;
use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};
use raft::eraftpb;

use super::request_scope::{PreparedRequest, RequestScope};
use super::{backups, peer};
use crate::access::Permissions;
use crate::api_error::ApiError;

const UNKNOWN_VALUE: i32 = 77;

const INTENT: &str = "kv.v1.Intent";
const READ_LEVEL: &str = "kv.v1.ReadLevel.Kind";
const ON_BEHIND: &str = "kv.v1.OnBehind";
const WRITE_LEVEL: &str = "kv.v1.WriteLevel.Kind";
const WANT: &str = "admin.v1.Want";
const STANDING: &str = "peer.v1.Standing";
/// The protobuf enum in which a node reports its health. An unknown value is accepted and treated
/// as healthy, because it only affects the choice of leaders.
const FITNESS: &str = "peer.v1.Fitness";
/// The protobuf enum in which a node announces its `grants` setting. An unknown value counts as the
/// default, which neither starts nor ends the cluster's policy.
const GRANT_SETTING: &str = "peer.v1.GrantSetting";
/// The protobuf enum that says whether a failed operation took effect. It appears only in
/// responses, so no request needs to reject it.
const EFFECT: &str = "kv.v1.Effect";
/// Only responses have this enum.
const ERASE_STAGE: &str = "admin.v1.EraseStage";
/// The sort order of `Top`. Its RPC rejects an unknown value, which `tests/real/usage_reports.rs` checks.
const TOP_ORDER: &str = "admin.v1.TopRequest.Order";

/// Returns the full names of all enums in the protobuf definitions.
fn all_enums() -> BTreeSet<String> {
    fn collect_nested(prefix: &str, message: &DescriptorProto, names: &mut BTreeSet<String>) {
        let prefix = format!("{prefix}.{}", message.name());
        let declared = message.enum_type.iter();
        names.extend(declared.map(|descriptor| format!("{prefix}.{}", descriptor.name())));
        message
            .nested_type
            .iter()
            .for_each(|inner| collect_nested(&prefix, inner, names));
    }
    let set = FileDescriptorSet::decode(meridian_proto::FILE_DESCRIPTOR_SET).unwrap();
    let mut found = BTreeSet::new();
    for file in &set.file {
        let declared = file.enum_type.iter();
        found
            .extend(declared.map(|descriptor| format!("{}.{}", file.package(), descriptor.name())));
        file.message_type
            .iter()
            .for_each(|message| collect_nested(file.package(), message, &mut found));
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

fn get_at_level(level: kv::ReadLevel) -> kv::Get {
    kv::Get {
        key: "k".into(),
        level: Some(level),
        ..kv::Get::default()
    }
}

fn transaction_with(action: kv::action::Action) -> kv::Transact {
    kv::Transact {
        then: vec![kv::Action {
            action: Some(action),
        }],
        ..kv::Transact::default()
    }
}

/// Converts each client request that can contain an unknown enum value, and returns the enum's name
/// with the result.
fn convert_requests(
    scope: &RequestScope<'_>,
) -> Vec<(&'static str, Result<PreparedRequest, ApiError>)> {
    let intent = UNKNOWN_VALUE;
    let level = Some(kv::WriteLevel {
        kind: UNKNOWN_VALUE,
        zones: 0,
    });
    let lease = Some(kv::LeaseRef {
        name: "lease".into(),
        token: 1,
    });
    let in_session = i32::from(kv::read_level::Kind::Session);
    let read = |kind, on_behind| {
        scope.prepare_get(get_at_level(kv::ReadLevel {
            kind,
            on_behind,
            ..kv::ReadLevel::default()
        }))
    };
    let put_in_txn = transaction_with(kv::action::Action::Put(kv::Put { intent, ..put() }));
    let delete_in_txn = transaction_with(kv::action::Action::Delete(kv::Delete {
        intent,
        ..delete()
    }));
    let backup = admin::ChangedRequest {
        want: UNKNOWN_VALUE,
        ..admin::ChangedRequest::default()
    };
    let backup = backups::changed_from_wire(ShardId(0), backup);
    vec![
        (
            WANT,
            backup.and_then(|_accepted| scope.prepare_get(kv::Get::default())),
        ),
        (INTENT, scope.prepare_put(kv::Put { intent, ..put() }, || 1)),
        (
            INTENT,
            scope.prepare_delete(kv::Delete { intent, ..delete() }, || 1),
        ),
        (INTENT, scope.prepare_transaction(put_in_txn, || 1)),
        (INTENT, scope.prepare_transaction(delete_in_txn, || 1)),
        (READ_LEVEL, read(UNKNOWN_VALUE, 0)),
        (ON_BEHIND, read(in_session, UNKNOWN_VALUE)),
        (
            WRITE_LEVEL,
            scope.prepare_put(kv::Put { level, ..put() }, || 1),
        ),
        (
            WRITE_LEVEL,
            scope.prepare_put(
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
            scope.prepare_delete(kv::Delete { level, ..delete() }, || 1),
        ),
    ]
}

/// Converts operations on collections that contain an unknown enum value.
fn convert_member_ops(
    scope: &RequestScope<'_>,
) -> [(&'static str, Result<PreparedRequest, ApiError>); 2] {
    let read = |r#type, action| {
        let op = kv::MemberOp {
            r#type,
            action,
            ..kv::MemberOp::default()
        };
        scope.prepare_get(kv::Get {
            members: vec![op],
            ..get_at_level(kv::ReadLevel::default())
        })
    };
    [
        ("kv.v1.CollectionType", read(UNKNOWN_VALUE, 1)),
        ("kv.v1.MemberOp.Action", read(1, UNKNOWN_VALUE)),
    ]
}

#[test]
fn unknown_enum_value_is_rejected_in_every_request_field() {
    let keyspace = Keyspace::new(KeyspaceId(1), "default", 4, Policy::default());
    let catalog = Catalog {
        revision: 1,
        level: FeatureLevel::LARGE_COLLECTIONS,
        keyspaces: [(KeyspaceId(1), keyspace)].into(),
        ..Catalog::default()
    };
    let scope = RequestScope::find(&catalog, "", ZoneId(1), 0)
        .unwrap()
        .with_permissions(Permissions::all());
    let mut covered = BTreeSet::from(
        [
            EFFECT,
            ERASE_STAGE,
            STANDING,
            FITNESS,
            GRANT_SETTING,
            TOP_ORDER,
        ]
        .map(str::to_owned),
    );
    for (enum_name, outcome) in convert_requests(&scope)
        .into_iter()
        .chain(convert_member_ops(&scope))
    {
        let error = outcome.unwrap_err().into_wire();
        assert!(
            error.reason.ends_with("_UNSUPPORTED"),
            "{enum_name}: {error:?}"
        );
        assert!(error.message.contains("77"), "{enum_name}: {error:?}");
        assert_eq!(error.effect(), kv::Effect::None);
        covered.insert(enum_name.to_owned());
    }
    assert_eq!(covered, all_enums(), "each enum has its line");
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
fn unknown_value_from_a_newer_node_drops_the_message_but_keeps_the_link() {
    use pb::peer_message::Message;
    let hello = pb::Hello {
        store: vec![1; 16].into(),
        standing: UNKNOWN_VALUE,
        ..pb::Hello::default()
    };
    let hello = pb::Admission {
        body: Some(pb::admission::Body::Hello(hello)),
    };
    let group = Some(pb::GroupId::default());
    let cases = [
        (None, "message has an unknown type"),
        (
            Some(raft_message(UNKNOWN_VALUE, 0)),
            "unknown message type 77",
        ),
        (
            Some(raft_message(0, UNKNOWN_VALUE)),
            "unknown entry type 77",
        ),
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
        let error = peer::from_wire(pb::PeerMessage { message }).unwrap_err();
        assert_eq!(error.to_string(), expected);
        assert!(error.is_version_mismatch());
    }
}
