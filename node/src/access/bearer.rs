//! Principals: callers together with their permissions under the current users and roles.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use meridian_core::catalog::users::{Right, User, Users};
use meridian_tls::{Identity, Role};
use tokio::sync::watch;

use super::caller::Caller;
use super::denials::Denials;
use super::rights::{Held, Rights};

/// This node's copy of the users and roles, and the policy for callers that are not registered
/// users.
#[derive(Clone, Debug)]
pub(crate) struct People {
    pub(crate) users: watch::Receiver<Arc<Users>>,
    /// Whether callers need a role. If so, a certificate alone gives no permissions.
    pub(crate) grants_required: bool,
    pub(crate) denials: Arc<Denials>,
}

/// A caller whose permissions follow changes to users and roles. Clones share one permission cache.
#[derive(Clone)]
pub(crate) struct Bearer(Arc<Standing>);

struct Standing {
    caller: Caller,
    people: People,
    /// The cached permissions, with the revision of the users and roles that they were computed
    /// from.
    known: Mutex<Option<(u64, Arc<Rights>)>>,
}

impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bearer({})", self.0.caller)
    }
}

impl Bearer {
    pub(super) fn new(caller: Caller, people: &People) -> Self {
        Self(Arc::new(Standing {
            caller,
            people: people.clone(),
            known: Mutex::default(),
        }))
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.0.caller
    }

    /// Returns the caller's current permissions. They are recomputed if users or roles have
    /// changed.
    pub(crate) fn rights(&self) -> Arc<Rights> {
        let users = Arc::clone(&self.0.people.users.borrow());
        let known = &self.0.known;
        let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((revision, rights)) = &*known
            && *revision == users.revision
        {
            return Arc::clone(rights);
        }
        let rights = Arc::new(self.0.people.rights_of(&self.0.caller, &users));
        *known = Some((users.revision, Arc::clone(&rights)));
        rights
    }

    /// Returns the user record that determines the caller's permissions, if a user with that name
    /// exists.
    pub(crate) fn user(&self) -> Option<User> {
        let users = self.0.people.users.borrow();
        users.users.get(self.0.caller.name()?).cloned()
    }

    /// Subscribes to changes of users and roles, so that a long-lived stream can be authorized
    /// again.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Users>> {
        let mut users = self.0.people.users.clone();
        // Report a change immediately, to cover changes made since the request was authorized.
        users.mark_changed();
        users
    }
}

impl People {
    /// Computes the permissions of `caller` from `users`.
    pub(crate) fn rights_of(&self, caller: &Caller, users: &Users) -> Rights {
        match caller {
            Caller::Anyone if self.grants_required => self.refused(
                caller,
                "this cluster requires authentication; log in with --user or use a client certificate",
            ),
            Caller::Anyone => self.unasked(caller, &Right::ALL),
            Caller::PlainText | Caller::Stranger => {
                self.refused(caller, "log in with --user or use a client certificate")
            }
            Caller::Known(identity) => self.of_certificate(caller, identity, users),
            Caller::LoggedIn(login) => match users.users.get(&login.name) {
                Some(user) if user.password.as_ref() == Some(&login.hash) => {
                    Rights::of_roles(caller.to_string(), &user.roles, users, &self.denials)
                }
                Some(_) | None => self.refused(
                    caller,
                    "the password used to log in is no longer valid; log in again",
                ),
            },
        }
    }

    fn of_certificate(&self, caller: &Caller, identity: &Identity, users: &Users) -> Rights {
        let name = identity.name();
        let Some(user) = users.users.get(name) else {
            return self.of_stranger(caller, identity, users);
        };
        if user.deleted {
            return self.refused(caller, "the user was deleted");
        }
        if user.life != identity.life() {
            let life = user.life;
            let ended = if identity.life() < life {
                "was revoked"
            } else {
                "is not valid"
            };
            let admin = match identity.role() {
                Role::Operator => " --admin",
                Role::User | Role::Node => "",
            };
            let why = format!(
                "the client certificate for user {name} {ended}; to issue a new one, run: kv certs user {name}{admin} --life {life}"
            );
            return self.refused(caller, &why);
        }
        Rights::of_roles(caller.to_string(), &user.roles, users, &self.denials)
    }

    /// Returns the permissions of a certificate whose name is not a registered user.
    ///
    /// They follow from the role in the certificate. If grants are required, this applies only to
    /// nodes and to the first operator, who must create the other users.
    fn of_stranger(&self, caller: &Caller, identity: &Identity, users: &Users) -> Rights {
        let rights: &[Right] = match identity.role() {
            Role::Operator => &Right::ALL,
            Role::User | Role::Node => &[Right::Read, Right::Write],
        };
        let is_first = identity.role() == Role::Operator && !users.have_admin();
        if self.grants_required && identity.role() != Role::Node && !is_first {
            let name = identity.name();
            let why = format!(
                "this cluster requires every user to have a role; to register {name} as a user with a role: kv user create {name} \
                 --role ROLE"
            );
            return self.refused(caller, &why);
        }
        Rights {
            by_certificate: true,
            ..self.unasked(caller, rights)
        }
    }

    fn unasked(&self, caller: &Caller, rights: &[Right]) -> Rights {
        Rights {
            who: caller.to_string(),
            held: vec![Held::on_everything(rights.iter().copied())],
            denials: Some(Arc::clone(&self.denials)),
            ..Rights::default()
        }
    }

    fn refused(&self, caller: &Caller, why: &str) -> Rights {
        let subject = match caller {
            Caller::Known(_) | Caller::LoggedIn(_) => format!(" for {caller}"),
            Caller::Anyone | Caller::PlainText | Caller::Stranger => String::new(),
        };
        Rights {
            who: caller.to_string(),
            refusal: Some(format!("access denied{subject}: {why}")),
            denials: Some(Arc::clone(&self.denials)),
            ..Rights::default()
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use super::super::caller::Login;
    use super::*;

    pub(in crate::access) fn people(users: Users, grants_required: bool) -> People {
        People {
            users: watch::channel(Arc::new(users)).1,
            grants_required,
            denials: Arc::default(),
        }
    }

    pub(in crate::access) fn named(name: &str, user: User) -> Users {
        Users {
            revision: 1,
            users: [(name.to_owned(), user)].into(),
            ..Users::default()
        }
    }

    pub(in crate::access) fn having(roles: &[&str]) -> User {
        let roles: BTreeSet<String> = roles.iter().map(|role| (*role).to_owned()).collect();
        User {
            roles,
            ..User::default()
        }
    }

    fn certificate(role: Role, life: u32) -> Caller {
        let identity = Identity::new("demo", role, "alice").unwrap();
        Caller::Known(Arc::new(identity.of_life(life)))
    }

    fn may(people: &People, caller: &Caller, right: Right) -> bool {
        let rights = Bearer::new(caller.clone(), people).rights();
        rights.judge(right, super::super::What::Everything).is_ok()
    }

    #[test]
    fn a_name_that_was_never_created_has_what_its_certificate_gives() {
        let nobody = people(Users::default(), false);
        let (user, operator) = (certificate(Role::User, 0), certificate(Role::Operator, 0));
        assert!(may(&nobody, &user, Right::Write) && !may(&nobody, &user, Right::Admin));
        assert!(may(&nobody, &operator, Right::Admin));
        assert!(may(&nobody, &Caller::Anyone, Right::Admin));
    }

    #[test]
    fn a_name_that_was_created_has_its_roles_and_no_certificate_adds_to_them() {
        let operator = certificate(Role::Operator, 0);
        let reads = people(named("alice", having(&["reader"])), false);
        assert!(may(&reads, &operator, Right::Read) && !may(&reads, &operator, Right::Admin));
        let nothing = people(named("alice", having(&[])), false);
        assert!(!may(&nothing, &operator, Right::Read));
    }

    #[test]
    fn certificates_of_a_deleted_name_or_an_earlier_life_open_nothing() {
        let writer = having(&["writer"]);
        let deleted = User {
            deleted: true,
            ..writer.clone()
        };
        let gone = people(named("alice", deleted), false);
        assert!(!may(&gone, &certificate(Role::Operator, 0), Right::Read));
        let again = people(named("alice", User { life: 2, ..writer }), false);
        for life in [0, 1, 3] {
            assert!(!may(&again, &certificate(Role::User, life), Right::Read));
        }
        assert!(may(&again, &certificate(Role::User, 2), Right::Read));
    }

    #[test]
    fn where_grants_are_required_a_certificate_alone_opens_nothing_but_for_the_first_operator() {
        let (user, operator) = (certificate(Role::User, 0), certificate(Role::Operator, 0));
        let nobody = people(Users::default(), true);
        assert!(!may(&nobody, &user, Right::Read) && may(&nobody, &operator, Right::Admin));
        assert!(!may(&nobody, &Caller::Anyone, Right::Read));
        let somebody = people(named("bob", having(&["operator"])), true);
        assert!(!may(&somebody, &operator, Right::Read));
    }

    #[test]
    fn a_login_ends_with_its_password() {
        let login = Caller::LoggedIn(Arc::new(Login {
            name: "alice".to_owned(),
            hash: "old".to_owned(),
        }));
        let with = |hash: &str| {
            let user = User {
                password: Some(hash.to_owned()),
                ..having(&["reader"])
            };
            people(named("alice", user), false)
        };
        assert!(may(&with("old"), &login, Right::Read));
        assert!(!may(&with("new"), &login, Right::Read));
    }

    #[test]
    fn a_change_counts_for_whoever_is_there_already() {
        let (users, known) = watch::channel(Arc::new(named("alice", having(&["reader"]))));
        let people = People {
            users: known,
            ..people(Users::default(), false)
        };
        let alice = Bearer::new(certificate(Role::User, 0), &people);
        assert!(alice.rights().any().is_ok());
        users.send_replace(Arc::new(Users {
            revision: 2,
            ..named("alice", having(&[]))
        }));
        assert!(alice.rights().any().is_err());
    }
}
