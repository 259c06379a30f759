//! Principals: callers together with their permissions under the current users and roles.

use std::fmt;
use std::sync::Arc;

use meridian_core::catalog::grant_policy::GrantPolicy;
use meridian_core::catalog::users::{Permission, User, Users};
use meridian_tls::{Identity, Role};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::authorize::{Permissions, RolePermissions};
use super::caller::Caller;
use super::denials::DenialRecorder;
use super::proxy_route::ProxyRoute;
use crate::cluster::access_rules::{AccessRules, ClusterPolicy};

/// This node's copy of the users and roles, and the policy for callers that are not registered
/// users.
#[derive(Clone, Debug)]
pub struct UserDirectory {
    /// This node's copy of the users, the roles and the cluster's policy.
    pub rules: watch::Receiver<AccessRules>,
    /// This node's own `grants` setting, which applies in addition to the cluster's policy.
    pub setting: GrantPolicy,
    /// Counts and logs the requests that are denied.
    pub denials: Arc<DenialRecorder>,
}

/// A caller together with its permissions, which are recomputed whenever users or roles change.
/// Clones share one permission cache.
#[derive(Clone)]
pub struct Principal(Arc<PrincipalState>);

struct PrincipalState {
    caller: Caller,
    directory: UserDirectory,
    route: Option<ProxyRoute>,
    cached: Mutex<Option<(RulesVersion, Arc<Permissions>)>>,
}

/// The revision of the users, and the cluster's policy, from which permissions were computed.
type RulesVersion = (u64, ClusterPolicy);

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Principal({})", self.0.caller)
    }
}

impl Principal {
    pub(super) fn new(caller: Caller, directory: &UserDirectory) -> Self {
        Self(Arc::new(PrincipalState {
            caller,
            directory: directory.clone(),
            route: None,
            cached: Mutex::default(),
        }))
    }

    /// Returns this principal as the caller of a request that has come by `route`.
    pub(crate) fn with_route(&self, route: ProxyRoute) -> Self {
        Self(Arc::new(PrincipalState {
            caller: self.0.caller.clone(),
            directory: self.0.directory.clone(),
            route: Some(route),
            cached: Mutex::default(),
        }))
    }

    /// Returns who has authenticated.
    pub fn caller(&self) -> &Caller {
        &self.0.caller
    }

    /// Returns the caller's current permissions. They are recomputed if the access rules have
    /// changed.
    pub fn permissions(&self) -> Arc<Permissions> {
        let PrincipalState {
            caller,
            directory,
            route,
            cached,
        } = &*self.0;
        let rules = directory.rules.borrow().clone();
        let version = (rules.users.revision, rules.policy);

        let mut cached = cached.lock();
        if let Some((cached_version, permissions)) = &*cached
            && *cached_version == version
        {
            return Arc::clone(permissions);
        }
        let permissions = Arc::new(Permissions {
            route: route.clone(),
            ..directory.permissions_under(caller, &rules.users, rules.policy)
        });
        *cached = Some((version, Arc::clone(&permissions)));
        permissions
    }

    /// Returns the user record that determines the caller's permissions, if a user with that name
    /// exists.
    pub(crate) fn user(&self) -> Option<User> {
        let users = self.0.directory.users();
        users.users.get(self.0.caller.name()?).cloned()
    }

    /// Subscribes to changes of the access rules, so that a long-lived stream can be authorized
    /// again.
    pub fn watch_rules(&self) -> watch::Receiver<AccessRules> {
        let mut rules = self.0.directory.rules.clone();
        // Report a change immediately, to cover changes made since the request was authorized.
        rules.mark_changed();
        rules
    }
}

impl UserDirectory {
    pub(crate) fn users(&self) -> Arc<Users> {
        Arc::clone(&self.rules.borrow().users)
    }

    pub(crate) fn policy(&self) -> ClusterPolicy {
        self.rules.borrow().policy
    }

    /// Returns the policy that this node enforces, as `StatusResponse.grants` reports it.
    pub(crate) fn enforced_policy(&self) -> &'static str {
        match (self.policy(), self.setting) {
            (ClusterPolicy::Unknown, _) => "",
            (ClusterPolicy::GrantsRequired, _) => "required-by-cluster",
            (_, GrantPolicy::Required) => "required",
            (ClusterPolicy::KnownNames, _) => "known-names",
            (ClusterPolicy::PerNode, GrantPolicy::ByCertificate | GrantPolicy::Optional) => {
                "by-certificate"
            }
        }
    }

    /// Computes the permissions of `caller` from `users`, under the current policy.
    pub(crate) fn permissions_for(&self, caller: &Caller, users: &Users) -> Permissions {
        self.permissions_under(caller, users, self.policy())
    }

    pub(crate) fn permissions_under(
        &self,
        caller: &Caller,
        users: &Users,
        policy: ClusterPolicy,
    ) -> Permissions {
        let denies_name = policy == ClusterPolicy::KnownNames && caller.identity().is_some();
        let grants_required = self.setting == GrantPolicy::Required
            || policy == ClusterPolicy::GrantsRequired
            || denies_name;
        let permissions = self.for_caller(caller, users, grants_required);

        // No user or role can give access to a denied caller that has no name.
        let is_final = permissions.is_denied() && caller.name().is_none();
        if policy != ClusterPolicy::Unknown || is_final {
            return permissions;
        }
        Permissions {
            caller: caller.to_string(),
            provisional: Some(Box::new(permissions)),
            ..Permissions::default()
        }
    }

    fn for_caller(&self, caller: &Caller, users: &Users, grants_required: bool) -> Permissions {
        match caller {
            Caller::Anonymous if grants_required => self.deny_all(
                caller,
                "this cluster requires authentication; log in with --user or use a client certificate",
            ),
            Caller::Anonymous => self.allow_everywhere(caller, &Permission::ALL),
            Caller::PlainText | Caller::NoCertificate => {
                self.deny_all(caller, "log in with --user or use a client certificate")
            }
            Caller::Certificate(identity) => match users.users.get(identity.name()) {
                Some(user) => self.for_registered(caller, identity, user, users),
                None => self.for_unregistered(caller, identity, users, grants_required),
            },
            Caller::LoggedIn(login) => match users.users.get(&login.name) {
                Some(user) if user.password.as_ref() == Some(&login.hash) => {
                    Permissions::from_roles(caller.to_string(), &user.roles, users, &self.denials)
                }
                Some(_) | None => self.deny_all(
                    caller,
                    "the password used to log in is no longer valid; log in again",
                ),
            },
        }
    }

    fn for_registered(
        &self,
        caller: &Caller,
        identity: &Identity,
        user: &User,
        users: &Users,
    ) -> Permissions {
        let name = identity.name();
        if user.deleted {
            return self.deny_all(caller, "the user was deleted");
        }
        if user.revocation_number != identity.revocation_number() {
            let life = user.revocation_number;
            let problem = if identity.revocation_number() < life {
                "was revoked"
            } else {
                "is not valid"
            };
            let kind = match identity.role() {
                Role::Operator => " --admin",
                Role::Monitor => " --monitor",
                Role::User | Role::Node => "",
            };
            let reason = format!(
                "the client certificate for user {name} {problem}; to issue a new one, run: kv certs user {name}{kind} --life {life}"
            );
            return self.deny_all(caller, &reason);
        }
        let permissions =
            Permissions::from_roles(caller.to_string(), &user.roles, users, &self.denials);
        if identity.role() == Role::Monitor {
            return permissions.limited_to_metrics();
        }
        permissions
    }

    /// Returns the permissions of a certificate whose name is not a registered user.
    ///
    /// They follow from the kind of certificate: node, user, operator or monitor. If
    /// grants are required, this applies only to nodes, and to operators while no admin user
    /// exists, because someone must create the first users.
    fn for_unregistered(
        &self,
        caller: &Caller,
        identity: &Identity,
        users: &Users,
        grants_required: bool,
    ) -> Permissions {
        let permissions: &[Permission] = match identity.role() {
            Role::Operator => &Permission::ALL,
            Role::User | Role::Node => &[Permission::Read, Permission::Write],
            Role::Monitor => &[Permission::Metrics],
        };
        let is_first_operator = identity.role() == Role::Operator && !users.has_admin();
        if grants_required && identity.role() != Role::Node && !is_first_operator {
            let name = identity.name();
            let reason = format!(
                "this cluster requires every user to have a role; to register {name} as a user with a role: kv user create {name} \
                 --role ROLE"
            );
            return self.deny_all(caller, &reason);
        }
        let permissions = self.allow_everywhere(caller, permissions);
        if identity.role() == Role::Monitor {
            return permissions.limited_to_metrics();
        }
        Permissions {
            from_certificate: true,
            ..permissions
        }
    }

    fn allow_everywhere(&self, caller: &Caller, permissions: &[Permission]) -> Permissions {
        Permissions {
            caller: caller.to_string(),
            grants: vec![RolePermissions::cluster_wide(permissions.iter().copied())],
            denials: Some(Arc::clone(&self.denials)),
            ..Permissions::default()
        }
    }

    fn deny_all(&self, caller: &Caller, reason: &str) -> Permissions {
        let subject = match caller {
            Caller::Certificate(_) | Caller::LoggedIn(_) => format!(" for {caller}"),
            Caller::Anonymous | Caller::PlainText | Caller::NoCertificate => String::new(),
        };
        Permissions {
            caller: caller.to_string(),
            denial_reason: Some(format!("access denied{subject}: {reason}")),
            denials: Some(Arc::clone(&self.denials)),
            ..Permissions::default()
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use super::super::caller::PasswordLogin;
    use super::*;

    pub(in crate::access) fn rules_with(users: Users) -> AccessRules {
        AccessRules {
            users: Arc::new(users),
            policy: ClusterPolicy::PerNode,
        }
    }

    pub(in crate::access) fn directory_with(users: Users, grants_required: bool) -> UserDirectory {
        UserDirectory {
            rules: watch::channel(rules_with(users)).1,
            setting: if grants_required {
                GrantPolicy::Required
            } else {
                GrantPolicy::ByCertificate
            },
            denials: Arc::default(),
        }
    }

    pub(in crate::access) fn users_with(name: &str, user: User) -> Users {
        Users {
            revision: 1,
            users: [(name.to_owned(), user)].into(),
            ..Users::default()
        }
    }

    pub(in crate::access) fn user_with_roles(roles: &[&str]) -> User {
        let roles: BTreeSet<String> = roles.iter().map(|role| (*role).to_owned()).collect();
        User {
            roles,
            ..User::default()
        }
    }

    fn certificate(role: Role, life: u32) -> Caller {
        let identity = Identity::new("demo", role, "alice").unwrap();
        Caller::Certificate(Arc::new(identity.with_revocation_number(life)))
    }

    fn is_allowed(directory: &UserDirectory, caller: &Caller, permission: Permission) -> bool {
        let permissions = Principal::new(caller.clone(), directory).permissions();
        permissions
            .authorize(permission, super::super::ProtectedResource::Cluster)
            .is_ok()
    }

    #[test]
    fn unregistered_name_gets_the_permissions_of_its_certificate() {
        let no_users = directory_with(Users::default(), false);
        let (user, operator) = (certificate(Role::User, 0), certificate(Role::Operator, 0));
        assert!(
            is_allowed(&no_users, &user, Permission::Write)
                && !is_allowed(&no_users, &user, Permission::Admin)
        );
        assert!(is_allowed(&no_users, &operator, Permission::Admin));
        assert!(is_allowed(&no_users, &Caller::Anonymous, Permission::Admin));
    }

    #[test]
    fn registered_user_gets_only_the_permissions_of_its_roles() {
        let operator = certificate(Role::Operator, 0);
        let reader = directory_with(users_with("alice", user_with_roles(&["reader"])), false);
        assert!(
            is_allowed(&reader, &operator, Permission::Read)
                && !is_allowed(&reader, &operator, Permission::Admin)
        );
        let no_roles = directory_with(users_with("alice", user_with_roles(&[])), false);
        assert!(!is_allowed(&no_roles, &operator, Permission::Read));
    }

    #[test]
    fn certificates_of_deleted_users_and_revoked_certificates_are_denied() {
        let writer = user_with_roles(&["writer"]);
        let deleted = User {
            deleted: true,
            ..writer.clone()
        };
        let with_deleted = directory_with(users_with("alice", deleted), false);
        assert!(!is_allowed(
            &with_deleted,
            &certificate(Role::Operator, 0),
            Permission::Read
        ));
        let recreated = directory_with(
            users_with(
                "alice",
                User {
                    revocation_number: 2,
                    ..writer
                },
            ),
            false,
        );
        for life in [0, 1, 3] {
            assert!(!is_allowed(
                &recreated,
                &certificate(Role::User, life),
                Permission::Read
            ));
        }
        assert!(is_allowed(
            &recreated,
            &certificate(Role::User, 2),
            Permission::Read
        ));
    }

    #[test]
    fn required_grants_deny_unregistered_certificates_except_the_first_operator() {
        let (user, operator) = (certificate(Role::User, 0), certificate(Role::Operator, 0));
        let no_users = directory_with(Users::default(), true);
        assert!(
            !is_allowed(&no_users, &user, Permission::Read)
                && is_allowed(&no_users, &operator, Permission::Admin)
        );
        assert!(!is_allowed(&no_users, &Caller::Anonymous, Permission::Read));
        let with_admin = directory_with(users_with("bob", user_with_roles(&["operator"])), true);
        assert!(!is_allowed(&with_admin, &operator, Permission::Read));
    }

    #[test]
    fn existing_principal_has_no_access_before_the_node_joins_and_then_follows_the_cluster() {
        let (rules, receiver) = watch::channel(AccessRules::default());
        let directory = UserDirectory {
            rules: receiver,
            ..directory_with(Users::default(), false)
        };
        for caller in [certificate(Role::User, 0), Caller::Anonymous] {
            let principal = Principal::new(caller, &directory);
            for (policy, expected) in [
                (ClusterPolicy::Unknown, Some("NOT_ADMITTED")),
                (ClusterPolicy::GrantsRequired, Some("PERMISSION_DENIED")),
                (ClusterPolicy::PerNode, None),
            ] {
                rules.send_modify(|rules| rules.policy = policy);
                let permissions = principal.permissions();
                let write = permissions
                    .authorize(Permission::Write, super::super::ProtectedResource::Cluster);
                assert_eq!(write.err().map(|error| error.reason()), expected);
            }
        }
    }

    #[test]
    fn monitor_certificate_allows_only_metrics_whatever_its_roles() {
        let monitor = certificate(Role::Monitor, 0);
        let allowed = |users, grants_required| {
            let directory = directory_with(users, grants_required);
            let all = Permission::ALL.into_iter();
            all.filter(|permission| is_allowed(&directory, &monitor, *permission))
                .collect::<Vec<_>>()
        };
        let with_role = |role| users_with("alice", user_with_roles(&[role]));

        assert_eq!(allowed(Users::default(), false), [Permission::Metrics]);
        assert_eq!(allowed(with_role("operator"), true), [Permission::Metrics]);
        assert!(allowed(with_role("writer"), false).is_empty());
        assert!(allowed(Users::default(), true).is_empty());
    }

    #[test]
    fn login_becomes_invalid_when_the_password_changes() {
        let login = Caller::LoggedIn(Arc::new(PasswordLogin {
            name: "alice".to_owned(),
            hash: "old".to_owned(),
        }));
        let with_password = |hash: &str| {
            let user = User {
                password: Some(hash.to_owned()),
                ..user_with_roles(&["reader"])
            };
            directory_with(users_with("alice", user), false)
        };
        assert!(is_allowed(&with_password("old"), &login, Permission::Read));
        assert!(!is_allowed(&with_password("new"), &login, Permission::Read));
    }

    #[test]
    fn role_change_applies_to_existing_principals() {
        let (users, receiver) = watch::channel(rules_with(users_with(
            "alice",
            user_with_roles(&["reader"]),
        )));
        let directory = UserDirectory {
            rules: receiver,
            ..directory_with(Users::default(), false)
        };
        let alice = Principal::new(certificate(Role::User, 0), &directory);
        assert!(alice.permissions().require_any().is_ok());
        users.send_replace(rules_with(Users {
            revision: 2,
            ..users_with("alice", user_with_roles(&[]))
        }));
        assert!(alice.permissions().require_any().is_err());
    }
}
