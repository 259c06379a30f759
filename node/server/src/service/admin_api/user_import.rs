//! Imports users that were exported from another cluster.
//!
//! Invariant: an import never overwrites an existing user.

use std::collections::BTreeSet;

use meridian_core::api::users::UsersRequest;
use meridian_core::catalog::users::User;
use meridian_proto::admin::v1 as pb;

use crate::access::PasswordService;
use crate::api_error::ApiError;

/// Returns the requests that recreate the `exported` user in this cluster. The list is empty for a
/// deleted user that is already recorded as deleted. Fails if `existing` is a different user with
/// the same name.
pub(super) fn import_requests(
    existing: Option<&User>,
    exported: pb::KeptUser,
) -> Result<Vec<UsersRequest>, ApiError> {
    let invalid = |message| Err(ApiError::invalid("INVALID_ARGUMENT", message));
    let user = exported.name;
    let hash = Some(exported.password_hash).filter(|hash| !hash.is_empty());
    if hash
        .as_ref()
        .is_some_and(|hash| !PasswordService::is_acceptable_hash(hash))
    {
        return invalid(format!(
            "the password hash of user {user} is not in the format that Meridian exports"
        ));
    }
    let roles: BTreeSet<String> = exported.roles.into_iter().collect();
    let mut requests = Vec::new();
    match existing {
        Some(existing)
            if existing.deleted
                && exported.deleted
                && existing.revocation_number >= exported.life =>
        {
            return Ok(requests);
        }
        // An interrupted import may have created the user without completing the remaining steps.
        Some(existing) if !existing.deleted => {
            let is_same = !exported.deleted
                && existing.roles == roles
                && existing.revocation_number <= exported.life;
            if !is_same || existing.password.is_some() && existing.password != hash {
                return invalid(format!(
                    "user {user} already exists and differs from the imported user: it has different roles, a different password or \
                     newer certificates"
                ));
            }
        }
        Some(_) | None => {
            let user = user.clone();
            requests.push(UsersRequest::UserCreate { user, roles });
        }
    }
    if let Some(life) = exported.life.checked_sub(1) {
        let user = user.clone();
        requests.push(UsersRequest::RevokeCertificates {
            user,
            revocation_number: life,
        });
    }
    if hash.is_some() {
        let user = user.clone();
        requests.push(UsersRequest::Password { user, hash });
    }
    if exported.deleted {
        requests.push(UsersRequest::UserDelete { user });
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use meridian_core::catalog::Catalog;
    use meridian_core::catalog::users::Users;

    use super::*;

    const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$Q0hPSUNFQ0hPSUNFQ0hPSUNFQ0hPSUNFQ0hPSUNFQ0g";

    fn exported_user(life: u32, deleted: bool) -> pb::KeptUser {
        let roles = if deleted { &[][..] } else { &["reader"] };
        pb::KeptUser {
            name: "alice".to_owned(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            life,
            password_hash: if deleted { "" } else { HASH }.to_owned(),
            deleted,
        }
    }

    fn import_user(mut users: Users, exported: pb::KeptUser) -> Result<Users, String> {
        let existing = users.users.get("alice").cloned();
        let requests = import_requests(existing.as_ref(), exported);
        for request in requests.map_err(|error| error.to_status().message().to_owned())? {
            users = Catalog::default().users_after(&users, request).unwrap();
        }
        Ok(users)
    }

    #[test]
    fn import_preserves_roles_password_and_certificates_and_is_idempotent() {
        let once = import_user(Users::default(), exported_user(3, false)).unwrap();
        let alice = once.users.get("alice").unwrap();
        assert_eq!(
            (alice.revocation_number, alice.password.as_deref()),
            (3, Some(HASH))
        );
        assert!(alice.roles.contains("reader"));
        assert_eq!(
            import_user(once.clone(), exported_user(3, false)).unwrap(),
            once
        );
    }

    #[test]
    fn deleted_user_is_imported_as_deleted() {
        let after_import = import_user(Users::default(), exported_user(2, true)).unwrap();
        let alice = after_import.users.get("alice").unwrap();
        assert!(alice.deleted && alice.revocation_number == 2);
        assert_eq!(
            import_user(after_import.clone(), exported_user(2, true)).unwrap(),
            after_import
        );
    }

    #[test]
    fn import_is_rejected_if_a_different_user_exists() {
        let existing = import_user(Users::default(), exported_user(3, false)).unwrap();
        let roles = pb::KeptUser {
            roles: Vec::new(),
            ..exported_user(3, false)
        };
        for other in [roles, exported_user(3, true), exported_user(1, false)] {
            let error = import_user(existing.clone(), other).unwrap_err();
            assert!(error.contains("alice already exists"), "{error}");
        }
    }

    #[test]
    fn invalid_or_too_expensive_password_hash_is_rejected() {
        for hash in ["secret", &HASH.replace("m=19456", "m=4000000")] {
            let exported = pb::KeptUser {
                password_hash: hash.to_owned(),
                ..exported_user(0, false)
            };
            let error = import_user(Users::default(), exported).unwrap_err();
            assert!(error.contains("password hash"), "{error}");
        }
    }
}
