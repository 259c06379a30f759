//! Authorization by certificate role: calls every RPC of every service with every kind of
//! certificate.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, SystemTime};

use meridian_proto::FILE_DESCRIPTOR_SET;
use meridian_proto::peer::v1::frame::Frame as Body;
use meridian_proto::peer::v1::peer_client::PeerClient;
use meridian_proto::peer::v1::{Frame, Handshake};
use meridian_tls::{CertFiles, Identity, Role};
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::certs::{TestCa, connect};
use crate::cluster::Cluster;

/// Allows only nodes to call an RPC. Like the next three constants, it lists certificate roles
/// separated by spaces, where `none` is a caller without a certificate.
const NODES: &str = "node";
const USERS: &str = "user operator";
const OPERATORS: &str = "operator";
const ALL: &str = "none node user operator";

/// Every RPC, as rows of service, methods and allowed callers. A new RPC fails the test until it
/// has a row, which forces a decision on its access rule.
const ROWS: &[(&str, &str, &str)] = &[
    (
        "kv.v1.Kv",
        "Hello Get Put Delete Add Expire ChangeFields ChangeMembers BatchGet BatchWrite Scan Query Operate Transact ViewOpen ViewClose LeaseAcquire LeaseRenew LeaseEnd LeaseGet Watch",
        USERS,
    ),
    (
        "kv.v1.Readers",
        "PartsOpen PartsKeep PartRead Touched",
        USERS,
    ),
    (
        "admin.v1.Admin",
        "Topology Status KeyspaceShow KeyspaceList ConsoleOpen",
        USERS,
    ),
    (
        "admin.v1.Admin",
        "KeyspaceCreate KeyspaceAlter KeyspaceDelete KeyspaceUnlock Returned Mirror Lag Digest UpgradeFinish FaultBlock FaultHeal FaultDelay FaultLoss FaultBandwidth FaultList",
        OPERATORS,
    ),
    (
        "admin.v1.Nodes",
        "Add Move Drain Remove AddZone AddWitness RemoveZone RetireZone Recover SetRegion SetBandwidthCap Hold SetDeadAfter Scrub Rebuild Rest",
        OPERATORS,
    ),
    (
        "admin.v1.Backups",
        "Changed BackupBegin BackupDone RestoreBegin RestoreWrite RestoreLoad RestoreEnd",
        OPERATORS,
    ),
    ("admin.v1.Diagnostics", "Diagnose", OPERATORS),
    ("admin.v1.Erasures", "Erase", OPERATORS),
    ("admin.v1.Transactions", "Torn", OPERATORS),
    ("admin.v1.Usage", "Sizes Top SlowLog Leases", USERS),
    (
        "admin.v1.Usage",
        "SetMaxSize SetLeaders SetHistory SetStrictZones SetRateLimit RateLimits",
        OPERATORS,
    ),
    ("admin.v1.Users", "Whoami", USERS),
    (
        "admin.v1.Users",
        "Check List RoleCreate RoleDelete RoleGrant RoleRevoke UserCreate UserRoles UserPassword UserRevoke UserDelete Export Import",
        OPERATORS,
    ),
    (
        "peer.v1.Peer",
        "Link DataLink Join Users Look Subscribed History Scripts PageHashes Replicas Rebuild StoredValue Space RedisTransaction ReplicaSizes Top SlowLog EraseRound",
        NODES,
    ),
    ("grpc.health.v1.Health", "Check List Watch", ALL),
    (
        "grpc.reflection.v1.ServerReflection",
        "ServerReflectionInfo",
        USERS,
    ),
    (
        "grpc.reflection.v1alpha.ServerReflection",
        "ServerReflectionInfo",
        USERS,
    ),
    ("some.v1.Other", "Call", OPERATORS),
];

const RETRIES: usize = 5;

/// Returns the allowed callers for each RPC path in `ROWS`.
fn allowed_callers() -> BTreeMap<String, &'static str> {
    let paths = ROWS.iter().flat_map(|(service, methods, allowed)| {
        let methods = methods.split(' ');
        methods.map(move |method| (format!("/{service}/{method}"), *allowed))
    });
    paths.collect()
}

/// Returns the path of every RPC in an encoded file descriptor set.
pub(crate) fn rpc_paths(descriptors: &[u8]) -> Vec<String> {
    let set = FileDescriptorSet::decode(descriptors).unwrap();
    let mut paths = Vec::new();
    for file in &set.file {
        for service in &file.service {
            let (package, service_name) = (file.package(), service.name());
            let methods = service.method.iter();
            paths.extend(
                methods.map(|method| format!("/{package}.{service_name}/{}", method.name())),
            );
        }
    }
    paths
}

/// Whether an empty request to an RPC was authorized, denied, or could not connect.
#[derive(Debug, PartialEq, Eq)]
enum RpcAccessOutcome {
    /// The request passed authorization and reached the service, which may still have returned an
    /// error.
    Served,
    Denied,
    NoConnection(String),
}

async fn probe(channel: &Channel, path: &str) -> RpcAccessOutcome {
    let mut grpc = Grpc::new(channel.clone());
    if let Err(error) = grpc.ready().await {
        return RpcAccessOutcome::NoConnection(root_cause(&error));
    }
    let path = path.parse().unwrap();
    let response = grpc.server_streaming(Request::new(()), path, ProstCodec::<(), ()>::default());
    match tokio::time::timeout(Duration::from_secs(10), response).await {
        Ok(Err(status)) if is_denied(&status) => RpcAccessOutcome::Denied,
        Ok(Err(status)) if status.source().is_some() => {
            RpcAccessOutcome::NoConnection(root_cause(&status))
        }
        Ok(_) | Err(_) => RpcAccessOutcome::Served,
    }
}

fn is_denied(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unauthenticated | Code::PermissionDenied
    )
}

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

#[tokio::test]
async fn every_rpc_accepts_only_the_certificate_roles_in_its_row() {
    for path in rpc_paths(FILE_DESCRIPTOR_SET)
        .into_iter()
        .chain(rpc_paths(tonic_health::pb::FILE_DESCRIPTOR_SET))
    {
        assert!(allowed_callers().contains_key(&path), "{path} has no row");
    }
    let cluster = Cluster::prepare(&[1], &[]);
    let dir = cluster.dir.path().to_owned();
    let certs = TestCa::for_cluster(&dir);
    certs.issue_for_nodes(1);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    let other_ca = TestCa::new(&dir.join("other"));
    let foreign = Identity::new("prod", Role::Operator, "eve").unwrap();
    let expired = Identity::new("test", Role::Operator, "late").unwrap();
    let now = SystemTime::now();
    let untrusted = CertFiles {
        cert: other_ca
            .issue(Role::Operator, "mallory", Duration::ZERO)
            .cert,
        ..certs.anonymous()
    };
    let callers = [
        ("none", certs.anonymous()),
        ("node", certs.issue(Role::Node, "n2", Duration::ZERO)),
        ("user", certs.issue(Role::User, "alice", Duration::ZERO)),
        (
            "operator",
            certs.issue(Role::Operator, "root", Duration::ZERO),
        ),
        (
            "another-cluster",
            certs.sign(&foreign, now + Duration::from_hours(1)),
        ),
        ("another-ca", untrusted),
        ("ended", certs.sign(&expired, now - Duration::from_mins(1))),
    ];
    let ip = &cluster.nodes[0].ip;
    for (caller, files) in callers {
        let clients = connect(&format!("{ip}:7400"), files.clone());
        let peers = connect(&format!("{ip}:7401"), files);
        for (path, allowed) in allowed_callers() {
            let port = if path.starts_with("/peer") {
                &peers
            } else {
                &clients
            };
            let expected = match caller {
                "another-ca" => RpcAccessOutcome::NoConnection(
                    "the peer does not trust the CA that issued our certificate".to_owned(),
                ),
                // The client aborts this handshake. The unit tests of `access::rpc_policy` cover
                // the node's response.
                "another-cluster" => RpcAccessOutcome::NoConnection(
                    "the peer's certificate does not belong to the expected node and cluster".to_owned(),
                ),
                "ended" => RpcAccessOutcome::NoConnection(
                    "the peer rejected our certificate as expired: renew it, or check the system clocks".to_owned(),
                ),
                _ if allowed.split(' ').any(|role| role == caller) => RpcAccessOutcome::Served,
                _ => RpcAccessOutcome::Denied,
            };
            let mut outcome = probe(port, &path).await;
            for _ in 0..RETRIES {
                // Retry, because the handshake can time out on a slow machine.
                if outcome != expected && matches!(outcome, RpcAccessOutcome::NoConnection(_)) {
                    outcome = probe(port, &path).await;
                }
            }
            assert_eq!(outcome, expected, "{path} by {caller}");
        }
    }
}

#[tokio::test]
async fn node_cannot_connect_under_the_id_of_another_node() {
    let cluster = Cluster::prepare(&[3], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(3);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    let n2_cert = certs.issue(Role::Node, "n2", Duration::ZERO);
    let address = format!("{}:7401", cluster.nodes[0].ip);
    let mut peer = PeerClient::new(connect(&address, n2_cert));
    let mut link = async |node| {
        let handshake = Handshake {
            protocol: 1,
            level: meridian_core::catalog::feature_level::FeatureLevel::FLOOR.0,
            cluster: "test".to_owned(),
            node,
            zone: "a".to_owned(),
            to: 1,
            ..Handshake::default()
        };
        let frame = Frame {
            frame: Some(Body::Handshake(handshake)),
        };
        let linked = peer.link(tokio_stream::once(frame)).await;
        linked
            .map(drop)
            .map_err(|status| status.message().to_owned())
    };
    assert_eq!(link(2).await, Ok(()));
    let error = link(3).await.unwrap_err();
    assert_eq!(
        error,
        "the connecting node claims to be n3, but its certificate was issued to node n2"
    );
}
