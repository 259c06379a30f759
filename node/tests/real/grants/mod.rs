//! Tests of role-based access control: every RPC with every kind of user, and changes to
//! permissions and passwords.

mod cluster_policy;
mod quorum_loss;
mod rpc_permissions;

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_proto::FILE_DESCRIPTOR_SET;
use meridian_proto::admin::v1 as pb;
use meridian_proto::admin::v1::users_client::UsersClient;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::kv_client::KvClient;
use meridian_tls::{Identity, Role};
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_types::StatusExt as _;

use self::rpc_permissions::{
    RequiredPermission, calls, is_denied, key, orders, put, scan, transact, watch,
};
use crate::access::rpc_paths;
use crate::certs::{TestCa, connect};
use crate::cluster::{Cluster, eventually};

fn scope(keyspace: &str, prefix: &'static str) -> pb::Scope {
    pb::Scope {
        all: false,
        keyspace: keyspace.to_owned(),
        prefix: prefix.into(),
    }
}

fn grant(role: &str, permissions: &[&str], scope: pb::Scope) -> pb::RoleGrantRequest {
    let permissions = permissions
        .iter()
        .map(|permission| (*permission).to_owned())
        .collect();
    pb::RoleGrantRequest {
        role: role.to_owned(),
        grant: Some(pb::Grant {
            rights: permissions,
            on: Some(scope),
        }),
    }
}

/// The test users and their roles.
const CALLERS: [(&str, &[&str]); 10] = [
    ("nobody", &[]),
    ("other", &["other"]),
    ("prefix", &["prefix"]),
    ("shop", &["shop"]),
    ("reader", &["reader"]),
    ("writer", &["writer"]),
    ("monitor", &["monitor"]),
    ("revoked", &["operator"]),
    ("again", &["operator"]),
    // This user must be last: its calls delete the keyspace and make the node give up leadership.
    ("operator", &["operator"]),
];

/// Admin clients with operator permissions, which come from a certificate if the cluster uses TLS.
pub(crate) struct OperatorClients {
    pub(crate) users: UsersClient<Channel>,
    admin: pb::admin_client::AdminClient<Channel>,
}

impl OperatorClients {
    fn new(channel: Channel) -> Self {
        Self {
            users: UsersClient::new(channel.clone()),
            admin: pb::admin_client::AdminClient::new(channel),
        }
    }

    async fn create_keyspace(&mut self, name: &str) {
        let options = meridian_client::KeyspaceOptions::default();
        let options = options
            .index("eu", "eu/", &["a:text"])
            .index("all", "", &["a:text"]);
        let request = pb::KeyspaceCreateRequest {
            name: name.to_owned(),
            settings: options.settings,
            ..pb::KeyspaceCreateRequest::default()
        };
        let (admin, request) = (&self.admin, &request);
        let created = eventually(async || admin.clone().keyspace_create(request.clone()).await);
        created.await.unwrap();
        let role = name.to_owned();
        let create = pb::RoleCreateRequest { role };
        self.users.role_create(create).await.unwrap();
    }

    /// Creates a role that has `permissions` on `scope` (a keyspace and a key prefix).
    async fn create_role(&mut self, role: &str, permissions: &[&str], scope: pb::Scope) {
        let role = role.to_owned();
        let create = pb::RoleCreateRequest { role: role.clone() };
        self.users.role_create(create).await.unwrap();
        let granted = self
            .users
            .role_grant(grant(&role, permissions, scope))
            .await;
        assert_eq!(granted.unwrap().into_inner().behind, Vec::<String>::new());
    }

    /// Creates the keyspaces, the roles and all users in `CALLERS`. Then revokes the user
    /// `revoked`, and deletes and recreates the user `again`.
    async fn create_callers(&mut self) {
        self.create_keyspace("orders").await;
        self.create_keyspace("other").await;
        let read_write = ["read", "write"];
        self.create_role("other", &read_write, scope("other", ""))
            .await;
        self.create_role("prefix", &read_write, scope("orders", "us/"))
            .await;
        self.create_role("shop", &read_write, scope("orders", "eu/"))
            .await;
        for (name, roles) in CALLERS {
            self.create_user(name, roles).await;
        }
        let user = "revoked".to_owned();
        self.users
            .user_revoke(pb::UserRevokeRequest { user })
            .await
            .unwrap();
        let user = "again".to_owned();
        self.users
            .user_delete(pb::UserDeleteRequest { user })
            .await
            .unwrap();
        self.create_user("again", &["operator"]).await;
    }

    async fn create_user(&mut self, user: &str, roles: &[&str]) {
        let request = pb::UserCreateRequest {
            user: user.to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        };
        self.users.user_create(request).await.unwrap();
    }
}

/// Returns the permissions that the test user `caller` has, which determine the RPCs that it may
/// call.
fn permissions_of(caller: &str) -> BTreeSet<RequiredPermission> {
    let mut needs = vec![RequiredPermission::Nothing, RequiredPermission::Identity];
    if !matches!(caller, "nobody" | "revoked" | "again") {
        needs.push(RequiredPermission::AnyGrant);
    }
    needs.extend(match caller {
        "prefix" => [RequiredPermission::ReadAny].as_slice(),
        "shop" => &[
            RequiredPermission::ReadAny,
            RequiredPermission::Read,
            RequiredPermission::Write,
            RequiredPermission::ReadAndWrite,
        ],
        "reader" => &[
            RequiredPermission::ReadAny,
            RequiredPermission::Read,
            RequiredPermission::ReadAll,
        ],
        "writer" => &[
            RequiredPermission::ReadAny,
            RequiredPermission::Read,
            RequiredPermission::Write,
            RequiredPermission::ReadAndWrite,
            RequiredPermission::ReadAll,
        ],
        "operator" => &[
            RequiredPermission::ReadAny,
            RequiredPermission::Read,
            RequiredPermission::Write,
            RequiredPermission::ReadAndWrite,
            RequiredPermission::ReadAll,
            RequiredPermission::Admin,
        ],
        _ => &[],
    });
    needs.into_iter().collect()
}

#[tokio::test]
async fn every_rpc_is_allowed_only_for_users_whose_roles_permit_it() {
    let calls = calls();
    for path in rpc_paths(FILE_DESCRIPTOR_SET) {
        assert!(
            calls.iter().any(|(row_path, ..)| *row_path == path),
            "{path} has no row"
        );
    }
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(1);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    let ip = &cluster.nodes[0].ip;
    let (clients, peers) = (format!("{ip}:7400"), format!("{ip}:7401"));
    let root = certs.issue(Role::Operator, "root", Duration::ZERO);
    let mut root = OperatorClients::new(connect(&clients, root));
    root.create_callers().await;
    for (name, _) in CALLERS {
        // The certificate has the operator role, but that grants nothing to a user whose roles are
        // in the catalog.
        let files = certs.issue(Role::Operator, name, Duration::ZERO);
        let (clients, peers) = (connect(&clients, files.clone()), connect(&peers, files));
        for (path, message, needs) in &calls {
            let port = if path.starts_with("/peer") {
                &peers
            } else {
                &clients
            };
            let denied = is_denied(port, path, message.clone()).await;
            assert_eq!(
                denied,
                !permissions_of(name).contains(needs),
                "{path} by {name}, which needs {needs:?}"
            );
        }
    }
    // `revoked` and `again` still have the operator role. Only their certificates were outdated, so
    // one with the current revocation number is accepted.
    let again = Identity::new("test", Role::User, "again")
        .unwrap()
        .with_revocation_number(1);
    let expires_at = std::time::SystemTime::now() + Duration::from_hours(1);
    let mut again = UsersClient::new(connect(&clients, certs.sign(&again, expires_at)));
    assert!(again.list(pb::UserListRequest {}).await.is_ok());
}

pub(crate) fn reason(status: &Status) -> String {
    let details = status.get_error_details();
    details
        .error_info()
        .map(|info| info.reason.clone())
        .unwrap_or_default()
}

/// Creates the keyspace `orders` and the user `alice` with these roles and this password.
///
/// The cluster does not use TLS. Passwords are still accepted, because loopback traffic never
/// leaves the machine.
pub(crate) async fn create_alice(
    cluster: &Cluster,
    roles: &[&str],
    password: &str,
) -> OperatorClients {
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let channel = Channel::from_shared(address).unwrap().connect_lazy();
    let mut root = OperatorClients::new(channel);
    root.create_keyspace("orders").await;
    root.create_user("alice", roles).await;
    root.set_password(password).await;
    root
}

impl OperatorClients {
    async fn set_password(&mut self, password: &str) {
        let request = pb::UserPasswordRequest {
            user: "alice".to_owned(),
            password: password.to_owned(),
            allow_anonymous: true,
        };
        self.users.user_password(request).await.unwrap();
    }
}

/// Wraps `message` in a request that authenticates as `alice` with `password`.
pub(crate) fn auth<T>(password: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let header = format!("Basic {}", STANDARD.encode(format!("alice:{password}")));
    request
        .metadata_mut()
        .insert("authorization", header.parse().unwrap());
    request
}

#[tokio::test]
async fn revoking_a_permission_ends_scans_transactions_and_watches_in_progress() {
    let cluster = Cluster::start(&[3], &[]);
    let mut root = create_alice(&cluster, &[], "secret").await;
    root.create_role("shop", &["read", "write"], scope("orders", "eu/"))
        .await;
    let roles = pb::UserRolesRequest {
        user: "alice".to_owned(),
        add: vec!["shop".to_owned()],
        remove: Vec::new(),
    };
    root.users.user_roles(roles).await.unwrap();
    // Connect to a different node from the one that receives the permission changes.
    let mut alice: KvClient<Channel> = cluster.kv(2).await;
    for number in 1..=3 {
        let mut put = put(kv::Intent::Blind);
        put.put.as_mut().unwrap().key = format!("eu/{number}").into();
        // Retry, because the new keyspace may still be electing its leaders.
        let stored = eventually(async || {
            let mut alice = alice.clone();
            alice.put(auth("secret", put.clone())).await
        });
        stored.await.unwrap();
    }
    let watching = eventually(async || alice.clone().watch(auth("secret", watch("eu/"))).await);
    let mut changes = watching.await.unwrap().into_inner();
    changes.message().await.unwrap().unwrap();
    let page = alice
        .scan(auth("secret", scan("eu/")))
        .await
        .unwrap()
        .into_inner();
    let get = kv::Get {
        key: key(),
        stamped: true,
        ..kv::Get::default()
    };
    let get = kv::GetRequest {
        keyspace: orders(),
        get: Some(get),
    };
    let read = alice.get(auth("secret", get)).await.unwrap().into_inner();

    let pb::RoleGrantRequest { role, grant } = grant("shop", &["read"], scope("orders", ""));
    let revoked = root
        .users
        .role_revoke(pb::RoleRevokeRequest { role, grant })
        .await;
    assert_eq!(revoked.unwrap().into_inner().behind, Vec::<String>::new());

    let mut next = scan("eu/");
    next.scan.as_mut().unwrap().page_token = page.next_page_token;
    let scanned = alice.scan(auth("secret", next)).await.unwrap_err();
    let committed = alice
        .transact(auth("secret", transact(read.stamp)))
        .await
        .unwrap_err();
    let watched = loop {
        // Skip the events that were already in flight.
        if let Err(ended) = changes.message().await {
            break ended;
        }
    };
    for error in [scanned, committed, watched] {
        assert_eq!(reason(&error), "PERMISSION_DENIED", "{error}");
    }
    let blind = alice.put(auth("secret", put(kv::Intent::Blind))).await;
    assert!(blind.is_ok(), "the right to write is left");
}

#[tokio::test]
async fn stopped_node_is_reported_as_behind_and_enforces_the_change_after_restart() {
    let mut cluster = Cluster::start(&[3], &[]);
    let mut root = create_alice(&cluster, &["writer"], "secret").await;
    cluster.kill(2);
    let user = "alice".to_owned();
    let deleted = root
        .users
        .user_delete(pb::UserDeleteRequest { user })
        .await
        .unwrap();
    assert_eq!(deleted.into_inner().behind, ["n3"]);
    cluster.spawn(2);
    cluster.wait_ready(2);
    let alice = cluster.kv(2).await;
    // The node enforces its old permissions until it has caught up with its peers.
    let error = eventually(async || {
        let mut alice = alice.clone();
        match alice.put(auth("secret", put(kv::Intent::Blind))).await {
            Err(error) if reason(&error) == "LOGIN_FAILED" => Ok(()),
            other => Err(other),
        }
    });
    error.await.unwrap();
}

#[tokio::test]
async fn password_is_valid_until_it_is_changed() {
    let cluster = Cluster::start(&[1], &[]);
    let mut root = create_alice(&cluster, &["reader"], "secret").await;
    let mut alice: KvClient<Channel> = cluster.kv(0).await;
    alice.scan(auth("secret", scan(""))).await.unwrap();
    let error = alice
        .put(auth("secret", put(kv::Intent::Blind)))
        .await
        .unwrap_err();
    assert_eq!(reason(&error), "PERMISSION_DENIED", "{error}");
    let wrong = alice.scan(auth("guessed", scan(""))).await.unwrap_err();
    assert_eq!(reason(&wrong), "LOGIN_FAILED");
    root.set_password("newer").await;
    let old = alice.scan(auth("secret", scan(""))).await.unwrap_err();
    assert_eq!(reason(&old), "LOGIN_FAILED");
    alice.scan(auth("newer", scan(""))).await.unwrap();
    let whoami = root
        .users
        .whoami(auth("newer", pb::WhoamiRequest {}))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (&*whoami.name, &*whoami.by, whoami.roles),
        ("alice", "password", vec!["reader".to_owned()])
    );
}

#[tokio::test]
async fn imported_users_keep_their_passwords_and_never_overwrite_existing_users() {
    let (old, new) = (Cluster::start(&[1], &[]), Cluster::start(&[1], &[]));
    let mut source = create_alice(&old, &["reader"], "secret").await;
    let exported = source.users.export(pb::UserExportRequest {}).await.unwrap();
    let alice = exported.into_inner().users.remove(0);
    let mut target = create_alice(&new, &["writer"], "other").await;
    let import = |user: &pb::KeptUser| pb::UserImportRequest {
        user: Some(user.clone()),
        allow_anonymous: true,
    };
    let error = target.users.import(import(&alice)).await.unwrap_err();
    assert_eq!(reason(&error), "INVALID_ARGUMENT", "{error}");
    let user = "alice".to_owned();
    let delete = pb::UserDeleteRequest { user };
    target.users.user_delete(delete).await.unwrap();
    target.users.import(import(&alice)).await.unwrap();
    let mut client: KvClient<Channel> = new.kv(0).await;
    client.scan(auth("secret", scan(""))).await.unwrap();
    let old_password = client.scan(auth("other", scan(""))).await.unwrap_err();
    assert_eq!(reason(&old_password), "LOGIN_FAILED");
}
