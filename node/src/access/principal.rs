//! Principals: callers together with their permissions under the current users and roles.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use meridian_core::catalog::users::{Permission, User, Users};
use meridian_tls::{Identity, Role};
use tokio::sync::watch;

use super::authorize::{Permissions, RolePermissions};
use super::caller::Caller;
use super::denials::DenialRecorder;

/// This node's copy of the users and roles, and the policy for callers that are not registered
/// users.
#[derive(Clone, Debug)]
pub(crate) struct UserDirectory {
    pub(crate) users: watch::Receiver<Arc<Users>>,
    /// Whether callers need a role. If so, a certificate alone gives no permissions.
    pub(crate) grants_required: bool,
    pub(crate) denials: Arc<DenialRecorder>,
}

/// A caller together with its permissions, which are recomputed whenever users or roles change.
/// Clones share one permission cache.
#[derive(Clone)]
pub(crate) struct Principal(Arc<PrincipalState>);

struct PrincipalState {
    caller: Caller,
    directory: UserDirectory,
    /// The cached permissions, with the version number of the users and roles that they were
    /// computed from.
    cached: Mutex<Option<(u64, Arc<Permissions>)>>,
}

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
            cached: Mutex::default(),
        }))
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.0.caller
    }

    /// Returns the caller's current permissions. They are recomputed if users or roles have
    /// changed.
    pub(crate) fn permissions(&self) -> Arc<Permissions> {
        let users = Arc::clone(&self.0.directory.users.borrow());
        let cached = &self.0.cached;
        let mut cached = cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((revision, permissions)) = &*cached
            && *revision == users.revision
        {
            return Arc::clone(permissions);
        }
        let permissions = Arc::new(self.0.directory.permissions_for(&self.0.caller, &users));
        *cached = Some((users.revision, Arc::clone(&permissions)));
        permissions
    }

    /// Returns the user record that determines the caller's permissions, if a user with that name
    /// exists.
    pub(crate) fn user(&self) -> Option<User> {
        let users = self.0.directory.users.borrow();
        users.users.get(self.0.caller.name()?).cloned()
    }

    /// Subscribes to changes of users and roles, so that a long-lived stream can be authorized
    /// again.
    pub(crate) fn watch_users(&self) -> watch::Receiver<Arc<Users>> {
        let mut users = self.0.directory.users.clone();
        // Report a change immediately, to cover changes made since the request was authorized.
        users.mark_changed();
        users
    }
}

impl UserDirectory {
    /// Computes the permissions of `caller` from `users`.
    pub(crate) fn permissions_for(&self, caller: &Caller, users: &Users) -> Permissions {
        match caller {
            Caller::Anonymous if self.grants_required => self.deny_all(
                caller,
                "this cluster requires authentication; log in with --user or use a client certificate",
            ),
            Caller::Anonymous => self.allow_everywhere(caller, &Permission::ALL),
            Caller::PlainText | Caller::NoCertificate => {
                self.deny_all(caller, "log in with --user or use a client certificate")
            }
            Caller::Certificate(identity) => self.for_certificate(caller, identity, users),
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

    fn for_certificate(&self, caller: &Caller, identity: &Identity, users: &Users) -> Permissions {
        let name = identity.name();
        let Some(user) = users.users.get(name) else {
            return self.for_unregistered(caller, identity, users);
        };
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
            let admin = match identity.role() {
                Role::Operator => " --admin",
                Role::User | Role::Node => "",
            };
            let reason = format!(
                "the client certificate for user {name} {problem}; to issue a new one, run: kv certs user {name}{admin} --life {life}"
            );
            return self.deny_all(caller, &reason);
        }
        Permissions::from_roles(caller.to_string(), &user.roles, users, &self.denials)
    }

    /// Returns the permissions of a certificate whose name is not a registered user.
    ///
    /// They follow from the kind of certificate: node, user or operator. With
    /// `grants = "required"`, this applies only to nodes, and to operators while no admin user
    /// exists, because someone must create the first users.
    fn for_unregistered(&self, caller: &Caller, identity: &Identity, users: &Users) -> Permissions {
        let permissions: &[Permission] = match identity.role() {
            Role::Operator => &Permission::ALL,
            Role::User | Role::Node => &[Permission::Read, Permission::Write],
        };
        let is_first_operator = identity.role() == Role::Operator && !users.has_admin();
        if self.grants_required && identity.role() != Role::Node && !is_first_operator {
            let name = identity.name();
            let reason = format!(
                "this cluster requires every user to have a role; to register {name} as a user with a role: kv user create {name} \
                 --role ROLE"
            );
            return self.deny_all(caller, &reason);
        }
        Permissions {
            from_certificate: true,
            ..self.allow_everywhere(caller, permissions)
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

    pub(in crate::access) fn directory_with(users: Users, grants_required: bool) -> UserDirectory {
        UserDirectory {
            users: watch::channel(Arc::new(users)).1,
            grants_required,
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
        let (users, receiver) =
            watch::channel(Arc::new(users_with("alice", user_with_roles(&["reader"]))));
        let directory = UserDirectory {
            users: receiver,
            ..directory_with(Users::default(), false)
        };
        let alice = Principal::new(certificate(Role::User, 0), &directory);
        assert!(alice.permissions().require_any().is_ok());
        users.send_replace(Arc::new(Users {
            revision: 2,
            ..users_with("alice", user_with_roles(&[]))
        }));
        assert!(alice.permissions().require_any().is_err());
    }
}
