//! Imports users that were exported from another cluster.
//!
//! Invariant: an import never overwrites an existing user.

use std::collections::BTreeSet;

use meridian_core::api::users::UsersAsk;
use meridian_core::catalog::users::User;
use meridian_proto::admin::v1 as pb;

use crate::access::Passwords;
use crate::convert::Failure;

/// Returns the requests that recreate the `exported` user in this cluster. The list is empty for a
/// deleted user that is already recorded as deleted. Fails if `existing` is a different user with
/// the same name.
pub(super) fn asks(known: Option<&User>, kept: pb::KeptUser) -> Result<Vec<UsersAsk>, Failure> {
    let invalid = |message| Err(Failure::invalid("INVALID_ARGUMENT", message));
    let user = kept.name;
    let hash = Some(kept.password_hash).filter(|hash| !hash.is_empty());
    if hash.as_ref().is_some_and(|hash| !Passwords::is_hash(hash)) {
        return invalid(format!(
            "the password hash of user {user} is not in the format that Meridian exports"
        ));
    }
    let roles: BTreeSet<String> = kept.roles.into_iter().collect();
    let mut asks = Vec::new();
    match known {
        Some(known) if known.deleted && kept.deleted && known.life >= kept.life => {
            return Ok(asks);
        }
        // An interrupted import may have created the user without completing the remaining steps.
        Some(known) if !known.deleted => {
            let is_same = !kept.deleted && known.roles == roles && known.life <= kept.life;
            if !is_same || known.password.is_some() && known.password != hash {
                return invalid(format!(
                    "user {user} already exists and differs from the imported user: it has different roles, a different password or \
                     newer certificates"
                ));
            }
        }
        Some(_) | None => {
            let user = user.clone();
            asks.push(UsersAsk::UserCreate { user, roles });
        }
    }
    if let Some(life) = kept.life.checked_sub(1) {
        let user = user.clone();
        asks.push(UsersAsk::EndCertificates { user, life });
    }
    if hash.is_some() {
        let user = user.clone();
        asks.push(UsersAsk::Password { user, hash });
    }
    if kept.deleted {
        asks.push(UsersAsk::UserDelete { user });
    }
    Ok(asks)
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::Catalog;
    use meridian_core::catalog::users::Users;

    use super::*;

    const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$Q0hPSUNFQ0hPSUNFQ0hPSUNFQ0hPSUNFQ0hPSUNFQ0g";

    fn kept(life: u32, deleted: bool) -> pb::KeptUser {
        let roles = if deleted { &[][..] } else { &["reader"] };
        pb::KeptUser {
            name: "alice".to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            life,
            password_hash: if deleted { "" } else { HASH }.to_owned(),
            deleted,
        }
    }

    fn imported(mut users: Users, kept: pb::KeptUser) -> Result<Users, String> {
        let known = users.users.get("alice").cloned();
        let asks = asks(known.as_ref(), kept);
        for ask in asks.map_err(|failure| failure.to_status().message().to_owned())? {
            users = Catalog::default().users_after(&users, ask).unwrap();
        }
        Ok(users)
    }

    #[test]
    fn a_user_has_the_same_roles_password_and_certificates_as_before_also_when_asked_twice() {
        let once = imported(Users::default(), kept(3, false)).unwrap();
        let alice = once.users.get("alice").unwrap();
        assert_eq!((alice.life, alice.password.as_deref()), (3, Some(HASH)));
        assert!(alice.roles.contains("reader"));
        assert_eq!(imported(once.clone(), kept(3, false)).unwrap(), once);
    }

    #[test]
    fn a_name_that_was_closed_stays_so() {
        let closed = imported(Users::default(), kept(2, true)).unwrap();
        let alice = closed.users.get("alice").unwrap();
        assert!(alice.deleted && alice.life == 2);
        assert_eq!(imported(closed.clone(), kept(2, true)).unwrap(), closed);
    }

    #[test]
    fn who_is_there_with_anything_else_stays_as_they_are() {
        let there = imported(Users::default(), kept(3, false)).unwrap();
        let roles = pb::KeptUser {
            roles: Vec::new(),
            ..kept(3, false)
        };
        for other in [roles, kept(3, true), kept(1, false)] {
            let refused = imported(there.clone(), other).unwrap_err();
            assert!(refused.contains("alice already exists"), "{refused}");
        }
    }

    #[test]
    fn a_password_that_is_no_hash_or_would_cost_a_node_its_memory_is_refused() {
        for hash in ["secret", &HASH.replace("m=19456", "m=4000000")] {
            let kept = pb::KeptUser {
                password_hash: hash.to_owned(),
                ..kept(0, false)
            };
            let refused = imported(Users::default(), kept).unwrap_err();
            assert!(refused.contains("password hash"), "{refused}");
        }
    }
}
