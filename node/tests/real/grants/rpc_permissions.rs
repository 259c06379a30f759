//! A table of every RPC with a sample request and the permission that it requires.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use meridian_proto::admin::v1 as pb;
use meridian_proto::kv::v1 as kv;
use prost::Message;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// A codec that sends already encoded requests and discards responses.
#[derive(Clone, Copy, Default)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buf.advance(buf.remaining());
        Ok(Some(()))
    }
}

/// The permission that an RPC requires from its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequiredPermission {
    Nothing,
    /// Any authenticated identity.
    Identity,
    /// At least one permission, on any resource.
    AnyGrant,
    /// Permission to read at least some part of the keyspace `orders`.
    ReadAny,
    /// Permission to read a key with the prefix `eu/` in the keyspace `orders`, or a range of such
    /// keys.
    Read,
    Write,
    ReadAndWrite,
    /// Permission to read the whole keyspace `orders`.
    ReadAll,
    /// Permission to administer the keyspace `orders` or the cluster.
    Admin,
    /// A node certificate.
    Node,
}

pub(super) fn orders() -> String {
    "orders".to_owned()
}

pub(super) fn key() -> Bytes {
    Bytes::from_static(b"eu/1")
}

fn lease() -> kv::LeaseRef {
    let name = key();
    kv::LeaseRef { name, token: 1 }
}

pub(super) fn put(intent: kv::Intent) -> kv::PutRequest {
    let put = kv::Put {
        key: key(),
        intent: intent.into(),
        ..kv::Put::default()
    };
    kv::PutRequest {
        keyspace: orders(),
        put: Some(put),
    }
}

pub(super) fn scan(prefix: &'static str) -> kv::ScanRequest {
    let scan = kv::Scan {
        prefix: prefix.into(),
        limit: 1,
        ..kv::Scan::default()
    };
    kv::ScanRequest {
        keyspace: orders(),
        scan: Some(scan),
    }
}

pub(super) fn watch(prefix: &'static str) -> kv::WatchRequest {
    kv::WatchRequest {
        keyspace: orders(),
        keys: Some(kv::watch_request::Keys::Prefix(prefix.into())),
        from: Bytes::new(),
        ..Default::default()
    }
}

pub(super) fn transact(stamp: Bytes) -> kv::TransactRequest {
    let unchanged = kv::Unchanged { key: key(), stamp };
    let compare = Some(kv::compare::Compare::Unchanged(unchanged));
    let action = put(kv::Intent::Blind).put.map(kv::action::Action::Put);
    kv::TransactRequest {
        keyspace: orders(),
        transact: Some(kv::Transact {
            compare: vec![kv::Compare { compare }],
            then: vec![kv::Action { action }],
            ..kv::Transact::default()
        }),
        deadline_ms: 0,
    }
}

/// An RPC's path, an encoded request, and the permission that the request requires.
type RpcCase = (&'static str, Vec<u8>, RequiredPermission);

/// Returns test cases for the lease RPCs on the keyspace `orders`. A lease's name is authorized
/// like a key.
fn lease_calls() -> Vec<RpcCase> {
    let acquire = kv::LeaseAcquireRequest {
        keyspace: orders(),
        name: key(),
        ttl_ms: 1_000,
        ..kv::LeaseAcquireRequest::default()
    };
    let renew = kv::LeaseRenewRequest {
        keyspace: orders(),
        lease: Some(lease()),
    };
    let end = kv::LeaseEndRequest {
        keyspace: orders(),
        lease: Some(lease()),
    };
    let show = kv::LeaseGetRequest {
        keyspace: orders(),
        name: key(),
    };
    let list = |prefix: &'static str| {
        let request = pb::LeasesRequest {
            keyspace: orders(),
            prefix: prefix.into(),
            from: Bytes::new(),
        };
        request.encode_to_vec()
    };
    vec![
        (
            "/admin.v1.Usage/Leases",
            list("eu/"),
            RequiredPermission::Read,
        ),
        (
            "/admin.v1.Usage/Leases",
            list(""),
            RequiredPermission::ReadAll,
        ),
        (
            "/kv.v1.Kv/LeaseAcquire",
            acquire.encode_to_vec(),
            RequiredPermission::Write,
        ),
        (
            "/kv.v1.Kv/LeaseRenew",
            renew.encode_to_vec(),
            RequiredPermission::Write,
        ),
        (
            "/kv.v1.Kv/LeaseEnd",
            end.encode_to_vec(),
            RequiredPermission::Write,
        ),
        (
            "/kv.v1.Kv/LeaseGet",
            show.encode_to_vec(),
            RequiredPermission::Read,
        ),
    ]
}

/// Returns the RPCs that modify an existing value. They also require read permission, because they
/// reveal a counter's sum or whether the key exists.
fn update_calls() -> Vec<RpcCase> {
    let add = kv::AddRequest {
        keyspace: orders(),
        add: Some(kv::Add {
            key: key(),
            ..kv::Add::default()
        }),
    };
    let expire = kv::ExpireRequest {
        keyspace: orders(),
        expire: Some(kv::Expire {
            key: key(),
            ..kv::Expire::default()
        }),
    };
    let fields = kv::ChangeFieldsRequest {
        keyspace: orders(),
        change_fields: Some(kv::ChangeFields {
            key: key(),
            fields: vec![kv::FieldChange {
                change: Some(kv::field_change::Change::Delete(true)),
                ..kv::FieldChange::default()
            }],
            ..kv::ChangeFields::default()
        }),
    };
    let members = kv::ChangeMembersRequest {
        keyspace: orders(),
        change_members: Some(kv::ChangeMembers {
            key: key(),
            ops: vec![
                kv::MemberOp::new(kv::CollectionType::Set, kv::member_op::Action::Remove)
                    .with_values([key()]),
            ],
            ..kv::ChangeMembers::default()
        }),
    };
    vec![
        (
            "/kv.v1.Kv/ChangeMembers",
            members.encode_to_vec(),
            RequiredPermission::ReadAndWrite,
        ),
        (
            "/kv.v1.Kv/ChangeFields",
            fields.encode_to_vec(),
            RequiredPermission::ReadAndWrite,
        ),
        (
            "/kv.v1.Kv/Add",
            add.encode_to_vec(),
            RequiredPermission::ReadAndWrite,
        ),
        (
            "/kv.v1.Kv/Expire",
            expire.encode_to_vec(),
            RequiredPermission::ReadAndWrite,
        ),
    ]
}

/// Returns test cases for the basic key-value RPCs and the admin RPCs on the keyspace `orders`.
/// RPCs that name no keyspace are in `EMPTY_CALLS`.
fn keyspace_calls() -> Vec<RpcCase> {
    use RequiredPermission::{Admin, Read, ReadAll, ReadAndWrite, ReadAny, Write};

    let get = kv::Get {
        key: key(),
        ..kv::Get::default()
    };
    let get = kv::GetRequest {
        keyspace: orders(),
        get: Some(get),
    };
    let delete = kv::Delete {
        key: key(),
        ..kv::Delete::default()
    };
    let delete = kv::DeleteRequest {
        keyspace: orders(),
        delete: Some(delete),
    };
    let view = kv::ViewOpenRequest {
        keyspace: orders(),
        deadline_ms: 0,
    };
    // These bytes decode as any request whose first field is a keyspace name, whatever its other
    // fields are.
    let named = pb::LagRequest { keyspace: orders() }.encode_to_vec();
    vec![
        ("/kv.v1.Kv/Get", get.encode_to_vec(), Read),
        (
            "/kv.v1.Kv/Put",
            put(kv::Intent::Blind).encode_to_vec(),
            Write,
        ),
        (
            "/kv.v1.Kv/Put",
            put(kv::Intent::IfAbsent).encode_to_vec(),
            ReadAndWrite,
        ),
        ("/kv.v1.Kv/Delete", delete.encode_to_vec(), Write),
        ("/kv.v1.Kv/Scan", scan("eu/").encode_to_vec(), Read),
        ("/kv.v1.Kv/Scan", scan("").encode_to_vec(), ReadAll),
        (
            "/kv.v1.Kv/Transact",
            transact(vec![0].into()).encode_to_vec(),
            ReadAndWrite,
        ),
        ("/kv.v1.Kv/ViewOpen", view.encode_to_vec(), ReadAny),
        ("/kv.v1.Kv/Watch", watch("eu/").encode_to_vec(), Read),
        ("/kv.v1.Kv/Watch", watch("").encode_to_vec(), ReadAll),
        ("/admin.v1.Admin/KeyspaceAlter", named.clone(), Admin),
        ("/admin.v1.Admin/KeyspaceDelete", named.clone(), Admin),
        ("/admin.v1.Admin/KeyspaceUnlock", named.clone(), Admin),
        ("/admin.v1.Erasures/Erase", named.clone(), Admin),
        ("/admin.v1.Admin/Returned", named.clone(), ReadAll),
        ("/admin.v1.Admin/Mirror", named.clone(), ReadAll),
        ("/admin.v1.Admin/Lag", named.clone(), ReadAll),
        ("/admin.v1.Admin/Digest", named.clone(), ReadAll),
        ("/admin.v1.Backups/Changed", named.clone(), ReadAll),
        ("/admin.v1.Backups/BackupBegin", named.clone(), ReadAll),
        ("/admin.v1.Backups/BackupDone", named, ReadAll),
    ]
}

/// The RPCs that are sent with an empty request, as rows of service, methods and required
/// permission.
///
/// Batches and similar RPCs are authorized per operation, so an empty one requires no permission on
/// any key.
const EMPTY_CALLS: [(&str, &str, RequiredPermission); 15] = [
    (
        "kv.v1.Kv",
        "Hello BatchGet BatchWrite Operate ViewClose",
        RequiredPermission::AnyGrant,
    ),
    (
        "admin.v1.Admin",
        "Topology Status KeyspaceShow KeyspaceList ConsoleOpen",
        RequiredPermission::AnyGrant,
    ),
    (
        "admin.v1.Admin",
        "KeyspaceCreate UpgradeFinish FaultBlock FaultHeal FaultDelay FaultLoss FaultBandwidth FaultList",
        RequiredPermission::Admin,
    ),
    (
        "admin.v1.Nodes",
        "Add Move Drain Remove AddZone AddWitness RemoveZone RetireZone Recover SetRegion SetBandwidthCap Hold SetDeadAfter Scrub Rebuild",
        RequiredPermission::Admin,
    ),
    (
        "admin.v1.Backups",
        "RestoreBegin RestoreWrite RestoreLoad RestoreEnd",
        RequiredPermission::Admin,
    ),
    (
        "admin.v1.Diagnostics",
        "Diagnose",
        RequiredPermission::Admin,
    ),
    ("admin.v1.Transactions", "Torn", RequiredPermission::Admin),
    (
        "admin.v1.Usage",
        "Sizes Top SlowLog",
        RequiredPermission::AnyGrant,
    ),
    (
        "admin.v1.Usage",
        "SetMaxSize SetLeaders SetHistory SetStrictZones SetRateLimit RateLimits",
        RequiredPermission::Admin,
    ),
    ("admin.v1.Users", "Whoami", RequiredPermission::Identity),
    (
        "admin.v1.Users",
        "Check List RoleCreate RoleDelete RoleGrant RoleRevoke UserCreate UserRoles UserPassword UserRevoke UserDelete Export Import",
        RequiredPermission::Admin,
    ),
    (
        "peer.v1.Peer",
        "Link DataLink Join Users Look Subscribed History Scripts PageHashes Replicas Rebuild StoredValue Space RedisTransaction ReplicaSizes Top SlowLog EraseRound",
        RequiredPermission::Node,
    ),
    (
        "grpc.health.v1.Health",
        "Check",
        RequiredPermission::Nothing,
    ),
    (
        "grpc.reflection.v1.ServerReflection",
        "ServerReflectionInfo",
        RequiredPermission::AnyGrant,
    ),
    // This row must be last, because the node leads no shards after `Rest`.
    ("admin.v1.Nodes", "Rest", RequiredPermission::Admin),
];

fn reader_calls() -> Vec<(&'static str, Vec<u8>, RequiredPermission)> {
    let named = pb::LagRequest { keyspace: orders() }.encode_to_vec();
    let part = |prefix: &'static str| kv::PartReadRequest {
        keyspace: orders(),
        prefix: prefix.into(),
        ..kv::PartReadRequest::default()
    };
    let touched = |prefix: &'static str| kv::TouchedRequest {
        keyspace: orders(),
        prefix: prefix.into(),
        ..kv::TouchedRequest::default()
    };
    vec![
        (
            "/kv.v1.Readers/PartsOpen",
            named.clone(),
            RequiredPermission::ReadAny,
        ),
        (
            "/kv.v1.Readers/PartsKeep",
            named,
            RequiredPermission::ReadAny,
        ),
        (
            "/kv.v1.Readers/PartRead",
            part("eu/").encode_to_vec(),
            RequiredPermission::Read,
        ),
        (
            "/kv.v1.Readers/PartRead",
            part("").encode_to_vec(),
            RequiredPermission::ReadAll,
        ),
        (
            "/kv.v1.Readers/Touched",
            touched("eu/").encode_to_vec(),
            RequiredPermission::Read,
        ),
        (
            "/kv.v1.Readers/Touched",
            touched("").encode_to_vec(),
            RequiredPermission::ReadAll,
        ),
    ]
}

/// Returns queries of an index of the prefix `eu/`, and of one of all keys.
fn query_calls() -> Vec<RpcCase> {
    let cases = [
        ("eu", RequiredPermission::Read),
        ("all", RequiredPermission::ReadAll),
    ];
    let cases = cases.map(|(index, needs)| {
        let query = Some(kv::Query {
            index: index.to_owned(),
            ..kv::Query::default()
        });
        let request = kv::QueryRequest {
            keyspace: orders(),
            query,
        };
        ("/kv.v1.Kv/Query", request.encode_to_vec(), needs)
    });
    cases.into()
}

pub(super) fn calls() -> Vec<(String, Bytes, RequiredPermission)> {
    let with_body = [
        keyspace_calls(),
        update_calls(),
        lease_calls(),
        query_calls(),
        reader_calls(),
    ];
    let with_body = with_body.into_iter().flatten();
    let with_body =
        with_body.map(|(path, message, needs)| (path.to_owned(), message.into(), needs));
    let empty = EMPTY_CALLS.iter().flat_map(|(service, methods, needs)| {
        let methods = methods.split(' ');
        methods.map(move |method| (format!("/{service}/{method}"), Bytes::new(), *needs))
    });
    with_body.chain(empty).collect()
}

/// Sends `message` to the RPC at `path` and returns whether it was rejected as unauthenticated or
/// unauthorized.
pub(super) async fn is_denied(channel: &Channel, path: &str, message: Bytes) -> bool {
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.unwrap();
    let response = grpc.server_streaming(Request::new(message), path.parse().unwrap(), RawCodec);
    match tokio::time::timeout(Duration::from_secs(10), response).await {
        Ok(Err(status)) => {
            assert_eq!(
                std::error::Error::source(&status).map(ToString::to_string),
                None
            );
            matches!(
                status.code(),
                Code::PermissionDenied | Code::Unauthenticated
            )
        }
        Ok(Ok(_)) | Err(_) => false,
    }
}
