//! Role-based access control: every RPC with every kind of user, and changes to permissions and
//! passwords.

mod calls;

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

use self::calls::{Needs, calls, is_denied, key, orders, put, scan, transact, watch};
use crate::access::described;
use crate::certs::{Certs, call};
use crate::cluster::{Cluster, eventually};

fn on(keyspace: &str, prefix: &'static str) -> pb::Scope {
    pb::Scope {
        all: false,
        keyspace: keyspace.to_owned(),
        prefix: prefix.into(),
    }
}

fn grant(role: &str, rights: &[&str], on: pb::Scope) -> pb::RoleGrantRequest {
    let rights = rights.iter().map(|right| (*right).to_owned()).collect();
    pb::RoleGrantRequest {
        role: role.to_owned(),
        grant: Some(pb::Grant {
            rights,
            on: Some(on),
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
pub(crate) struct Root {
    pub(crate) users: UsersClient<Channel>,
    admin: pb::admin_client::AdminClient<Channel>,
}

impl Root {
    fn new(channel: Channel) -> Self {
        Self {
            users: UsersClient::new(channel.clone()),
            admin: pb::admin_client::AdminClient::new(channel),
        }
    }

    async fn keyspace(&mut self, name: &str) {
        let request = pb::KeyspaceCreateRequest {
            name: name.to_owned(),
            ..pb::KeyspaceCreateRequest::default()
        };
        let (admin, request) = (&self.admin, &request);
        let made = eventually(async || admin.clone().keyspace_create(request.clone()).await);
        made.await.unwrap();
        let role = name.to_owned();
        let create = pb::RoleCreateRequest { role };
        self.users.role_create(create).await.unwrap();
    }

    /// Creates a role with `permissions` on `scope`.
    async fn role(&mut self, role: &str, rights: &[&str], on: pb::Scope) {
        let role = role.to_owned();
        let create = pb::RoleCreateRequest { role: role.clone() };
        self.users.role_create(create).await.unwrap();
        let granted = self.users.role_grant(grant(&role, rights, on)).await;
        assert_eq!(granted.unwrap().into_inner().behind, Vec::<String>::new());
    }

    /// Creates the keyspaces, the roles and all users in `CALLERS`. Then revokes the user
    /// `revoked`, and deletes and recreates the user `again`.
    async fn invite(&mut self) {
        self.keyspace("orders").await;
        self.keyspace("other").await;
        let both = ["read", "write"];
        self.role("other", &both, on("other", "")).await;
        self.role("prefix", &both, on("orders", "us/")).await;
        self.role("shop", &both, on("orders", "eu/")).await;
        for (name, roles) in CALLERS {
            self.user(name, roles).await;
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
        self.user("again", &["operator"]).await;
    }

    async fn user(&mut self, user: &str, roles: &[&str]) {
        let request = pb::UserCreateRequest {
            user: user.to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        };
        self.users.user_create(request).await.unwrap();
    }
}

/// Returns the requirements that `caller` meets, which determine the RPCs that it may call.
fn allowed(caller: &str) -> BTreeSet<Needs> {
    let mut needs = vec![Needs::Nothing, Needs::Name];
    if !matches!(caller, "nobody" | "revoked" | "again") {
        needs.push(Needs::Something);
    }
    needs.extend(match caller {
        "prefix" => [Needs::Part].as_slice(),
        "shop" => &[Needs::Part, Needs::Read, Needs::Write, Needs::ReadAndWrite],
        "reader" => &[Needs::Part, Needs::Read, Needs::ReadAll],
        "writer" => &[
            Needs::Part,
            Needs::Read,
            Needs::Write,
            Needs::ReadAndWrite,
            Needs::ReadAll,
        ],
        "operator" => &[
            Needs::Part,
            Needs::Read,
            Needs::Write,
            Needs::ReadAndWrite,
            Needs::ReadAll,
            Needs::Admin,
        ],
        _ => &[],
    });
    needs.into_iter().collect()
}

#[tokio::test]
async fn every_call_is_done_for_those_whose_roles_allow_it_and_nobody_else() {
    let calls = calls();
    for path in described(FILE_DESCRIPTOR_SET) {
        assert!(
            calls.iter().any(|(known, ..)| *known == path),
            "{path} has no row"
        );
    }
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = Certs::beside(cluster.folder.path());
    certs.nodes(1);
    cluster.speak("required");
    let cluster = cluster.started();
    let ip = &cluster.nodes[0].ip;
    let (clients, peers) = (format!("{ip}:7400"), format!("{ip}:7401"));
    let root = certs.make(Role::Operator, "root", Duration::ZERO);
    let mut root = Root::new(call(&clients, root));
    root.invite().await;
    for (name, _) in CALLERS {
        // The certificate has the operator role, but that grants nothing to a user whose roles are
        // in the catalog.
        let files = certs.make(Role::Operator, name, Duration::ZERO);
        let (clients, peers) = (call(&clients, files.clone()), call(&peers, files));
        for (path, message, needs) in &calls {
            let port = if path.starts_with("/peer") {
                &peers
            } else {
                &clients
            };
            let denied = is_denied(port, path, message.clone()).await;
            assert_eq!(
                denied,
                !allowed(name).contains(needs),
                "{path} by {name}, which needs {needs:?}"
            );
        }
    }
    // `revoked` and `again` still have the operator role. Only their certificates were outdated, so
    // one with the current revocation number is accepted.
    let again = Identity::new("test", Role::User, "again")
        .unwrap()
        .of_life(1);
    let ends = std::time::SystemTime::now() + Duration::from_hours(1);
    let mut again = UsersClient::new(call(&clients, certs.signed(&again, ends)));
    assert!(again.list(pb::UserListRequest {}).await.is_ok());
}

fn reason(status: &Status) -> String {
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
pub(crate) async fn with_user(cluster: &Cluster, roles: &[&str], password: &str) -> Root {
    let address = format!("http://{}:7400", cluster.nodes[0].ip);
    let channel = Channel::from_shared(address).unwrap().connect_lazy();
    let mut root = Root::new(channel);
    root.keyspace("orders").await;
    root.user("alice", roles).await;
    root.password(password).await;
    root
}

impl Root {
    async fn password(&mut self, password: &str) {
        let request = pb::UserPasswordRequest {
            user: "alice".to_owned(),
            password: password.to_owned(),
        };
        self.users.user_password(request).await.unwrap();
    }
}

/// Wraps `message` in a request that authenticates as `alice` with `password`.
fn by<T>(password: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let named = format!("Basic {}", STANDARD.encode(format!("alice:{password}")));
    request
        .metadata_mut()
        .insert("authorization", named.parse().unwrap());
    request
}

#[tokio::test]
async fn a_right_that_is_taken_away_ends_what_is_under_way() {
    let cluster = Cluster::start(&[3], &[]);
    let mut root = with_user(&cluster, &[], "secret").await;
    root.role("shop", &["read", "write"], on("orders", "eu/"))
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
            alice.put(by("secret", put.clone())).await
        });
        stored.await.unwrap();
    }
    let watching = eventually(async || alice.clone().watch(by("secret", watch("eu/"))).await);
    let mut changes = watching.await.unwrap().into_inner();
    changes.message().await.unwrap().unwrap();
    let page = alice
        .scan(by("secret", scan("eu/")))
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
    let read = alice.get(by("secret", get)).await.unwrap().into_inner();

    let pb::RoleGrantRequest { role, grant } = grant("shop", &["read"], on("orders", ""));
    let revoked = root
        .users
        .role_revoke(pb::RoleRevokeRequest { role, grant })
        .await;
    assert_eq!(revoked.unwrap().into_inner().behind, Vec::<String>::new());

    let mut next = scan("eu/");
    next.scan.as_mut().unwrap().page_token = page.next_page_token;
    let scanned = alice.scan(by("secret", next)).await.unwrap_err();
    let committed = alice
        .transact(by("secret", transact(read.stamp)))
        .await
        .unwrap_err();
    let watched = loop {
        // Skip the events that were already in flight.
        if let Err(ended) = changes.message().await {
            break ended;
        }
    };
    for refused in [scanned, committed, watched] {
        assert_eq!(reason(&refused), "PERMISSION_DENIED", "{refused}");
    }
    let blind = alice.put(by("secret", put(kv::Intent::Blind))).await;
    assert!(blind.is_ok(), "the right to write is left");
}

#[tokio::test]
async fn a_node_that_was_away_is_named_and_goes_by_the_change_once_it_is_back() {
    let mut cluster = Cluster::start(&[3], &[]);
    let mut root = with_user(&cluster, &["writer"], "secret").await;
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
    let refused = eventually(async || {
        let mut alice = alice.clone();
        match alice.put(by("secret", put(kv::Intent::Blind))).await {
            Err(refused) if reason(&refused) == "LOGIN_FAILED" => Ok(()),
            other => Err(other),
        }
    });
    refused.await.unwrap();
}

#[tokio::test]
async fn a_password_counts_until_there_is_another_one() {
    let cluster = Cluster::start(&[1], &[]);
    let mut root = with_user(&cluster, &["reader"], "secret").await;
    let mut alice: KvClient<Channel> = cluster.kv(0).await;
    alice.scan(by("secret", scan(""))).await.unwrap();
    let refused = alice
        .put(by("secret", put(kv::Intent::Blind)))
        .await
        .unwrap_err();
    assert_eq!(reason(&refused), "PERMISSION_DENIED", "{refused}");
    let wrong = alice.scan(by("guessed", scan(""))).await.unwrap_err();
    assert_eq!(reason(&wrong), "LOGIN_FAILED");
    root.password("newer").await;
    let old = alice.scan(by("secret", scan(""))).await.unwrap_err();
    assert_eq!(reason(&old), "LOGIN_FAILED");
    alice.scan(by("newer", scan(""))).await.unwrap();
    let whoami = root
        .users
        .whoami(by("newer", pb::WhoamiRequest {}))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (&*whoami.name, &*whoami.by, whoami.roles),
        ("alice", "password", vec!["reader".to_owned()])
    );
}

#[tokio::test]
async fn users_come_into_another_cluster_with_their_passwords_and_change_nobody_there() {
    let (old, new) = (Cluster::start(&[1], &[]), Cluster::start(&[1], &[]));
    let mut there = with_user(&old, &["reader"], "secret").await;
    let kept = there.users.export(pb::UserExportRequest {}).await.unwrap();
    let alice = kept.into_inner().users.remove(0);
    let mut here = with_user(&new, &["writer"], "other").await;
    let import = |user: &pb::KeptUser| pb::UserImportRequest {
        user: Some(user.clone()),
    };
    let refused = here.users.import(import(&alice)).await.unwrap_err();
    assert_eq!(reason(&refused), "INVALID_ARGUMENT", "{refused}");
    let user = "alice".to_owned();
    let delete = pb::UserDeleteRequest { user };
    here.users.user_delete(delete).await.unwrap();
    here.users.import(import(&alice)).await.unwrap();
    let mut client: KvClient<Channel> = new.kv(0).await;
    client.scan(by("secret", scan(""))).await.unwrap();
    let old_password = client.scan(by("other", scan(""))).await.unwrap_err();
    assert_eq!(reason(&old_password), "LOGIN_FAILED");
}
